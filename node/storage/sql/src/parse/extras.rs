//! Parts of statements that sqlparser does not know, or reads wrongly. They are taken out
//! of the tokens before it sees them.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::schema::sequence_options;
use super::tokens::{Positions, Tokens, is_keyword};
use crate::print::to_sql;
use crate::statement::AdvisoryUse;
use crate::statement::SequenceOptions;
use crate::{SqlError, SqlState, collations};

/// What was taken out of a statement.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extras {
    /// INSERT with OVERRIDING SYSTEM VALUE.
    pub overriding: bool,
    pub arbiter: Option<Arbiter>,
    /// Of each identity column, in the order in which they are declared.
    pub identities: Vec<SequenceOptions>,
    pub advisory: AdvisoryUse,
}

/// The target of ON CONFLICT where it is more than names of columns: expressions as texts,
/// as those of indexes are kept.
#[derive(Clone, Debug)]
pub(crate) struct Arbiter {
    pub keys: Vec<String>,
    /// Of a partial index.
    pub condition: Option<String>,
}

impl Extras {
    /// Whether literals are in what was taken out, which must then be read with them.
    pub fn needs_literals(&self) -> bool {
        let arbiter = self.arbiter.as_ref();
        arbiter
            .is_some_and(|it| it.keys.iter().chain(&it.condition).any(|text| text.contains('\0')))
    }

    /// Takes them out of the tokens of one statement.
    pub(super) fn take(
        tokens: &mut Vec<TokenWithSpan>,
        text: &str,
        positions: &Positions<'_>,
    ) -> Result<Self, SqlError> {
        let begins = |word: &str| tokens.first().is_some_and(|it| is_keyword(&it.token, word));
        if begins("create") || begins("alter") {
            let identities = take_identities(tokens, text, positions)?;
            take_collations(tokens)?;
            return Ok(Self { identities, ..Self::default() });
        }
        let advisory = advisory_use(tokens);
        if !begins("insert") && !begins("with") {
            return Ok(Self { advisory, ..Self::default() });
        }
        let overriding = take_overriding(tokens)?;
        let arbiter = take_arbiter(tokens, positions)?;
        Ok(Self { overriding, arbiter, advisory, ..Self::default() })
    }
}

/// By the names of functions alone.
fn advisory_use(tokens: &[TokenWithSpan]) -> AdvisoryUse {
    let words = tokens.iter().filter_map(|token| match &token.token {
        Token::Word(word) if word.value.len() >= 16 => Some(word.value.to_ascii_lowercase()),
        _ => None,
    });
    let uses = words.filter_map(|word| match word.strip_prefix("pg_")? {
        frees if frees.starts_with("advisory_unlock") => Some(AdvisoryUse::Frees),
        takes if takes.starts_with("advisory_") || takes.starts_with("try_advisory_") => {
            Some(AdvisoryUse::Takes)
        }
        _ => None,
    });
    uses.max().unwrap_or_default()
}

fn is(tokens: &[TokenWithSpan], index: usize, word: &str) -> bool {
    tokens.get(index).is_some_and(|token| is_keyword(&token.token, word))
}

