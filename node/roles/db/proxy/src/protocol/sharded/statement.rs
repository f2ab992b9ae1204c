//! Classifies SQL statements by their effect on transactions and settings.

use std::collections::BTreeSet;

use rung_postgres::wire::split;

use super::settings::{Scope, UNKNOWN};
use crate::protocol::catalog::Name;
use crate::protocol::classifier::{Effects, Uses, Words, is, is_any, unquoted};

const MAX_NAMES: usize = 256;
/// Functions that read no table. Pooling restores settings with them.
const LOCAL_FUNCTIONS: &str = "set_config current_setting convert_from decode";

/// Keywords and frequent built-in functions. Any other name before a parenthesis may be the app's.
const NOT_APP_FUNCTIONS: &str = "select from where join on using and or not in any all exists as \
    values by over filter when then else union lateral distinct array row cast coalesce nullif \
    count sum avg min max lower upper now varchar numeric set_config current_setting convert_from \
    decode";
const WRITES: &str = "insert update delete merge copy truncate execute";

const CATALOG_COMMANDS: &str = "create alter drop grant revoke comment refresh";

#[derive(Clone, PartialEq, Eq, Default)]
pub(super) enum Kind {
    /// Needs no settings on shards. An inserted statement could take the snapshot too early.
    #[default]
    Local,
    /// May run on shards.
    Query,
    /// The same, but a transaction block would change its behavior.
    Standalone,
    /// A procedure or a `DO` block, which may commit.
    Call,
    Begin,
    End,
    ResetAll,
    /// Of one prepared statement, or of all.
    Deallocate(Option<Name>),
}

#[derive(Default)]
pub(super) struct Statement {
    pub kind: Kind,
    /// The names of the settings that it may change, or `$N` for a name in a parameter.
    pub settings: BTreeSet<(Name, Scope)>,
    pub uses: Uses,
    /// It has operators, casts, or parentheses other than those of [`LOCAL_FUNCTIONS`].
    has_calls: bool,
    /// The settings must be sent again afterwards, even if it names none.
    pub unsettles: bool,
    is_ddl: bool,
    /// Its command writes the coordinator's system catalogs.
    pub is_catalog_command: bool,
    pub may_copy: bool,
    /// It may call a function of the app, which may be newer than the catalog.
    pub calls_app: bool,
    pub may_write: bool,
    pub commits: bool,
}

/// The statements of a query, each with its offset.
pub(super) fn parse(text: &[u8]) -> impl Iterator<Item = (usize, Statement)> {
    let mut words = Words::new(text);
    std::iter::from_fn(move || {
        while !words.is_at_end() {
            let at = words.begin();
            if let Some(first) = words.next() {
                let mut statement = Statement::read(first, &mut words);
                statement.uses.add(&text[at..words.at]);
                return Some((at, statement));
            }
        }
        None
    })
}

impl Statement {
    /// Stands for a statement whose text is not known.
    pub fn unknown() -> Self {
        let settings = [(UNKNOWN.into(), Scope::Session)].into();
        let uses = Uses { is_unknown: true, effects: Effects::CATALOG, ..Uses::default() };
        Self { kind: Kind::Query, settings, uses, may_copy: true, ..Self::default() }
    }

    /// An estimate of its memory in bytes.
    pub fn size(&self) -> usize {
        256 * (1 + self.uses.settings.len() + self.settings.len()) + 16 * self.uses.keys.len()
    }

