//! Builds the tree of [`Node`]s for a query. `None` means that the query is not understood.

use std::ops::ControlFlow;
use std::rc::Rc;

use rusqlite::types::Value;
use sqlparser::ast::{
    self, Distinct, Expr, GroupByExpr, InTarget, Query, Select, SelectItem,
    SelectItemQualifiedWildcardKind, SetExpr, Visit,
};

use super::facts::{Fact, Node, Variable, values_of};
use super::folded;
use super::scope::{Field, Name, Scope, Sources, is_closed};
use crate::sharding::constants::{Constants, Family};
use crate::signature::{FunctionKind, Signatures};
use crate::walk::{self, Met};
use crate::{Catalog, PgType};

/// Table references of one statement, views expanded, that are analyzed.
const MAX_REFERENCES: usize = 1000;

/// The result of a query.
#[derive(Default)]
pub(super) struct Rows<'c> {
    pub node: Node<'c>,
    pub fields: Vec<Field<'c>>,
}

/// A column of a common table expression, with the values that it is confined to.
pub(super) type CteField<'c> = (Field<'c>, Option<Rc<[Value]>>);

pub(super) struct Builder<'b, 'c> {
    pub catalog: &'c Catalog,
    pub constants: &'b Constants<'b>,
    /// Whether to record comparisons as SQL text, for shards to evaluate.
    pub records_comparisons: bool,
    /// The common table expressions in scope, the innermost last.
    pub ctes: Vec<(String, Vec<CteField<'c>>)>,
    /// The next unused variable.
    pub variables: Variable,
    /// Relation names that were analyzed in the current statement or view definition.
    names: usize,
    references: usize,
}

impl<'b, 'c> Builder<'b, 'c> {
    pub fn new(catalog: &'c Catalog, constants: &'b Constants<'b>) -> Self {
        Self {
            catalog,
            constants,
            records_comparisons: false,
            ctes: Vec::new(),
            variables: 0,
            names: 0,
            references: 0,
        }
    }

    /// Analyzes a statement or a view definition, and checks against the parser's own traversal
    /// that no table reference in it was missed.
    pub fn completely<R>(
        &mut self,
        tree: &impl Visit,
        analyze: impl FnOnce(&mut Self) -> Option<R>,
    ) -> Option<R> {
        let outer = (std::mem::take(&mut self.names), std::mem::take(&mut self.ctes));
        let result = analyze(self);
        let mut names = 0;
        walk::relations(tree, |_| names += 1);
        let is_complete = names == self.names;
        (self.names, self.ctes) = outer;
        result.filter(|_| is_complete)
    }

    /// Counts a relation name as analyzed.
    pub fn count_name(&mut self) -> Option<()> {
        self.names += 1;
        self.references += 1;
        (self.references <= MAX_REFERENCES).then_some(())
    }

    /// A column about which nothing is known.
    pub fn opaque(&mut self, name: Name<'c>) -> Field<'c> {
        self.variables += 1;
        Field { name, variable: self.variables - 1, base: None, is_nullable: true }
    }

    pub fn query(&mut self, query: &Query, parent: Option<&Scope<'_, 'c>>) -> Option<Rows<'c>> {
        stacker::maybe_grow(256 << 10, 2 << 20, || {
            self.with_ctes(query, parent, |builder| builder.ordered_body(query, parent))
        })
    }

    /// Analyzes something with the query's common table expressions in scope. Each is analyzed
    /// once, so conditions of the queries that read it do not restrict it.
    pub fn with_ctes(
        &mut self,
        query: &Query,
        parent: Option<&Scope<'_, 'c>>,
        analyze: impl FnOnce(&mut Self) -> Option<Rows<'c>>,
    ) -> Option<Rows<'c>> {
        let (outer, mut nodes) = (self.ctes.len(), Vec::new());
        let is_recursive = query.with.as_ref().is_some_and(|with| with.recursive);
        for cte in query.with.iter().flat_map(|with| &with.cte_tables) {
            let name = folded(&cte.alias.name);
            if is_recursive {
                let unknown = vec![(self.opaque(Name::Many), None)];
                self.ctes.push((name.clone(), unknown));
            }
            let Rows { node, fields } = self.query(&cte.query, parent)?;
            let fields = self.renamed(fields, Some(&cte.alias)).into_iter().map(|field| {
                let values = values_of(field.variable, &node.guarantees);
                (field, values)
            });
            self.ctes.push((name, fields.collect()));
            nodes.push(node);
        }
        let rows = analyze(self)?;
        self.ctes.truncate(outer);
        Some(Rows { node: rows.node.beside(nodes), ..rows })
    }

