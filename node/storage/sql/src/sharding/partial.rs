//! Counts, sums and the like over rows of several shards: each shard groups its own rows, and
//! the statement goes on with its groups in the place of the table.
//!
//! `SELECT state, count(*) FROM orders GROUP BY state` asks each shard for `state` and
//! `count(*)`, and adds up what comes.

use std::sync::Arc;

use sqlparser::ast::{
    self, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, Ident, SelectItem,
    SetExpr,
};

use super::gather::{Gather, Gathering, catalog_of, without_rules};
use super::pushed::Scan;
use super::rewrite::reparsed;
use super::route::folded;
use crate::analyze::quoted;
use crate::parse::parse_expression;
use crate::print::to_sql;
use crate::{Column, PgType, Relation, ResultColumn, TypeUse};

/// Begins the names of the columns that hold partial results.
const PART: &str = "_part";

/// The plan of an aggregating scan whose result has these columns; `None` for any other scan.
pub(super) fn grouped(
    scan: &Scan<'_, '_>,
    outputs: &[ResultColumn],
    types: &[Option<PgType>],
) -> Option<Gathering> {
    let names =
        scan.table.columns.iter().map(|it| &it.name).chain(outputs.iter().map(|it| &it.name));
    if names.into_iter().any(|name| name.starts_with(PART)) || !scan.select.named_window.is_empty()
    {
        return None;
    }
    let mut parts = Parts::of(scan)?;
    let mut query = Box::new(scan.query.clone());
    let SetExpr::Select(select) = &mut *query.body else { return None };
    select.selection = None;
    for (item, output) in select.projection.iter_mut().zip(outputs) {
        let (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) = item else {
            return None;
        };
        parts.rewrite(expr)?;
        let alias = Ident::with_quote('"', &output.name);
        *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
    }
    if let Some(having) = &mut select.having {
        parts.rewrite(having)?;
    }
    if let Some(order) = &mut query.order_by {
        let ast::OrderByKind::Expressions(items) = &mut order.kind else { return None };
        for item in items {
            let is_output = matches!(&item.expr, Expr::Identifier(name)
                if outputs.iter().any(|output| output.name == folded(name)));
            if !is_output {
                parts.rewrite(&mut item.expr)?;
            }
        }
    }
    if parts.texts.is_empty() && parts.groups.is_empty() {
        return None;
    }
    let tree = ast::Statement::Query(query);
    let statement = reparsed(&tree, &to_sql(&tree))?;
    let (gather, table) = parts.gather();
    let catalog = Arc::new(catalog_of([table]));
    Some(Gathering { tables: vec![gather], catalog, statement, types: types.to_vec() })
}

/// What the shards are asked for.
struct Parts<'r> {
    scan: &'r Scan<'r, 'r>,
    groups: Vec<&'r Column>,
    /// Aggregates, and the columns that have what they give.
    texts: Vec<String>,
    columns: Vec<Column>,
}

impl<'r> Parts<'r> {
    /// Nothing if it groups by more than columns.
    fn of(scan: &'r Scan<'r, 'r>) -> Option<Self> {
        let GroupByExpr::Expressions(by, modifiers) = &scan.select.group_by else { return None };
        if !modifiers.is_empty() {
            return None;
        }
        let groups = by.iter().map(|by| scan.column(by).or_else(|| scan.numbered(by)));
        let groups = groups.collect::<Option<_>>()?;
        Some(Self { scan, groups, texts: Vec::new(), columns: Vec::new() })
    }

    /// Puts what the shards give in the place of aggregates. Nothing if other columns are
    /// needed than those of the groups.
    fn rewrite(&mut self, expression: &mut Expr) -> Option<()> {
        match expression {
            Expr::Value(_) => Some(()),
            Expr::Nested(inner) | Expr::Cast { expr: inner, .. } => self.rewrite(inner),
            Expr::BinaryOp { left, right, .. } => {
                self.rewrite(left)?;
                self.rewrite(right)
            }
            Expr::Function(function) => match self.aggregate(function) {
                Some(combined) => {
                    *expression = combined;
                    Some(())
                }
                None => self.rewrite_arguments(function),
            },
            other => {
                let column = self.scan.column(other)?;
                self.groups.iter().any(|group| group.name == column.name).then_some(())
            }
        }
    }

