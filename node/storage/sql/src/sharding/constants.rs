//! The values of literals, parameters and casts of them, without executing a statement.

use std::borrow::Cow;
use std::ops::ControlFlow;

use rusqlite::types::Value;
use sqlparser::ast::{self, Expr};

use super::route::Given;
use crate::analyze::{plan, type_use};
use crate::parse::place;
use crate::statement::{Body, LiteralKind, Statement};
use crate::values::{decode_binary, decode_text, encode_text};
use crate::walk::{self, Met};
use crate::{Catalog, PgType, TypeUse};

/// Below this, every numeric type holds an integer exactly and prints it without an exponent.
const MAX_EXACT_FLOAT: u64 = 1_000_000;

/// Types whose values are equal exactly if their stored forms are. Shard keys have these.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Family {
    Integer,
    Text,
    Uuid,
}

impl Family {
    pub fn of(base: &PgType) -> Option<Self> {
        match base {
            PgType::Int2 | PgType::Int4 | PgType::Int8 => Some(Self::Integer),
            PgType::Text | PgType::Varchar => Some(Self::Text),
            PgType::Uuid => Some(Self::Uuid),
            _ => None,
        }
    }
}

/// Evaluates the constants of one statement. `None` always means "not known", never NULL.
pub(super) struct Constants<'a> {
    statement: &'a Statement,
    given: &'a Given<'a>,
    types: Cow<'a, [Option<PgType>]>,
}

impl<'a> Constants<'a> {
    pub fn new(statement: &'a Statement, given: &'a Given<'a>, catalog: &Catalog) -> Self {
        let types = match inferred_types(statement, given, catalog) {
            Some(types) => Cow::Owned(types),
            None => Cow::Borrowed(given.types),
        };
        Self { statement, given, types }
    }

    /// The stored value that a column of this type has if it equals the expression.
    pub fn compared(&self, expression: &Expr, column: &PgType) -> Option<Value> {
        let (value, base) = self.evaluate(expression, column)?;
        let family = Family::of(&base);
        if base == *column || (family.is_some() && family == Family::of(column)) {
            return Some(value);
        }
        let is_lossless = (is_number(&base) && is_number(column))
            || (family == Some(Family::Text) && *column == PgType::Char);
        self.convert(value, &base, &unmodified(column)).filter(|_| is_lossless)
    }

    /// The stored value that assigning the expression gives to a column of this type.
    pub fn assigned(&self, expression: &Expr, column: &TypeUse) -> Option<Value> {
        let (value, base) = self.evaluate(expression, &column.base)?;
        self.convert(value, &base, column)
    }

    /// The value and type of an expression; an untyped one gets the `expected` type.
    pub fn evaluate(&self, expression: &Expr, expected: &PgType) -> Option<(Value, PgType)> {
        match expression {
            Expr::Nested(inner) => self.evaluate(inner, expected),
            Expr::Cast { expr, data_type, .. } => {
                let target = type_use(data_type).ok()?;
                Some((self.assigned(expr, &target)?, target.base))
            }
            Expr::UnaryOp { op: ast::UnaryOperator::Minus, expr } => {
                match self.evaluate(expr, expected)? {
                    (Value::Integer(number), base) if is_number(&base) => {
                        Some((Value::Integer(number.checked_neg()?), base))
                    }
                    _ => None,
                }
            }
            Expr::Value(value) => match &value.value {
                ast::Value::Number(digits, _) => self.number(digits),
                ast::Value::SingleQuotedString(text) | ast::Value::EscapedStringLiteral(text) => {
                    self.typed(text.as_bytes(), expected)
                }
                ast::Value::Placeholder(name) => match place(name) {
                    Some(place) => {
                        let literal = self.statement.literals().get(place.number)?;
                        let text = literal.content(self.statement.text());
                        match place.kind {
                            LiteralKind::Text => self.typed(text.as_bytes(), expected),
                            _ => self.number(&text),
                        }
                    }
                    None => self.parameter(parameter_index(name)?, expected),
                },
                _ => None,
            },
            _ => None,
        }
    }

