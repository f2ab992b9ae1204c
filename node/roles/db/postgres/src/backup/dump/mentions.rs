//! Finds the roles in the SQL of `pg_restore`. A dump does not define roles, it only names them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::SUPERUSER;
use crate::server::words::Words;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Usage {
    OwnsTable,
    OwnsOther,
    /// In a policy or a privilege.
    Access,
    /// It grants the privileges that follow.
    Grantor,
    /// Ends those privileges. The role is empty.
    NoGrantor,
}

#[derive(Debug)]
pub struct Mention {
    pub role: String,
    pub usage: Usage,
    pub name: Range<usize>,
    pub statement: Range<usize>,
}

/// The roles that a script names, in order. `pg_dump` writes keywords in upper case and quotes
/// every name that has such letters, so the two cannot be confused.
pub fn mentions(script: &[u8]) -> Vec<Mention> {
    let (mut reader, mut found) = (Words::new(script), Vec::new());
    while !reader.is_at_end() {
        let start = reader.begin();
        let spans = top_level(&mut reader);
        let statement = start..reader.at;
        let words = Vec::from_iter(spans.iter().map(|span| &script[span.clone()]));
        let (usage, from) = match words[..] {
            [b"ALTER", b"TABLE", .., b"OWNER", b"TO", _] => (Usage::OwnsTable, words.len() - 1),
            [b"ALTER", .., b"OWNER", b"TO", _] => (Usage::OwnsOther, words.len() - 1),
            [b"GRANT" | b"REVOKE", ..]
            | [b"CREATE", b"POLICY", ..]
            | [b"ALTER", b"DEFAULT", b"PRIVILEGES", ..] => (Usage::Access, 1),
            [b"SET", b"SESSION", b"AUTHORIZATION", _] => (Usage::Grantor, 3),
            [b"RESET", b"SESSION", b"AUTHORIZATION"] => {
                let (role, name) = Default::default();
                found.push(Mention { role, usage: Usage::NoGrantor, name, statement });
                continue;
            }
            _ => continue,
        };
        for at in from..words.len() {
            if matches!(words[at - 1], b"TO" | b"FROM" | b"ROLE" | b"AUTHORIZATION" | b",")
                && let Some(role) = identifier(words[at])
            {
                let (name, statement) = (spans[at].clone(), statement.clone());
                found.push(Mention { role, usage, name, statement });
            }
        }
    }
    found
}

/// The words of a statement that are outside parentheses.
fn top_level(reader: &mut Words<'_>) -> Vec<Range<usize>> {
    let (mut spans, mut depth) = (Vec::new(), 0_usize);
    while let Some(word) = reader.next() {
        match word {
            b"(" => depth += 1,
            b")" => depth = depth.saturating_sub(1),
            _ if depth == 0 => spans.push(reader.at - word.len()..reader.at),
            _ => {}
        }
    }
    spans
}

fn identifier(word: &[u8]) -> Option<String> {
    match word {
        [b'"', name @ .., b'"'] => Some(String::from_utf8_lossy(name).replace("\"\"", "\"")),
        [b'a'..=b'z' | b'_', ..] => Some(String::from_utf8_lossy(word).into_owned()),
        _ => None,
    }
}

/// The roles of a dump, without those that every server of Rung has.
#[derive(Debug, Default)]
pub struct Survey {
    /// The owner of most tables.
    pub main_owner: String,
    /// The main owner is included only if a privilege or a policy names it.
    pub roles: BTreeSet<String>,
    /// The roles with privileges, if policies may hide rows from them that the main owner sees.
    pub restricted: BTreeSet<String>,
}

/// Whether row-level security is not forced on a table, or a policy applies only to some roles.
fn policies_depend_on_role(schema: &[u8]) -> bool {
    let (mut reader, mut enabled) = (Words::new(schema), BTreeSet::new());
    let mut forced = BTreeSet::new();
    while !reader.is_at_end() {
        reader.begin();
        let words = Vec::from_iter(top_level(&mut reader).into_iter().map(|span| &schema[span]));
        match words[..] {
            [b"ALTER", b"TABLE", b"ONLY", ref table @ .., b"FORCE", b"ROW", _, _] => {
                forced.insert(table.concat());
            }
            [b"ALTER", b"TABLE", ref table @ .., b"ENABLE", b"ROW", _, _] => {
                enabled.insert(table.concat());
            }
            [b"CREATE", b"POLICY", ..] if words.contains(&&b"TO"[..]) => return true,
            _ => {}
        }
    }
    !enabled.is_subset(&forced)
}