    /// Scalar functions that commonly wrap an aggregate.
    fn rewrite_arguments(&mut self, function: &mut ast::Function) -> Option<()> {
        let name = function.name.to_string().to_lowercase();
        let ("coalesce" | "round", FunctionArguments::List(list)) = (&*name, &mut function.args)
        else {
            return None;
        };
        list.args.iter_mut().try_for_each(|argument| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(argument)) => self.rewrite(argument),
            _ => None,
        })
    }

    fn aggregate(&mut self, function: &ast::Function) -> Option<Expr> {
        let FunctionArguments::List(list) = &function.args else { return None };
        let is_plain = list.duplicate_treatment.is_none()
            && list.clauses.is_empty()
            && function.filter.is_none()
            && function.over.is_none()
            && function.within_group.is_empty();
        let [FunctionArg::Unnamed(argument)] = &list.args[..] else { return None };
        let of = match argument {
            FunctionArgExpr::Wildcard => None,
            FunctionArgExpr::Expr(expression) => Some(self.scan.column(expression)?),
            _ => return None,
        };
        let name = function.name.to_string().to_lowercase();
        let text = match (&*name, of) {
            _ if !is_plain => return None,
            ("count", None) => {
                format!("CAST(sum({}) AS BIGINT)", self.part("count(*)".to_owned(), PgType::Int8))
            }
            ("count", Some(column)) => format!("CAST(sum({}) AS BIGINT)", self.count(column)),
            ("sum", Some(column)) => match self.sum(column)? {
                (part, PgType::Int8) => format!("CAST(sum({part}) AS BIGINT)"),
                (part, _) => format!("sum({part})"),
            },
            ("avg", Some(column)) => match self.sum(column)? {
                (part, PgType::Int8 | PgType::Numeric) => {
                    format!("(sum({part}) / nullif(sum({}), 0))", self.count(column))
                }
                _ => return None,
            },
            ("min" | "max", Some(column)) => {
                let text = format!("{name}({})", quoted(&column.name));
                format!("{name}({})", self.part(text, column.data_type.base.clone()))
            }
            _ => return None,
        };
        parse_expression(&text).ok()
    }

    fn count(&mut self, column: &Column) -> String {
        self.part(format!("count({})", quoted(&column.name)), PgType::Int8)
    }

    /// The sum that a shard gives, and its type.
    fn sum(&mut self, column: &Column) -> Option<(String, PgType)> {
        let data_type = match &column.data_type.base {
            PgType::Int2 | PgType::Int4 => PgType::Int8,
            PgType::Int8 | PgType::Numeric => PgType::Numeric,
            PgType::Float8 => PgType::Float8,
            _ => return None,
        };
        let text = format!("sum({})", quoted(&column.name));
        Some((self.part(text, data_type.clone()), data_type))
    }

    /// The column that has what each shard gives for that.
    fn part(&mut self, text: String, base: PgType) -> String {
        let known = self.texts.iter().position(|known| *known == text);
        let place = known.unwrap_or_else(|| {
            self.columns.push(Column::plain(
                format!("{PART}{}", self.texts.len()),
                i16::MAX - self.texts.len() as i16,
                TypeUse { base, modifier: -1 },
            ));
            self.texts.push(text);
            self.texts.len() - 1
        });
        quoted(&self.columns[place].name)
    }

    /// The query for the shards, and the table that its rows make.
    fn gather(self) -> (Gather, Relation) {
        let mut columns: Vec<Column> = Vec::new();
        for group in self.groups {
            if !columns.iter().any(|column| column.name == group.name) {
                columns.push(group.clone());
            }
        }
        let names: Vec<String> = columns.iter().map(|column| quoted(&column.name)).collect();
        let by = match names.is_empty() {
            true => String::new(),
            false => format!(" GROUP BY {}", names.join(", ")),
        };
        let list = [names, self.texts].concat().join(", ");
        columns.extend(self.columns);
        let gather = Gather {
            table: self.scan.table.name.clone(),
            columns: columns.iter().map(|column| column.name.clone()).collect(),
            text: format!("SELECT {list} FROM {}{by}", self.scan.source()),
            is_keyed: true,
        };
        (gather, without_rules(&Relation { columns, ..self.scan.table.clone() }, false))
    }
}
