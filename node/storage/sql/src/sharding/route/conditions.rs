//! The facts that follow from a WHERE or ON clause.

use sqlparser::ast::{self, BinaryOperator, Expr, InTarget, Query};

use super::facts::{Condition, Fact, Node};
use super::queries::Builder;
use super::scope::{Field, Scope, field_at};
use crate::analyze::quoted_string;

impl<'c> Builder<'_, 'c> {
    pub(super) fn condition(
        &mut self,
        clause: Option<&Expr>,
        scope: &Scope<'_, 'c>,
    ) -> Option<Condition<'c>> {
        let mut condition = Condition::default();
        let mut conjuncts: Vec<&Expr> = clause.into_iter().collect();
        while let Some(conjunct) = conjuncts.pop() {
            match conjunct {
                Expr::Nested(inner) => conjuncts.push(inner),
                Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                    conjuncts.extend([&**right, &**left]);
                }
                // These two hold only if the subquery returns a row, which has its guarantees.
                Expr::Exists { subquery, negated: false } => {
                    let node = self.query(subquery, Some(scope))?.node;
                    condition.facts.extend_from_slice(&node.guarantees);
                    condition.subqueries.push(node);
                }
                Expr::In {
                    expr,
                    target: InTarget::Subquery(subquery),
                    negated: false,
                    global: false,
                } => {
                    self.subqueries(expr, Some(scope), &mut condition.subqueries)?;
                    let rows = self.query(subquery, Some(scope))?;
                    let pairs = compared_fields(expr, &rows.fields, scope).into_iter();
                    let equal = pairs.map(|(one, other)| Fact::Equal(one.variable, other.variable));
                    condition.facts.extend(equal);
                    condition.facts.extend_from_slice(&rows.node.guarantees);
                    condition.subqueries.push(rows.node);
                }
                other => {
                    condition.facts.extend(self.equality(other, scope));
                    if self.records_comparisons {
                        condition.facts.extend(comparison(other, scope));
                    }
                    self.subqueries(other, Some(scope), &mut condition.subqueries)?;
                }
            }
        }
        Some(condition)
    }

    /// The subquery of an IN or NOT IN that may be false without rejecting the row. Only its rows
    /// that equal the tested value matter, provided that it returns no NULL.
    pub(super) fn membership(
        &mut self,
        tested: &Expr,
        subquery: &Query,
        scope: Option<&Scope<'_, 'c>>,
    ) -> Option<Node<'c>> {
        let rows = self.query(subquery, scope)?;
        let pairs = scope.map(|scope| compared_fields(tested, &rows.fields, scope));
        let pairs = pairs.into_iter().flatten();
        let facts = pairs
            .filter(|(one, other)| !one.is_nullable && !other.is_nullable)
            .map(|(one, other)| Fact::Equal(one.variable, other.variable))
            .collect();
        Some(rows.node.filter(Condition { facts, subqueries: Vec::new() }))
    }

    fn equality(&self, conjunct: &Expr, scope: &Scope<'_, 'c>) -> Option<Fact> {
        let (field, values) = match conjunct {
            Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => {
                match (scope.field(left), scope.field(right)) {
                    (Some(one), Some(other)) => {
                        let equal = Fact::Equal(one.variable, other.variable);
                        return one.is_comparable_to(other).then_some(equal);
                    }
                    (Some(field), None) => (field, std::slice::from_ref(&**right)),
                    (None, field) => (field?, std::slice::from_ref(&**left)),
                }
            }
            Expr::In { expr, target: InTarget::List(list), negated: false, global: false } => {
                (scope.field(expr)?, &list[..])
            }
            _ => return None,
        };
        let base = field.base.as_ref().filter(|_| field.family().is_some())?;
        let values = values.iter().map(|value| self.constants.compared(value, base));
        Some(Fact::OneOf(field.variable, values.collect::<Option<_>>()?))
    }
}

/// The columns on the left of IN, each with the subquery's column that it is compared to.
fn compared_fields<'f, 'c>(
    tested: &Expr,
    returned: &'f [Field<'c>],
    scope: &Scope<'f, 'c>,
) -> Vec<(&'f Field<'c>, &'f Field<'c>)> {
    let tested = match tested {
        Expr::Tuple(items) => &items[..],
        single => std::slice::from_ref(single),
    };
    let pairs = tested.iter().enumerate();
    let pairs = pairs.filter_map(|(at, it)| Some((scope.field(it)?, field_at(returned, at)?)));
    pairs.filter(|(one, other)| one.is_comparable_to(other)).collect()
}

/// A comparison of a column with constants. Each form here is false or NULL for a NULL column.
fn comparison(conjunct: &Expr, scope: &Scope<'_, '_>) -> Option<Fact> {
    use BinaryOperator as O;
    let (field, text) = match conjunct {
        Expr::BinaryOp { left, op, right } => {
            let mirrored = match op {
                O::Eq | O::NotEq => op,
                O::Lt => &O::Gt,
                O::Gt => &O::Lt,
                O::LtEq => &O::GtEq,
                O::GtEq => &O::LtEq,
                _ => return None,
            };
            match scope.field(left) {
                Some(field) => (field, format!("{op} {}", constant_sql(right)?)),
                None => (scope.field(right)?, format!("{mirrored} {}", constant_sql(left)?)),
            }
        }
        Expr::In { expr, target: InTarget::List(list), negated: false, global: false } => {
            let list: Vec<String> = list.iter().map(constant_sql).collect::<Option<_>>()?;
            (scope.field(expr)?, format!("IN ({})", list.join(", ")))
        }
        Expr::Between { expr, negated: false, low, high } => {
            let (low, high) = (constant_sql(low)?, constant_sql(high)?);
            (scope.field(expr)?, format!("BETWEEN {low} AND {high}"))
        }
        _ => return None,
    };
    Some(Fact::Satisfies(field.variable, text.into()))
}

/// The text of a literal or parameter with its casts, for a shard to evaluate.
fn constant_sql(expression: &Expr) -> Option<String> {
    Some(match expression {
        Expr::Nested(inner) => constant_sql(inner)?,
        Expr::Cast { expr, data_type, .. } => {
            format!("CAST({} AS {data_type})", constant_sql(expr)?)
        }
        Expr::UnaryOp { op: ast::UnaryOperator::Minus, expr } => {
            format!("(-{})", constant_sql(expr)?)
        }
        Expr::Value(value) => match &value.value {
            ast::Value::Number(text, _) | ast::Value::Placeholder(text) => text.clone(),
            ast::Value::SingleQuotedString(text) | ast::Value::EscapedStringLiteral(text) => {
                quoted_string(text)
            }
            ast::Value::Boolean(truth) => truth.to_string(),
            _ => return None,
        },
        _ => return None,
    })
}