impl Survey {
    pub fn of(schema: &[u8], database: &str) -> Self {
        let mut all = mentions(schema);
        all.retain(|it| !it.role.starts_with("pg_") && ![SUPERUSER, ""].contains(&&*it.role));
        let mut tables = BTreeMap::from([(database, 0)]);
        for owner in all.iter().filter(|it| it.usage == Usage::OwnsTable) {
            *tables.entry(&owner.role).or_default() += 1;
        }
        let main = tables.into_iter().max_by_key(|(role, count)| (*count, *role == database));
        let main_owner = main.map_or(database, |(role, _)| role).to_owned();
        all.retain(|it| it.usage == Usage::Access || it.role != main_owner);
        let grantees = all.iter().filter(|it| it.usage == Usage::Access).map(|it| it.role.clone());
        let mut restricted: BTreeSet<_> =
            grantees.filter(|it| *it != main_owner && it != "postgres").collect();
        if !policies_depend_on_role(schema) {
            restricted.clear();
        }
        Self { main_owner, restricted, roles: all.into_iter().map(|it| it.role).collect() }
    }
}

/// For the fuzzer: the names in any script can be replaced from left to right.
#[doc(hidden)]
pub fn fuzz_dump_roles(script: &[u8]) {
    let mut end = 0;
    for Mention { name, statement, .. } in mentions(script) {
        assert!(name.is_empty() || end <= name.start);
        end = end.max(name.end);
        assert!(script.get(name).is_some() && script.get(statement).is_some());
    }
    Survey::of(script, "shop");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::server::sql::quoted;

    const FRAGMENTS: &str =
        "(ALTER |TABLE |OWNER |TO |GRANT |CREATE POLICY |[a\"'$();,\\\\é\n]|--|/\\*|E'){0,24}";

    #[test]
    fn roles_are_restricted_only_if_the_owner_may_see_more() {
        let base = "ALTER TABLE s.t OWNER TO boss; GRANT ALL ON TABLE s.t TO boss, postgres;";
        let (grant, enable) =
            ("GRANT SELECT ON TABLE s.t TO shop;", "ALTER TABLE s.t ENABLE ROW LEVEL SECURITY;");
        let force = |table| format!("ALTER TABLE ONLY s.{table} FORCE ROW LEVEL SECURITY;");
        for (parts, expected) in [
            (&[grant, enable][..], &["shop"][..]),
            (&[grant, enable, &force("other")], &["shop"]),
            (&[grant, enable, &force("t"), "CREATE POLICY p ON s.t TO boss;"], &["shop"]),
            (&[grant, enable, &force("t"), "CREATE POLICY p ON s.t USING (true);"], &[]),
            (&[grant], &[]),
            (&[enable], &[]),
        ] {
            let survey = Survey::of((base.to_owned() + &parts.concat()).as_bytes(), "shop");
            assert_eq!(Vec::from_iter(survey.restricted), expected, "{parts:?}");
        }
    }

    proptest! {
        #[test]
        fn only_roles_are_found(role in FRAGMENTS, other in FRAGMENTS) {
            let (name, object, text) = (quoted(&role, '"'), quoted(&other, '"'), quoted(&other, '\''));
            let script = format!(
                "COMMENT ON TABLE {object} IS {text}; ALTER FUNCTION {object}(a, b) OWNER TO {name};
                 GRANT SELECT(a, b),INSERT ON TABLE {object} TO {name} WITH GRANT OPTION;
                 ALTER DEFAULT PRIVILEGES FOR ROLE {name} IN SCHEMA s REVOKE ALL ON TYPES FROM PUBLIC;
                 CREATE POLICY p ON {object} TO {name}, web USING ((SELECT {text}, a FROM t));"
            );
            let found = Vec::from_iter(mentions(script.as_bytes()).into_iter().map(|it| it.role));
            prop_assert_eq!(found, [&*role, &role, &role, &role, "web"]);
            fuzz_dump_roles(script.as_bytes());
            fuzz_dump_roles(other.as_bytes());
        }
    }
}