    fn ordered_body(&mut self, query: &Query, parent: Option<&Scope<'_, 'c>>) -> Option<Rows<'c>> {
        // Names in these clauses may mean output columns, so they resolve to nothing here.
        let mut subqueries = Vec::new();
        self.subqueries(&query.order_by, None, &mut subqueries)?;
        self.subqueries(&query.limit_clause, None, &mut subqueries)?;
        self.subqueries(&query.fetch, None, &mut subqueries)?;
        let rows = match &*query.body {
            SetExpr::Select(select) => self.select(select, &query.order_by, parent)?,
            body => self.body(body, parent)?,
        };
        let is_limited = query.limit_clause.is_some() || query.fetch.is_some();
        let rows = if is_limited { self.fenced(rows) } else { rows };
        Some(Rows { node: rows.node.beside(subqueries), ..rows })
    }

    fn body(&mut self, body: &SetExpr, parent: Option<&Scope<'_, 'c>>) -> Option<Rows<'c>> {
        match body {
            SetExpr::Select(select) => self.select(select, &None, parent),
            SetExpr::Query(query) => self.query(query, parent),
            SetExpr::SetOperation { left, right, .. } => {
                let (left, right) = stacker::maybe_grow(256 << 10, 2 << 20, || {
                    Some((self.body(left, parent)?, self.body(right, parent)?))
                })?;
                let fields = left.fields.into_iter().map(|field| self.opaque(field.name)).collect();
                Some(Rows { node: Node::independent(vec![left.node, right.node]), fields })
            }
            SetExpr::Values(values) => {
                let mut subqueries = Vec::new();
                self.subqueries(values, parent, &mut subqueries)?;
                let fields = vec![self.opaque(Name::Many)];
                Some(Rows { node: Node::independent(subqueries), fields })
            }
            _ => None,
        }
    }

    fn select(
        &mut self,
        select: &Select,
        order_by: &Option<ast::OrderBy>,
        parent: Option<&Scope<'_, 'c>>,
    ) -> Option<Rows<'c>> {
        let GroupByExpr::Expressions(groups, modifiers) = &select.group_by else { return None };
        let is_grouping_set =
            |key: &Expr| matches!(key, Expr::GroupingSets(_) | Expr::Cube(_) | Expr::Rollup(_));
        if !modifiers.is_empty() || groups.iter().any(is_grouping_set) {
            return None;
        }
        let first = self.variables;
        let (input, sources) = self.sources(&select.from, parent)?;
        let scope = Scope { sources: &sources, parent };
        let mut condition = self.condition(select.selection.as_ref(), &scope)?;
        let mut later = Vec::new();
        self.subqueries(&select.projection, Some(&scope), &mut later)?;
        self.subqueries(&select.having, Some(&scope), &mut later)?;
        self.subqueries(groups, Some(&scope), &mut later)?;
        self.subqueries(&select.named_window, Some(&scope), &mut later)?;
        self.subqueries(&select.distinct, None, &mut later)?;

        let (in_list, in_order_by) =
            (calls(&select.projection, &sources), calls(order_by, &sources));
        let has_aggregate = in_list.aggregate || in_order_by.aggregate || select.having.is_some();
        let has_groups = groups.iter().any(|key| !matches!(key, Expr::Tuple(it) if it.is_empty()));
        // Such a query returns its row even if no input row satisfies the condition.
        let is_one_group = !has_groups && (has_aggregate || !groups.is_empty());
        let mut node = if is_one_group {
            later.push(input.filter(condition));
            Node::independent(later)
        } else {
            condition.subqueries.append(&mut later);
            input.filter(condition)
        };

        let mut fields = Vec::new();
        for item in &select.projection {
            self.output(item, &scope, first, &mut fields, &mut node.guarantees)?;
        }
        let rows = Rows { node, fields };
        let depends_on_other_rows = in_list.window
            || in_order_by.window
            || is_one_group
            || matches!(select.distinct, Some(Distinct::On(_)));
        Some(if depends_on_other_rows { self.fenced(rows) } else { rows })
    }

    /// Adds the fields of one select list item. A column of the query's own FROM clause, whose
    /// variables begin at `first`, keeps its variable: a filter on the output then applies to the
    /// input. In a grouped query such a column is constant in its group, so this holds there too.
    fn output(
        &mut self,
        item: &SelectItem,
        scope: &Scope<'_, 'c>,
        first: Variable,
        fields: &mut Vec<Field<'c>>,
        guarantees: &mut Vec<Fact>,
    ) -> Option<()> {
        let (expression, alias) = match item {
            SelectItem::UnnamedExpr(expression) => (expression, None),
            SelectItem::ExprWithAlias { expr, alias } => (expr, Some(folded(alias).into())),
            SelectItem::Wildcard(_) => {
                fields.extend_from_slice(&scope.sources.visible);
                return Some(());
            }
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
                match scope.sources.named(&folded(name.0.last()?.as_ident()?)) {
                    Some(own) => fields.extend_from_slice(own),
                    None => fields.push(self.opaque(Name::Many)),
                }
                return Some(());
            }
            _ => {
                fields.push(self.opaque(Name::Many));
                return Some(());
            }
        };
        let mut field = match scope.field(expression) {
            Some(field) if field.variable >= first => field.clone(),
            _ => self.opaque(Name::Unknown),
        };
        // The type of an untyped literal or parameter depends on how the query is used.
        if let Some((value, base)) = self.constants.evaluate(expression, &PgType::Void)
            && Family::of(&base).is_some()
        {
            guarantees.push(Fact::OneOf(field.variable, [value].into()));
            (field.base, field.is_nullable) = (Some(base), false);
        }
        if let Some(alias) = alias {
            field.name = Name::Known(alias);
        }
        fields.push(field);
        Some(())
    }

    /// Gives the output new variables, so that filters on it do not reach the input: which rows
    /// LIMIT, DISTINCT ON and window functions return depends on rows that a filter would remove.
    fn fenced(&mut self, mut rows: Rows<'c>) -> Rows<'c> {
        for field in &mut rows.fields {
            let values = values_of(field.variable, &rows.node.guarantees);
            field.variable = self.opaque(Name::Unknown).variable;
            rows.node.guarantees.extend(values.map(|values| Fact::OneOf(field.variable, values)));
        }
        rows
    }

    /// Analyzes the outermost subqueries in a part of a statement.
    pub fn subqueries(
        &mut self,
        tree: &impl Visit,
        scope: Option<&Scope<'_, 'c>>,
        nodes: &mut Vec<Node<'c>>,
    ) -> Option<()> {
        let walked = own_expressions(tree, |expression| {
            let node = match expression {
                Expr::In { expr, target: InTarget::Subquery(subquery), .. } => {
                    self.membership(expr, subquery, scope)
                }
                Expr::Subquery(subquery)
                | Expr::Exists { subquery, .. }
                | Expr::Function(ast::Function {
                    args: ast::FunctionArguments::Subquery(subquery),
                    ..
                }) => self.query(subquery, scope).map(|rows| rows.node),
                _ => return ControlFlow::Continue(()),
            };
            nodes.push(node.map_or(ControlFlow::Break(()), ControlFlow::Continue)?);
            ControlFlow::Continue(())
        });
        walked.continue_value()
    }
}

