//! Collects the names in a statement or a function's body, and the effects of its own words.

use std::collections::BTreeSet;

use foldhash::HashSet;
use rung_postgres::words::{Words, is, is_any, literal, unquoted};

use super::traces::{Trace, lock, set_config};
use super::{Effects, is_plain_setting};

const MAX_KEYS: usize = 4096;
const MAX_SETTINGS: usize = 100;
/// The levels of strings within strings that are read as code.
const MAX_DEPTH: u8 = 4;
/// PostgreSQL truncates names at a character boundary between this length and 63 bytes.
const NAME_BYTES: usize = 60;

/// How a text uses a name.
#[derive(Clone, Copy)]
pub enum Usage {
    Any,
    /// Before a parenthesis. Built-in functions count only there, because `age` is also a column.
    Call,
    /// In a statement that writes, which fires triggers and evaluates defaults.
    Write,
}

/// The hash of a name and its usage. A collision only adds effects.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Key(u64);

impl Key {
    pub fn new(name: &[u8], usage: Usage) -> Self {
        let bytes = name.iter().filter(|byte| **byte != b'"').take(NAME_BYTES);
        Self(bytes.fold(0xcbf2_9ce4_8422_2325 + ((usage as u64) << 32), |hash, byte| {
            (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x100_0000_01b3)
        }))
    }
}

/// What one or more texts refer to.
#[derive(Debug, Default)]
pub struct Uses {
    pub keys: HashSet<Key>,
    /// `keys` is incomplete, so any name may be used.
    pub is_unknown: bool,
    pub effects: Effects,
    /// The settings that code changes, and the custom ones that any text reads.
    pub settings: BTreeSet<Vec<u8>>,
}

/// The context of a word.
#[derive(Clone, Copy, Default)]
struct Context {
    /// Zero in a client's statement, whose own changes to the session are its traces.
    depth: u8,
    strings_are_code: bool,
    writes: bool,
    /// A `SET` here is a clause, as in `UPDATE`.
    expects_set: bool,
}

impl Uses {
    pub fn of(statements: &[u8]) -> Self {
        let mut uses = Self::default();
        uses.add(statements);
        uses
    }

    pub fn of_code(body: &[u8]) -> Self {
        let mut uses = Self::default();
        uses.scan(body, Context { depth: 1, ..Context::default() });
        uses
    }

    pub fn add(&mut self, statements: &[u8]) {
        self.scan(statements, Context::default());
    }

    pub fn merge(&mut self, other: &Self) {
        other.keys.iter().for_each(|key| self.insert(*key));
        self.is_unknown |= other.is_unknown;
        self.effects |= other.effects;
    }

    /// Retains the allocation of a usual transaction.
    pub fn clear(&mut self) {
        self.keys.clear();
        self.keys.shrink_to(64);
        *self = Self { keys: std::mem::take(&mut self.keys), ..Self::default() };
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.is_unknown
    }

    fn insert(&mut self, key: Key) {
        self.is_unknown |= self.keys.len() >= MAX_KEYS;
        if !self.is_unknown {
            self.keys.insert(key);
        }
    }

    /// Returns the context at the end, because dynamic SQL may continue in the next string.
    fn scan(&mut self, text: &[u8], outer: Context) -> Context {
        let is_dynamic = outer.depth > 0 && text.windows(7).any(|part| is(part, "execute"));
        let (mut words, mut context) = (Words::new(text), outer);
        while !words.is_at_end() {
            words.begin();
            let first = words.clone().next().unwrap_or_default();
            // Drivers generate these names without end.
            if outer.depth == 0 && is_any(first, "savepoint release rollback deallocate") {
                words.by_ref().for_each(drop);
            }
            context.strings_are_code = is_dynamic || is(first, "do");
            let mut previous = &b""[..];
            while let Some(word) = words.next() {
                self.read(word, previous, &words, &mut context);
                previous = word;
            }
            if words.has_ended() {
                context = Context { depth: outer.depth, ..Context::default() };
            }
        }
        context
    }

    fn read(&mut self, word: &[u8], previous: &[u8], rest: &Words<'_>, context: &mut Context) {
        match (word, previous) {
            ([b'0'..=b'9' | b',' | b')' | b'.', ..] | b"$", _) => {}
            (b"(", _) => self.insert(Key::new(previous, Usage::Call)),
            // `U&"..."` spells a name with escapes.
            (b"&", b"u" | b"U") => self.is_unknown = true,
            ([b'\'' | b'$', ..] | [_, b'\'', ..], _) if word[0] != b'"' => {
                if word.len() < 40 && names_clock(word) {
                    self.effects |= Effects::PRIMARY;
                }
                if context.strings_are_code && context.depth < MAX_DEPTH {
                    let inner = Context { depth: context.depth + 1, ..*context };
                    let end = self.scan(&literal(word), inner);
                    (context.writes, context.expects_set) = (end.writes, end.expects_set);
                }
            }
            _ => {
                self.insert(Key::new(word, Usage::Any));
                if let ([second], [first]) = (word, previous) {
                    // An operator is known by its first two characters.
                    self.insert(Key::new(&[*first, *second], Usage::Any));
                }
                if context.writes {
                    self.insert(Key::new(word, Usage::Write));
                }
                self.read_keyword(word, previous, rest.clone(), context);
            }
        }
    }

