//! Keeps the dialect fixed where sqlparser's grammar grew and no `Dialect` method controls it.

use sqlparser::ast::{
    AlterTableOperation, AlterTableType, CreateTableOptions, SetExpr, SqlOption, Statement,
};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::is_keyword;
use super::{parse_query, unexpected};
use crate::print::to_sql;
use crate::walk::{NodeMut, walk_mut};
use crate::{SqlError, SqlState};

/// Makes a clause keyword at the start of a select list a column name. A stored view may have
/// `SELECT offset FROM t`, where sqlparser would see an empty list.
pub(super) fn unreserve_first_columns(tokens: &mut [TokenWithSpan]) {
    use Keyword as K;
    let tokens = tokens.iter_mut().map(|it| &mut it.token);
    let mut tokens = tokens.filter(|it| !matches!(it, Token::Whitespace(_)));
    let (mut in_query, mut is_name, mut starts_list) = (false, false, false);
    while let Some(token) = tokens.next() {
        let Token::Word(word) = token else {
            (is_name, starts_list) = (*token == Token::Period, false);
            continue;
        };
        match word.keyword {
            K::SELECT => (in_query, starts_list) = (true, !is_name),
            _ if !starts_list => {}
            K::ALL | K::DISTINCT => {}
            K::ON => skip_parentheses(&mut tokens),
            K::INTO
            | K::WHERE
            | K::GROUP
            | K::HAVING
            | K::WINDOW
            | K::ORDER
            | K::LIMIT
            | K::OFFSET
            | K::FETCH
            | K::FOR
            | K::UNION
            | K::INTERSECT
            | K::EXCEPT => {
                (word.keyword, starts_list) = (K::NoKeyword, false);
            }
            _ => starts_list = false,
        }
        // `SELECT 1 AS select` has an alias, and `CREATE VIEW v AS SELECT` has none.
        is_name = in_query && word.keyword == K::AS;
    }
}

fn skip_parentheses<'a>(tokens: impl Iterator<Item = &'a mut Token>) {
    let mut depth = 0usize;
    for token in tokens {
        match token {
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth == 0 {
            return;
        }
    }
}

/// Rejects a final `SELECT` that starts a query, which older releases could not parse in a view.
pub(super) fn check_bare_select(tokens: &[TokenWithSpan]) -> Result<(), SqlError> {
    let is = |token: &TokenWithSpan, word: &str| is_keyword(&token.token, word);
    let is_bare = match tokens {
        [only] => is(only, "select"),
        [rest @ .., before, last] if is(last, "select") => {
            ["union", "intersect", "except", "all"].iter().any(|word| is(before, word))
                || is(before, "as")
                    && is(&tokens[0], "create")
                    && !rest.iter().any(|it| is(it, "select"))
        }
        _ => false,
    };
    match is_bare {
        true => Err(SqlError::new(SqlState::SYNTAX_ERROR, "syntax error at end of input")),
        false => Ok(()),
    }
}

/// Rejects schema clauses that execution would ignore.
pub(super) fn check(statement: &Statement) -> Result<(), SqlError> {
    let check_with = |options: &CreateTableOptions| match options {
        CreateTableOptions::With(options) => check_options(options),
        _ => Ok(()),
    };
    match statement {
        Statement::CreateTable(table) => check_with(&table.table_options),
        Statement::CreateView(view) => check_with(&view.options),
        Statement::AlterTable(table) if table.table_type == Some(AlterTableType::Foreign) => {
            Err(unexpected("FOREIGN"))
        }
        Statement::AlterTable(table) => table.operations.iter().try_for_each(|it| match it {
            AlterTableOperation::SetOptionsParens { options } => check_options(options),
            _ => Ok(()),
        }),
        _ => Ok(()),
    }
}

/// The catalog cannot record a qualified parameter, such as `toast.autovacuum_enabled`.
fn check_options(options: &[SqlOption]) -> Result<(), SqlError> {
    let is_qualified =
        |it: &SqlOption| matches!(it, SqlOption::KeyValue { key, .. } if key.0.len() > 1);
    if options.iter().any(is_qualified) { Err(unexpected(".")) } else { Ok(()) }
}

/// Replaces each `TABLE t` with `SELECT * FROM t`. Tree walks do not report the first as a
/// relation, so shard routing and view dependencies would miss it.
pub(super) fn expand_table_queries(statement: &mut Statement) {
    fn expand(body: &mut SetExpr) {
        match body {
            SetExpr::SetOperation { left, right, .. } => {
                expand(left);
                expand(right);
            }
            SetExpr::Table(table) => {
                let name =
                    Vec::from_iter(table.schema_name.iter().chain(&table.table_name).map(to_sql));
                if let Ok(query) = parse_query(&format!("SELECT * FROM {}", name.join("."))) {
                    *body = *query.body;
                }
            }
            _ => {}
        }
    }
    walk_mut(statement, |node| {
        if let NodeMut::Query(query) = node {
            expand(&mut query.body);
        }
    });
}