/// Visits the expressions in a part of a query, but not those inside its subqueries.
fn own_expressions(
    tree: &impl Visit,
    mut visit: impl FnMut(&Expr) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let mut depth = 0_usize;
    walk::walk(tree, |met| {
        match met {
            Met::Query => depth += 1,
            Met::QueryEnds => depth -= 1,
            Met::Expression(expression) if depth == 0 => return visit(expression),
            _ => {}
        }
        ControlFlow::Continue(())
    })
}

/// The kinds of function calls in a clause.
#[derive(Clone, Copy, Default)]
struct Calls {
    aggregate: bool,
    window: bool,
}

/// An aggregate in a subquery belongs to the outer query if its arguments do, so it counts if it
/// may use a column of `sources`.
fn calls(clause: &impl Visit, sources: &Sources<'_>) -> Calls {
    let is_own = |expression: &Expr| match expression {
        Expr::Identifier(name) => {
            !is_closed(&sources.visible)
                || sources.visible.iter().any(|field| field.is_named(&folded(name)))
        }
        Expr::CompoundIdentifier(parts) => {
            parts.iter().any(|part| sources.named(&folded(part)).is_some())
        }
        _ => false,
    };
    let (mut calls, mut depth) = (Calls::default(), 0_usize);
    let _ = walk::walk(clause, |met| {
        match met {
            Met::Query => depth += 1,
            Met::QueryEnds => depth -= 1,
            Met::Expression(Expr::Function(function)) if function.over.is_some() => {
                calls.window |= depth == 0;
            }
            Met::Expression(call @ Expr::Function(function)) if is_aggregate(function) => {
                calls.aggregate |= depth == 0 || walk::has_expression(call, is_own);
            }
            _ => {}
        }
        ControlFlow::Continue(())
    });
    calls
}

fn is_aggregate(function: &ast::Function) -> bool {
    let name = function.name.0.last().and_then(|part| part.as_ident()).map(folded);
    let name = name.unwrap_or_default();
    let mut signatures = Signatures::get().named(&name).iter();
    name == "count" || signatures.any(|signature| signature.kind == FunctionKind::Aggregate)
}