    fn read_keyword(
        &mut self,
        word: &[u8],
        previous: &[u8],
        mut rest: Words<'_>,
        at: &mut Context,
    ) {
        let (name, mut buffer) = (unquoted(word), [0; 32]);
        let lower = &mut buffer[..name.len().min(32)];
        lower.copy_from_slice(&name[..lower.len()]);
        lower.make_ascii_lowercase();
        if is_local(lower) {
            self.effects |= Effects::PRIMARY;
        }
        let is_code = at.depth > 0;
        // Many commands are also usual names of columns.
        let is_first =
            || previous.is_empty() || is_code && is_any(previous, "begin then else loop");
        match &*lower {
            b"lo_creat" | b"lo_create" | b"lo_from_bytea" | b"lo_put" | b"lo_truncate"
            | b"lo_truncate64" | b"lo_unlink" | b"lowrite" => self.effects |= Effects::CATALOG,
            b"ts_stat" | b"ts_rewrite" => self.effects |= Effects::OPAQUE,
            name if name.ends_with(b"_to_xml") || name.ends_with(b"_and_xmlschema") => {
                self.effects |= Effects::OPAQUE;
            }
            b"current_setting" => {
                let name = rest.nth(1).map(literal);
                name.iter().filter(|it| it.contains(&b'.')).for_each(|it| self.add_setting(it));
            }
            b"set_config" if is_code => {
                let is_local = set_config(rest.clone()) == Some(Trace::SetLocal);
                let name = rest.nth(1).map(literal).filter(|_| rest.follows(","));
                self.change_setting(&name.unwrap_or_default(), is_local);
            }
            b"pg_temp" if is_code => self.effects |= Effects::SESSION,
            b"pg_settings" if is_code && at.writes => self.effects |= Effects::OPAQUE,
            name if is_code && lock(name).is_some() => self.effects |= Effects::SESSION,
            _ if name.len() != word.len() => {}
            b"insert" | b"delete" | b"merge" | b"copy" | b"truncate" => at.writes = true,
            b"update" => (at.writes, at.expects_set) = (true, true),
            b"then" | b"else" | b"loop" => at.expects_set = false,
            b"create" | b"alter" | b"drop" | b"grant" | b"revoke" | b"comment" | b"refresh"
                if is_first() || is(word, "create") =>
            {
                (at.writes, at.expects_set) = (true, true);
                if !rest.take(3).any(|word| is_any(word, "temp temporary")) {
                    self.effects |= Effects::CATALOG;
                } else if is_code {
                    self.effects |= Effects::SESSION;
                }
            }
            b"execute" if is_code => self.effects |= Effects::OPAQUE,
            b"execute" => self.effects |= Effects::CATALOG,
            _ if !is_code => {}
            b"do" | b"listen" | b"prepare" | b"load" | b"discard" if is_first() => {
                at.strings_are_code = true;
                self.effects |= Effects::OPAQUE;
            }
            b"hold" if is(previous, "with") => self.effects |= Effects::SESSION,
            b"temp" | b"temporary" if is(previous, "into") => self.effects |= Effects::SESSION,
            b"commit" | b"rollback" if is_first() => self.effects |= Effects::COMMIT,
            b"set" | b"reset" if is_first() && !at.expects_set => {
                let (name, is_local) = rest.setting();
                // In dynamic SQL, a placeholder or another string may complete a custom name.
                let is_cut = at.depth > 1 && name.contains(&b'.') && rest.is_at_end();
                if !is_any(&name, "constraints transaction") {
                    self.change_setting(
                        if is_cut || rest.follows("%") { b"" } else { &name },
                        is_local,
                    );
                }
            }
            _ => {}
        }
    }

    fn change_setting(&mut self, name: &[u8], is_local: bool) {
        self.effects |= Effects::SETTING;
        if !is_local {
            self.effects |= Effects::SESSION;
        }
        if !is_plain_setting(name) || self.settings.len() >= MAX_SETTINGS {
            self.effects |= Effects::UNNAMED;
        }
        self.add_setting(name);
    }

    fn add_setting(&mut self, name: &[u8]) {
        if is_plain_setting(name) && self.settings.len() < MAX_SETTINGS {
            self.settings.insert(name.to_ascii_lowercase());
        }
    }
}

/// Whether the bytes have a word that PostgreSQL's date and time types read from the clock.
pub fn names_clock(value: &[u8]) -> bool {
    let mut words = value.split(|byte| !byte.is_ascii_alphabetic());
    words.any(|word| word.len() > 2 && is_any(word, "now today tomorrow yesterday"))
}

/// Whether a word refers to the state of one server. That includes its clock: a replica's may be
/// behind a timestamp that the primary has just stored.
fn is_local(word: &[u8]) -> bool {
    match word {
        b"pg_catalog" | b"pg_typeof" => false,
        b"now"
        | b"current_timestamp"
        | b"current_date"
        | b"current_time"
        | b"localtime"
        | b"localtimestamp"
        | b"statement_timestamp"
        | b"transaction_timestamp"
        | b"current_setting"
        | b"information_schema"
        | b"cmin"
        | b"cmax" => true,
        _ => word.starts_with(b"pg_") || word.starts_with(b"txid_"),
    }
}
