//! Prints syntax trees as SQL that parses back with the same meaning.
//!
//! Use [`to_sql`] for all SQL that is stored or executed. The parser's `Display` assumes that `''`
//! and `\'` in a value are already escaped, and prints `- -1` as a comment.

use std::fmt::Display;

use sqlparser::ast::{Expr, UnaryOperator, Value, VisitMut};

use crate::walk::{NodeMut, walk_mut};

pub(crate) fn to_sql<T: Clone + Display + VisitMut>(tree: &T) -> String {
    let mut escaped = tree.clone();
    // `Display` leaves doubled quotes unchanged.
    walk_mut(&mut escaped, |node| match node {
        NodeMut::Value(Value::SingleQuotedString(text) | Value::NationalStringLiteral(text)) => {
            *text = text.replace('\'', "''");
        }
        NodeMut::Identifier(name) => {
            if let Some(quote) = name.quote_style {
                name.value = name.value.replace(quote, &format!("{quote}{quote}"));
            }
        }
        NodeMut::Expression(Expr::UnaryOp { op, expr })
            if *op != UnaryOperator::Not && starts_with_operator(expr) =>
        {
            let operand = std::mem::replace(&mut **expr, Expr::value(Value::Null));
            **expr = Expr::Nested(Box::new(operand));
        }
        // Older releases ignore LEADING in `TRIM(LEADING s, 'x')`, but not in the form with FROM.
        NodeMut::Expression(Expr::Trim {
            trim_where: Some(_), trim_what, trim_characters, ..
        }) => {
            if let Some(characters) = trim_characters.take() {
                *trim_what = characters.into_iter().next().map(Box::new);
            }
        }
        _ => {}
    });
    escaped.to_string()
}

fn starts_with_operator(mut expression: &Expr) -> bool {
    while let Expr::BinaryOp { left, .. } = expression {
        expression = left;
    }
    matches!(expression, Expr::UnaryOp { .. })
}
