//! Builds the nodes of a FROM clause: tables, views, subqueries, functions and joins.

use std::borrow::Cow;

use sqlparser::ast::{
    Join, JoinConstraint, JoinOperator, ObjectName, TableAlias, TableFactor, TableWithJoins,
};

use super::facts::{Condition, Fact, Node, Side, Variable};
use super::queries::{Builder, Rows};
use super::scope::{Field, Name, Scope, Sources, is_closed};
use super::{folded, relation_of};
use crate::parse::parse_query;
use crate::{Relation, RelationKind};

pub(super) type Input<'c> = (Node<'c>, Sources<'c>);

impl<'c> Builder<'_, 'c> {
    pub(super) fn sources<'t>(
        &mut self,
        from: impl IntoIterator<Item = &'t TableWithJoins>,
        parent: Option<&Scope<'_, 'c>>,
    ) -> Option<Input<'c>> {
        let (first, mut from) = (self.variables, from.into_iter());
        let Some(item) = from.next() else { return Some(Input::default()) };
        let (mut node, mut sources) = self.joins(item, parent)?;
        for item in from {
            let middle = self.variables;
            let (right, more) = self.joins(item, parent)?;
            let left = Side { node, variables: first..middle, is_preserved: false };
            let right =
                Side { node: right, variables: middle..self.variables, is_preserved: false };
            node = Node::join(left, right, Condition::default());
            sources.relations.extend(more.relations);
            sources.visible.extend(more.visible);
        }
        Some((node, sources))
    }

    fn joins(
        &mut self,
        item: &TableWithJoins,
        parent: Option<&Scope<'_, 'c>>,
    ) -> Option<Input<'c>> {
        let first = self.variables;
        let left = self.factor(&item.relation, parent)?;
        item.joins.iter().try_fold(left, |left, join| self.join(left, first, join, parent))
    }

    /// The variables of the left input begin at `first`.
    fn join(
        &mut self,
        (left, mut sources): Input<'c>,
        first: Variable,
        join: &Join,
        parent: Option<&Scope<'_, 'c>>,
    ) -> Option<Input<'c>> {
        use JoinOperator as J;
        let (constraint, preserved) = match &join.join_operator {
            J::Join(on) | J::Inner(on) | J::CrossJoin(on) => (on, (false, false)),
            J::Left(on) | J::LeftOuter(on) => (on, (true, false)),
            J::Right(on) | J::RightOuter(on) => (on, (false, true)),
            J::FullOuter(on) => (on, (true, true)),
            _ => return None,
        };
        let middle = self.variables;
        let (right, mut more) = self.factor(&join.relation, parent)?;
        let left = Side { node: left, variables: first..middle, is_preserved: preserved.0 };
        let right =
            Side { node: right, variables: middle..self.variables, is_preserved: preserved.1 };
        if left.is_preserved {
            more.make_nullable();
        }
        if right.is_preserved {
            sources.make_nullable();
        }
        let shared = shared_names(constraint, &sources.visible, &more.visible)?;
        let mut facts = Vec::new();
        let mut visible = Vec::new();
        for name in &shared {
            let [one, other] = [&mut sources.visible, &mut more.visible].map(|fields| {
                fields.iter().position(|field| field.is_named(name)).map(|at| fields.remove(at))
            });
            match (&one, &other) {
                (Some(one), Some(other)) if one.is_comparable_to(other) => {
                    facts.push(Fact::Equal(one.variable, other.variable));
                }
                (Some(_), Some(_)) => {}
                // It is one of the unnamed columns, whose number has changed now.
                _ => visible.push(self.opaque(Name::Many)),
            }
            let merged = match preserved {
                (true, true) => None,
                (false, true) => other,
                (_, false) => one,
            };
            visible.push(merged.unwrap_or_else(|| self.opaque(Name::Known(name.clone().into()))));
        }
        let is_known = *constraint != JoinConstraint::Natural
            || (is_closed(&sources.visible) && is_closed(&more.visible));
        match is_known {
            true => visible.extend(sources.visible.into_iter().chain(more.visible)),
            false => visible = vec![self.opaque(Name::Many)],
        }
        sources.visible = visible;
        sources.relations.extend(more.relations);
        let condition = match constraint {
            JoinConstraint::On(on) => {
                self.condition(Some(on), &Scope { sources: &sources, parent })?
            }
            _ => Condition { facts, subqueries: Vec::new() },
        };
        Some((Node::join(left, right, condition), sources))
    }

    fn factor(
        &mut self,
        factor: &TableFactor,
        parent: Option<&Scope<'_, 'c>>,
    ) -> Option<Input<'c>> {
        let last = |name: &ObjectName| name.0.last()?.as_ident().map(folded);
        let (name, alias, rows) = match factor {
            TableFactor::Table { name, alias, args: None, sample: None, .. } => {
                (last(name)?, alias, self.named(name)?)
            }
            TableFactor::Table { name, alias, args: Some(_), .. } => {
                self.count_name()?;
                (last(name)?, alias, self.function(factor)?)
            }
            TableFactor::Function { name, alias, .. } => {
                (last(name)?, alias, self.function(factor)?)
            }
            TableFactor::UNNEST { alias, .. } => ("unnest".into(), alias, self.function(factor)?),
            TableFactor::Derived { lateral, subquery, alias, sample: None } => {
                // LATERAL sees the preceding inputs, which may hide names of the parent.
                (String::new(), alias, self.query(subquery, parent.filter(|_| !lateral))?)
            }
            TableFactor::NestedJoin { table_with_joins, alias: None } => {
                return stacker::maybe_grow(256 << 10, 2 << 20, || {
                    self.joins(table_with_joins, parent)
                });
            }
            _ => return None,
        };
        let name = alias.as_ref().map_or(name, |alias| folded(&alias.name));
        Some((rows.node, Sources::one(name, self.renamed(rows.fields, alias.as_ref()))))
    }

    fn function(&mut self, factor: &TableFactor) -> Option<Rows<'c>> {
        let mut subqueries = Vec::new();
        self.subqueries(factor, None, &mut subqueries)?;
        Some(Rows { node: Node::independent(subqueries), fields: vec![self.opaque(Name::Many)] })
    }

    /// A common table expression, a table, a view or a system relation.
    fn named(&mut self, name: &ObjectName) -> Option<Rows<'c>> {
        self.count_name()?;
        if let [only] = &name.0[..] {
            let only = folded(only.as_ident()?);
            if let Some((_, fields)) = self.ctes.iter().rfind(|(name, _)| *name == only) {
                let mut rows = Rows::default();
                for (field, values) in fields.clone() {
                    let variable = self.opaque(Name::Unknown).variable;
                    rows.node.guarantees.extend(values.map(|values| Fact::OneOf(variable, values)));
                    rows.fields.push(Field { variable, ..field });
                }
                return Some(rows);
            }
        }
        match relation_of(name, self.catalog) {
            Some(view) if view.kind == RelationKind::View => self.view(view),
            Some(table) => Some(self.table(table)),
            None => Some(Rows { node: Node::default(), fields: vec![self.opaque(Name::Many)] }),
        }
    }

    pub(super) fn table(&mut self, table: &'c Relation) -> Rows<'c> {
        let first = self.variables;
        self.variables += table.columns.len();
        let fields = table.columns.iter().zip(first..).map(|(column, variable)| Field {
            name: Name::Known(Cow::Borrowed(&column.name)),
            variable,
            base: Some(column.data_type.base.clone()),
            is_nullable: !column.not_null,
        });
        Rows { node: Node::table(table, first), fields: fields.collect() }
    }

    fn view(&mut self, view: &'c Relation) -> Option<Rows<'c>> {
        let query = parse_query(view.definition.as_deref()?).ok()?;
        let Rows { node, fields } =
            self.completely(&query, |builder| builder.query(&query, None))?;
        // A `*` in the definition means other columns once a table has got new ones.
        let is_aligned = fields.len() == view.columns.len()
            && fields.iter().all(|field| field.name != Name::Many);
        let mut fields = fields.into_iter().filter(|_| is_aligned);
        let fields = view.columns.iter().map(|column| {
            let field = fields.next().unwrap_or_else(|| self.opaque(Name::Unknown));
            Field { name: Name::Known(Cow::Borrowed(&column.name)), ..field }
        });
        Some(Rows { node, fields: fields.collect() })
    }

    /// Applies the column list of an alias.
    pub(super) fn renamed(
        &mut self,
        mut fields: Vec<Field<'c>>,
        alias: Option<&TableAlias>,
    ) -> Vec<Field<'c>> {
        let names = alias.map_or(&[][..], |alias| &alias.columns);
        if fields.iter().take(names.len()).any(|field| field.name == Name::Many) {
            return vec![self.opaque(Name::Many)];
        }
        for (field, column) in fields.iter_mut().zip(names) {
            field.name = Name::Known(folded(&column.name).into());
        }
        fields
    }
}

/// The columns that USING or NATURAL joins by, as far as their names are known.
fn shared_names(
    constraint: &JoinConstraint,
    left: &[Field<'_>],
    right: &[Field<'_>],
) -> Option<Vec<String>> {
    match constraint {
        JoinConstraint::Using(names) => {
            names.iter().map(|name| name.0.last()?.as_ident().map(folded)).collect()
        }
        JoinConstraint::Natural => {
            let shared = left.iter().filter_map(|field| match &field.name {
                Name::Known(name) if right.iter().any(|other| other.is_named(name)) => {
                    Some(name.to_string())
                }
                _ => None,
            });
            Some(shared.collect())
        }
        JoinConstraint::On(_) | JoinConstraint::None => Some(Vec::new()),
        JoinConstraint::UsingAlias(..) => None,
    }
}
