//! Decides what a statement may do, for pooling, failover, replica reads, caching and sharding.
//!
//! [`traces`] are the changes to a session that the text spells out. [`Uses`] are the names behind
//! which code may hide, and the [catalog](super::catalog) knows their [`Effects`]. A word counts
//! wherever it stands and in every schema, so a mistake favors the safe treatment.

mod traces;
mod uses;

use std::ops::{BitOr, BitOrAssign};

pub use traces::{REPORTED, Tie, Trace, is_plain_setting, traces};
pub use uses::{Key, Usage, Uses, names_clock};

pub use rung_postgres::words::{Words, is, is_any, unquoted};

/// A set of possible effects. `catalog.sql` uses the same numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Effects(pub u8);

impl Effects {
    /// A replica may return another result.
    pub const PRIMARY: Self = Self(1);
    /// A setting may change, at least until the transaction ends.
    pub const SETTING: Self = Self(2);
    /// State may outlast the transaction, so it must be read from the server.
    pub const SESSION: Self = Self(4);
    /// System catalogs may be written. They also store large objects.
    pub const CATALOG: Self = Self(8);
    /// The transaction may end inside a procedure.
    pub const COMMIT: Self = Self(16);
    /// A setting's name is computed. No query can list custom settings.
    pub const UNNAMED: Self = Self(32);
    /// The first four: the effects of code that cannot be read.
    pub const OPAQUE: Self = Self(15);

    pub fn has_any(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl BitOr for Effects {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for Effects {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

/// What a text means for routing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// One query that neither writes nor locks rows.
    Query,
    /// `BEGIN`, without a level that takes one snapshot for all statements.
    Begin,
    /// One statement that changes no result of a later query.
    Neutral,
    /// A query and further statements.
    Batch,
    Other,
}

impl Form {
    pub fn of(text: &[u8]) -> Self {
        let mut words = Words::new(text);
        let (form, excluded) = match words.next().unwrap_or_default() {
            first if is_any(first, "select with values table (") => {
                (Self::Query, "into update delete share")
            }
            first if is_any(first, "begin start") => (Self::Begin, "repeatable serializable"),
            first if is_any(first, "savepoint release deallocate") => (Self::Neutral, ""),
            _ => return Self::Other,
        };
        if words.any(|word| is_any(word, excluded)) {
            return Self::Other;
        }
        words.begin();
        match form {
            _ if words.is_at_end() => form,
            Self::Query => Self::Batch,
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_single_statements_have_a_routable_form() {
        for (text, form) in [
            ("/* into */ SELECT 'into', \"update\" FROM t; -- end", Form::Query),
            ("(select 1) union table t", Form::Query),
            ("select * from t for key share", Form::Other),
            ("with a as (delete from t) select 1", Form::Other),
            ("select 1; select 2", Form::Batch),
            ("BEGIN READ ONLY", Form::Begin),
            ("BEGIN ISOLATION LEVEL REPEATABLE READ", Form::Other),
            ("BEGIN; SET LOCAL a.b = 1", Form::Other),
            ("SAVEPOINT s; DELETE FROM t", Form::Other),
        ] {
            assert_eq!(Form::of(text.as_bytes()), form, "{text}");
        }
    }

    #[test]
    fn code_is_inspected_unless_it_is_harmless_and_pins_only_for_computed_names() {
        for (code, is_inspected, pins) in [
            ("BEGIN NEW.updated_at := now(); RETURN NEW; END", false, false),
            (
                "BEGIN UPDATE t -- one row\n SET n = 1; SET CONSTRAINTS ALL DEFERRED; END",
                false,
                false,
            ),
            ("BEGIN RAISE 'set a name'; SET LOCAL a.b = 1; END", false, false),
            ("SELECT set_config('a.b', txid_current()::text, true)", false, false),
            ("FOR r IN TABLE t FOR UPDATE LOOP SET a.b = 1; END LOOP", true, false),
            ("EXECUTE format($$ SET search_path = %I $$, tenant)", true, false),
            ("EXECUTE 'UPDATE ' || name || ' SET ' || changes", true, false),
            ("EXECUTE 'SELECT set_config(''a.b'', $1, false)'", true, false),
            ("EXECUTE 'SE' || 'T ROLE a'", true, false),
            ("SELECT query_to_xml($1, true, true, '')", true, false),
            ("EXECUTE 'SET app.' || name", true, true),
            ("EXECUTE format('SET app.a_%s = 1', name)", true, true),
            ("SELECT set_config($1, $2, false)", true, true),
        ] {
            let effects = Uses::of_code(code.as_bytes()).effects;
            let has = |effect| effects.has_any(Effects::SESSION) && effects.has_any(effect);
            assert_eq!(
                (has(Effects::SESSION), has(Effects::UNNAMED)),
                (is_inspected, pins),
                "{code}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_code_is_read_to_its_end(text in "(execute |set |set_config|do |[aE'\"$;.,(\\\\ ]){0,20}") {
            prop_assert!(Uses::of_code(text.as_bytes()).settings.iter().all(|it| is_plain_setting(it)));
        }
    }
}
