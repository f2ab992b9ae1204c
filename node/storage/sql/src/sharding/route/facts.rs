//! Which rows of each table reference can affect the result of a statement.
//!
//! A statement is a tree of [`Node`]s, and each column of each table reference is a variable. A
//! [`Fact`] is a condition on variables that is never true for NULL. Facts flow in two directions:
//! a node *guarantees* facts for every row that it returns, and its parent lets it *assume* facts,
//! which means that rows that violate them cannot affect the result.

use std::ops::Range;
use std::rc::Rc;

use rusqlite::types::Value;

use crate::Relation;

pub(super) type Variable = usize;

#[derive(Clone, Debug)]
pub(super) enum Fact {
    /// Both have the same stored value.
    Equal(Variable, Variable),
    /// Its stored value is one of these.
    OneOf(Variable, Rc<[Value]>),
    /// A comparison with constants, as the SQL text that follows the column: `> 5`.
    Satisfies(Variable, Rc<str>),
}

impl Fact {
    fn mentions(&self, variables: &Range<Variable>) -> bool {
        match self {
            Fact::Equal(one, other) => variables.contains(one) || variables.contains(other),
            Fact::OneOf(one, _) | Fact::Satisfies(one, _) => variables.contains(one),
        }
    }
}

/// The variable and all that the facts make equal to it.
pub(super) fn equals(variable: Variable, facts: &[Fact]) -> Vec<Variable> {
    let (mut class, mut visited) = (vec![variable], 0);
    while let Some(&current) = class.get(visited) {
        for fact in facts {
            let Fact::Equal(one, other) = *fact else { continue };
            for (from, to) in [(one, other), (other, one)] {
                if from == current && !class.contains(&to) {
                    class.push(to);
                }
            }
        }
        visited += 1;
    }
    class
}

/// The shortest list of values that the facts confine a variable to.
pub(super) fn values_of(variable: Variable, facts: &[Fact]) -> Option<Rc<[Value]>> {
    let class = equals(variable, facts);
    let lists = facts.iter().filter_map(|fact| match fact {
        Fact::OneOf(variable, values) if class.contains(variable) => Some(values),
        _ => None,
    });
    lists.min_by_key(|values| values.len()).cloned()
}

/// A WHERE or ON clause.
#[derive(Default)]
pub(super) struct Condition<'c> {
    /// True whenever the clause is.
    pub facts: Vec<Fact>,
    /// Subqueries whose results matter only for rows that satisfy the facts.
    pub subqueries: Vec<Node<'c>>,
}

/// One input of a join.
pub(super) struct Side<'c> {
    pub node: Node<'c>,
    /// The variables that were created for it.
    pub variables: Range<Variable>,
    /// Whether its rows are returned even without a partner, as the left ones of a LEFT JOIN.
    pub is_preserved: bool,
}

/// A source of rows.
#[derive(Default)]
pub(super) struct Node<'c> {
    operator: Operator<'c>,
    /// True for every row that it returns, whatever the tables contain.
    pub guarantees: Vec<Fact>,
}

#[derive(Default)]
enum Operator<'c> {
    /// Reads no table.
    #[default]
    Values,
    /// The variable is that of the first column; the others follow it.
    Table(&'c Relation, Variable),
    Filter(Box<Node<'c>>, Condition<'c>),
    Join(Box<[Side<'c>; 2]>, Condition<'c>),
    /// Inputs that do not restrict each other, as the branches of a UNION.
    Independent(Vec<Node<'c>>),
}

/// A table reference, and what holds for those of its rows that can affect the result.
pub(in crate::sharding) struct Reference<'r, 'c> {
    pub relation: &'c Relation,
    first: Variable,
    facts: &'r [Fact],
}

impl Reference<'_, '_> {
    /// The values that a column is confined to.
    pub fn values(&self, column: &str) -> Option<Rc<[Value]>> {
        let position = self.relation.columns.iter().position(|it| it.name == column)?;
        values_of(self.first + position, self.facts)
    }

    /// Column names, each with the SQL text of a comparison that it satisfies.
    pub fn comparisons(&self) -> impl Iterator<Item = (&str, &str)> {
        self.facts.iter().filter_map(|fact| {
            let Fact::Satisfies(variable, text) = fact else { return None };
            let column = self.relation.columns.get(variable.checked_sub(self.first)?)?;
            Some((column.name.as_str(), &**text))
        })
    }
}

impl<'c> Node<'c> {
    pub fn table(relation: &'c Relation, first: Variable) -> Self {
        Self { operator: Operator::Table(relation, first), guarantees: Vec::new() }
    }

    pub fn independent(inputs: Vec<Self>) -> Self {
        Self { operator: Operator::Independent(inputs), guarantees: Vec::new() }
    }

    pub fn filter(self, condition: Condition<'c>) -> Self {
        let guarantees = [&self.guarantees[..], &condition.facts].concat();
        Self { operator: Operator::Filter(Box::new(self), condition), guarantees }
    }

    pub fn join(left: Side<'c>, right: Side<'c>, condition: Condition<'c>) -> Self {
        let guarantees = match (left.is_preserved, right.is_preserved) {
            (false, false) => {
                [&left.node.guarantees[..], &right.node.guarantees, &condition.facts].concat()
            }
            (true, false) => left.node.guarantees.clone(),
            (false, true) => right.node.guarantees.clone(),
            (true, true) => Vec::new(),
        };
        Self { operator: Operator::Join(Box::new([left, right]), condition), guarantees }
    }

    /// The same rows, with other nodes that they depend on in unknown ways.
    pub fn beside(self, mut others: Vec<Self>) -> Self {
        if others.is_empty() {
            return self;
        }
        let guarantees = self.guarantees.clone();
        others.push(self);
        Self { operator: Operator::Independent(others), guarantees }
    }

    /// Visits every table reference below this node.
    pub fn references(&self, assumed: &mut Vec<Fact>, visit: &mut dyn FnMut(Reference<'_, 'c>)) {
        stacker::maybe_grow(64 << 10, 1 << 20, || match &self.operator {
            Operator::Values => {}
            Operator::Table(relation, first) => {
                visit(Reference { relation, first: *first, facts: assumed });
            }
            Operator::Independent(inputs) => {
                inputs.iter().for_each(|input| input.references(assumed, visit));
            }
            Operator::Filter(input, condition) => {
                input.assuming(&[&condition.facts], assumed, visit);
                for subquery in &condition.subqueries {
                    subquery.assuming(&[&condition.facts, &input.guarantees], assumed, visit);
                }
            }
            Operator::Join(sides, condition) => {
                let [left, right] = &**sides;
                for (side, other) in [(left, right), (right, left)] {
                    // A fact about the other side rejects the rows that are padded with NULLs.
                    let needs_partner = !side.is_preserved
                        || assumed.iter().any(|fact| fact.mentions(&other.variables));
                    let more = [&condition.facts[..], &other.node.guarantees];
                    side.node.assuming(if needs_partner { &more } else { &[] }, assumed, visit);
                }
                let all = [&condition.facts[..], &left.node.guarantees, &right.node.guarantees];
                for subquery in &condition.subqueries {
                    subquery.assuming(&all, assumed, visit);
                }
            }
        });
    }

    fn assuming(
        &self,
        more: &[&[Fact]],
        assumed: &mut Vec<Fact>,
        visit: &mut dyn FnMut(Reference<'_, 'c>),
    ) {
        let length = assumed.len();
        more.iter().for_each(|facts| assumed.extend_from_slice(facts));
        self.references(assumed, visit);
        assumed.truncate(length);
    }
}