/// The index after the parenthesis that closes the one at `open`.
fn after_closed(tokens: &[TokenWithSpan], open: usize) -> Option<usize> {
    let mut depth = 0usize;
    for (index, token) in tokens.iter().enumerate().skip(open) {
        match token.token {
            Token::LParen => depth += 1,
            Token::RParen if depth == 1 => return Some(index + 1),
            Token::RParen => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    None
}

fn is_open(tokens: &[TokenWithSpan], index: usize) -> bool {
    tokens.get(index).is_some_and(|token| token.token == Token::LParen)
}

/// `OVERRIDING SYSTEM VALUE`
fn take_overriding(tokens: &mut Vec<TokenWithSpan>) -> Result<bool, SqlError> {
    let place =
        (1..tokens.len()).find(|at| is(tokens, *at, "overriding") && is(tokens, *at + 2, "value"));
    let Some(place) = place else { return Ok(false) };
    if !is(tokens, place + 1, "system") {
        return Err(SqlError::not_supported(
            "OVERRIDING USER VALUE",
            "Omit the identity column from the list.",
        ));
    }
    tokens.drain(place..place + 3);
    Ok(true)
}

/// What stands in parentheses after `AS IDENTITY`.
fn take_identities(
    tokens: &mut Vec<TokenWithSpan>,
    text: &str,
    positions: &Positions<'_>,
) -> Result<Vec<SequenceOptions>, SqlError> {
    let mut all = Vec::new();
    let mut at = 0;
    while at < tokens.len() {
        at += 1;
        if !is(tokens, at - 1, "as") || !is(tokens, at, "identity") {
            continue;
        }
        let mut inside = Vec::new();
        if is_open(tokens, at + 1)
            && let Some(end) = after_closed(tokens, at + 1)
        {
            // Without the parentheses.
            inside = tokens.drain(at + 1..end).skip(1).collect();
            inside.pop();
        }
        all.push(sequence_options(&mut Tokens::new(inside, text, positions))?);
    }
    Ok(all)
}

/// `COLLATE "C"` after `ALTER COLUMN name TYPE text`.
fn take_collations(tokens: &mut Vec<TokenWithSpan>) -> Result<(), SqlError> {
    let is_alter = is(tokens, 0, "alter");
    let mut at = tokens.iter().position(|token| is_keyword(&token.token, "type"));
    while let Some(start) = at.filter(|_| is_alter) {
        let ends = |at: &usize| is(tokens, *at, "using") || tokens[*at].token == Token::Comma;
        let end = (start..tokens.len()).find(ends).unwrap_or(tokens.len());
        if let Some(place) = (start..end).find(|at| is(tokens, *at, "collate")) {
            let name: String =
                tokens[place + 1..end].iter().map(|it| it.token.to_string()).collect();
            collations::check(&name)?;
            tokens.drain(place..end);
        }
        let next = |at: &usize| is(tokens, *at, "type");
        at = (start + 1..tokens.len()).find(next);
    }
    Ok(())
}

/// `(lower(email)) WHERE gone IS NULL` after ON CONFLICT. What names columns alone is left
/// to sqlparser.
fn take_arbiter(
    tokens: &mut Vec<TokenWithSpan>,
    positions: &Positions<'_>,
) -> Result<Option<Arbiter>, SqlError> {
    let place = (1..tokens.len()).find(|at| {
        is(tokens, *at, "on") && is(tokens, *at + 1, "conflict") && is_open(tokens, *at + 2)
    });
    let Some(open) = place.map(|place| place + 2) else { return Ok(None) };
    let Some(closed) = after_closed(tokens, open) else { return Ok(None) };
    let has_condition = is(tokens, closed, "where");
    let is_plain = |token: &TokenWithSpan| matches!(token.token, Token::Word(_) | Token::Comma);
    let names = tokens[open + 1..closed - 1].split(|token| token.token == Token::Comma);
    let are_names = tokens[open + 1..closed - 1].iter().all(is_plain);
    if !has_condition && are_names && names.clone().all(|name| name.len() == 1) {
        return Ok(None);
    }
    let end = match has_condition {
        true => end_of_condition(tokens, closed).ok_or_else(|| {
            SqlError::new(SqlState::SYNTAX_ERROR, "ON CONFLICT needs DO NOTHING or DO UPDATE")
        })?,
        false => closed,
    };
    let mut target: Vec<TokenWithSpan> = tokens.drain(open..end).collect();
    let condition = target.split_off(closed - open);
    let keys = split_at_commas(&target[1..target.len() - 1])
        .into_iter()
        .map(|key| key_of(key, positions))
        .collect::<Result<_, _>>()?;
    let condition = match condition.split_first() {
        Some((_, condition)) => Some(whole(condition, positions)?),
        None => None,
    };
    Ok(Some(Arbiter { keys, condition }))
}

/// The index of DO, which ends the condition that begins at `start`.
fn end_of_condition(tokens: &[TokenWithSpan], start: usize) -> Option<usize> {
    let does = |at: &usize| {
        is(tokens, *at, "do") && (is(tokens, *at + 1, "update") || is(tokens, *at + 1, "nothing"))
    };
    (start..tokens.len()).find(does)
}

pub(super) fn split_at_commas(tokens: &[TokenWithSpan]) -> Vec<&[TokenWithSpan]> {
    let mut depth = 0usize;
    tokens
        .split(|token| {
            match token.token {
                Token::LParen => depth += 1,
                Token::RParen => depth = depth.saturating_sub(1),
                _ => {}
            }
            depth == 0 && token.token == Token::Comma
        })
        .collect()
}

/// A key, perhaps with a collation and an operator class, which say nothing here.
fn key_of(tokens: &[TokenWithSpan], positions: &Positions<'_>) -> Result<String, SqlError> {
    let collation = (1..tokens.len()).find(|at| is(tokens, *at, "collate"));
    let mut end = collation.unwrap_or(tokens.len());
    let class = |token: &TokenWithSpan| matches!(&token.token, Token::Word(word) if word.value.to_lowercase().ends_with("_ops"));
    while end > 1 && tokens.get(end - 1).is_some_and(class) {
        end -= 1;
    }
    whole(&tokens[..end], positions)
}

/// The text of an expression that takes all of the tokens.
fn whole(tokens: &[TokenWithSpan], positions: &Positions<'_>) -> Result<String, SqlError> {
    let end = tokens.last().map(|token| token.span.end);
    let mut parser = super::parser(tokens.to_vec());
    let parsed = parser.parse_expr().map_err(|e| super::syntax_error(e, positions, end))?;
    match parser.peek_token().token {
        Token::EOF => Ok(to_sql(&parsed)),
        _ => Err(positions.syntax_error_at(&parser.peek_token())),
    }
}