    /// The text of a stored value.
    pub fn text(&self, value: &Value, base: &PgType) -> Option<String> {
        let mut text = Vec::new();
        encode_text(&mut text, value.into(), &unmodified(base), self.given.context).ok()?;
        String::from_utf8(text).ok()
    }

    fn number(&self, digits: &str) -> Option<(Value, PgType)> {
        match digits.parse() {
            Ok(number) => Some((Value::Integer(number), PgType::Int8)),
            Err(_) => self.typed(digits.as_bytes(), &PgType::Numeric),
        }
    }

    fn typed(&self, text: &[u8], base: &PgType) -> Option<(Value, PgType)> {
        Some((decode_text(text, &unmodified(base), self.given.context).ok()?, base.clone()))
    }

    fn parameter(&self, index: usize, expected: &PgType) -> Option<(Value, PgType)> {
        let bytes = self.given.parameters.values.get(index)?.as_ref()?;
        let base = declared(&self.types, index).unwrap_or(expected);
        match self.given.parameters.formats.of(index) {
            0 => self.typed(bytes, base),
            _ => Some((decode_binary(bytes, &unmodified(base)).ok()?, base.clone())),
        }
    }

    /// Casts that amount to printing the value and parsing the text. One that would round or
    /// truncate fails to parse and so gives nothing.
    pub fn convert(&self, value: Value, from: &PgType, to: &TypeUse) -> Option<Value> {
        if *from == to.base && to.modifier < 0 {
            return Some(value);
        }
        let text = self.text(&value, from)?;
        let is_float = |base: &PgType| matches!(base, PgType::Float4 | PgType::Float8);
        let is_exact = if is_float(from) || is_float(&to.base) {
            text.parse::<i64>().is_ok_and(|number| number.unsigned_abs() < MAX_EXACT_FLOAT)
        } else {
            *from == to.base || *from == PgType::Numeric || Family::of(from).is_some()
        };
        let has_text_form = Family::of(from) == Some(Family::Text)
            || *from == to.base
            || is_number(&to.base)
            || Family::of(&to.base).is_some();
        decode_text(text.as_bytes(), to, self.given.context)
            .ok()
            .filter(|_| is_exact && has_text_form)
    }
}

fn unmodified(base: &PgType) -> TypeUse {
    TypeUse { base: base.clone(), modifier: -1 }
}

fn is_number(base: &PgType) -> bool {
    use PgType as T;
    matches!(base, T::Int2 | T::Int4 | T::Int8 | T::Numeric | T::Float4 | T::Float8)
}

fn parameter_index(placeholder: &str) -> Option<usize> {
    placeholder.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)
}

fn declared(types: &[Option<PgType>], index: usize) -> Option<&PgType> {
    types.get(index)?.as_ref().filter(|base| **base != PgType::Unknown)
}

/// An untyped parameter that occurs once has the type that its position expects. One that occurs
/// again may have got its type elsewhere, and only the analyzer knows which.
fn inferred_types(
    statement: &Statement,
    given: &Given<'_>,
    catalog: &Catalog,
) -> Option<Vec<Option<PgType>>> {
    let count = given.parameters.values.len();
    let Body::Statement(ast) = statement.body() else { return None };
    if (0..count).all(|index| declared(given.types, index).is_some()) {
        return None;
    }
    let mut is_used = vec![false; count];
    let repeated = walk::walk(&**ast, |met| {
        if let Met::Expression(Expr::Value(value)) = met
            && let ast::Value::Placeholder(name) = &value.value
            && let Some(index) = parameter_index(name).filter(|index| *index < count)
            && std::mem::replace(&mut is_used[index], true)
            && declared(given.types, index).is_none()
        {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    });
    repeated.break_value()?;
    let plan = plan(ast, statement.extras(), given.types, catalog, given.context).ok()?;
    Some(plan.parameters.into_iter().map(Some).collect())
}