    fn read<'a>(first: &'a [u8], words: &mut Words<'a>) -> Self {
        let (mut it, rest) = (Self::default(), words.clone());
        let has = |list| rest.clone().any(|word| is_any(word, list));
        let second = rest.clone().next().unwrap_or_default();
        it.kind = match &first.to_ascii_lowercase()[..] {
            b"begin" | b"start" => Kind::Begin,
            b"commit" | b"end" | b"rollback" | b"abort" => {
                (it.unsettles, it.commits) = (true, is_any(first, "commit end"));
                if has("to") || has("chain") && !has("no") { Kind::Local } else { Kind::End }
            }
            b"reset" | b"discard" if is(second, "all") => Kind::ResetAll,
            b"set" | b"reset" => {
                it.read_set(rest.clone());
                Kind::Local
            }
            b"deallocate" => {
                let name = rest.clone().last().filter(|name| !is(name, "all"));
                Kind::Deallocate(name.map(|name| truncated(unquoted(name)).into()))
            }
            b"show" | b"lock" | b"savepoint" | b"release" | b"listen" | b"unlisten" | b"notify"
            | b"close" | b"discard" | b"prepare" | b"checkpoint" | b"load" => Kind::Local,
            b"vacuum" | b"cluster" | b"reindex" => Kind::Standalone,
            b"declare" if !has("hold") => Kind::Standalone,
            b"call" | b"do" => Kind::Call,
            b"create" | b"alter" | b"drop" => {
                it.is_ddl = !is(first, "drop") && !is_any(second, "temp temporary");
                let is_global = is_any(second, "database tablespace system subscription");
                if is_global || has("concurrently") { Kind::Standalone } else { Kind::Query }
            }
            _ => Kind::Query,
        };
        // Citus forgets the settings that were sent within a released savepoint.
        it.unsettles |= is_any(first, "release execute reset");
        it.is_catalog_command = is_any(first, CATALOG_COMMANDS)
            && !is_any(second, "temp temporary")
            || is(first, "select") && has("into");
        it.may_copy = is(first, "copy");
        if is(first, "update") && rest.clone().take(4).any(|it| is(unquoted(it), "pg_settings")) {
            it.add_setting(UNKNOWN.as_bytes(), Scope::Session);
        }
        it.scan(first, words);
        it.may_write = it.calls_app || is_any(first, WRITES) || is(first, "with") && has(WRITES);
        if is(first, "prepare") {
            it.settings = it.settings.into_iter().map(|it| (it.0, Scope::Connection)).collect();
        } else if is(first, "select") && has("create_distributed_table_concurrently") {
            it.kind = Kind::Standalone;
        } else if is(first, "select") && !it.has_calls && !has("from table into") {
            it.kind = Kind::Local;
        }
        it
    }

    /// Reads the rest of a statement.
    fn scan<'a>(&mut self, mut previous: &'a [u8], words: &mut Words<'a>) {
        let (mut depth, mut is_in_body) = (usize::from(previous == b"("), false);
        loop {
            let Some(word) = words.next() else {
                // Rules and `BEGIN ATOMIC` contain semicolons.
                if words.is_at_end() || depth == 0 && !is_in_body {
                    return;
                }
                words.begin();
                is_in_body = is_in_body && !words.follows("end");
                continue;
            };
            match word {
                b"(" => {
                    depth += 1;
                    self.read_call(unquoted(previous), words.clone());
                }
                b")" => depth = depth.saturating_sub(1),
                [sign] if b"+-*/<>=~!@#%^&|`?:".contains(sign) => self.has_calls = true,
                _ if self.is_ddl && is(word, "atomic") && is(previous, "begin") => {
                    is_in_body = !words.follows("end");
                }
                _ => {}
            }
            previous = word;
        }
    }

    fn read_set(&mut self, mut words: Words<'_>) {
        let (name, is_local) = words.setting();
        self.add_setting(&name, if is_local { Scope::Transaction } else { Scope::Session });
    }

    fn read_call(&mut self, function: &[u8], arguments: Words<'_>) {
        self.has_calls |= !is_any(function, LOCAL_FUNCTIONS);
        // Some functions of Citus refuse to run in a transaction block.
        self.calls_app |= function.iter().any(|it| it.is_ascii_alphabetic() || !it.is_ascii())
            && !is_any(function, NOT_APP_FUNCTIONS)
            && !function.starts_with(b"citus_");
        if is(function, "set_config") {
            let name = match Vec::from_iter(arguments.take(6))[..] {
                [[b'\'', name @ .., b'\''], b",", ..]
                | [[b'\'', name @ .., b'\''], b":", b":", _, b",", ..] => name.to_vec(),
                [b"$", number, b",", ..] | [b"$", number, b":", b":", _, b","] => {
                    [b"$", number].concat()
                }
                _ => UNKNOWN.into(),
            };
            self.add_setting(&name, Scope::Session);
        }
    }

    fn add_setting(&mut self, name: &[u8], scope: Scope) {
        let fits = name.len() <= 200 && self.settings.len() < MAX_NAMES;
        self.settings.insert((if fits { name } else { UNKNOWN.as_bytes() }.into(), scope));
    }
}

/// The part of a name that PostgreSQL uses.
pub(super) fn truncated(name: &[u8]) -> &[u8] {
    &name[..name.len().min(63)]
}

/// The value of the parameter `$N` in the body of a Bind message.
pub(super) fn parameter<'a>(bind: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let number: u16 = str::from_utf8(name.strip_prefix(b"$")?).ok()?.parse().ok()?;
    let (formats, rest) = split(split(bind).1).1.split_first_chunk()?;
    let mut rest = rest.get(2 * usize::from(u16::from_be_bytes(*formats)) + 2..)?;
    let mut value = None;
    for _ in 0..number {
        let (length, tail) = rest.split_first_chunk()?;
        let parts = tail.split_at_checked(i32::from_be_bytes(*length).try_into().unwrap_or(0))?;
        (value, rest) = (Some(parts.0), parts.1);
    }
    value
}
