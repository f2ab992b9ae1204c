//! The effects behind the names of one database, at one version of its schema.

mod cache;

use std::collections::BTreeSet;

use foldhash::HashMap;

pub use cache::{CatalogCache, DEFAULTS, Primary};

use super::classifier::{Effects, Key, Usage, Uses};

pub type Name = Vec<u8>;

#[derive(Debug, Default)]
pub struct Catalog {
    /// `None` if the database does not track its version yet.
    pub version: Option<i64>,
    effects: HashMap<Key, Effects>,
    /// The effects that every statement may have, and those that any one may have.
    of_all: Effects,
    of_any: Effects,
    /// The settings that definitions change, and the custom ones that they read.
    pub(crate) settings: BTreeSet<Name>,

    /// The settings that have a default for the database or its role. From here on, only on Citus.
    pub(crate) defaults: Vec<Name>,
    /// The app may write the table that forces a two-phase commit.
    pub(crate) has_two_phase: bool,
    /// Row-level security applies to the app, which owns its tables.
    pub(crate) has_policies: bool,
    /// The table and schema of each table, constraint and unique index; empty if ambiguous.
    pub(crate) owners: HashMap<Name, [Name; 2]>,
    /// The same names by their hash, with which Citus abbreviates long ones.
    pub(crate) hashes: HashMap<Name, Name>,
}

impl Catalog {
    /// Reads the rows of `catalog.sql`, in time linear in their size.
    fn new(version: Option<i64>, rows: &[String]) -> Option<Self> {
        let mut catalog = Self { version, ..Self::default() };
        let every_statement = Key::new(b"\0", Usage::Any);
        let (mut users, mut found) = (HashMap::<Key, Vec<Key>>::default(), Vec::new());
        for row in rows {
            let fields: Vec<String> = serde_json::from_str(row).ok()?;
            match Vec::from_iter(fields.iter().map(String::as_str))[..] {
                [usage, name, effects, source] => {
                    let key = match usage {
                        "call" => Key::new(name.as_bytes(), Usage::Call),
                        "write" => Key::new(name.as_bytes(), Usage::Write),
                        "any" => Key::new(name.as_bytes(), Usage::Any),
                        _ => every_statement,
                    };
                    let uses = Uses::of_code(source.as_bytes());
                    found.push((key, uses.effects | Effects(effects.parse().ok()?)));
                    found.extend(uses.is_unknown.then_some((key, Effects::OPAQUE)));
                    uses.keys.iter().for_each(|used| users.entry(*used).or_default().push(key));
                    catalog.settings.extend(uses.settings);
                }
                ["default", name] => catalog.defaults.push(name.into()),
                ["policies"] => catalog.has_policies = true,
                ["two-phase"] => catalog.has_two_phase = true,
                ["name", name, hash, table, schema] => {
                    catalog.owners.insert(name.into(), [table.into(), schema.into()]);
                    catalog.hashes.insert(hash.into(), name.into());
                }
                _ => return None,
            }
        }
        while let Some((key, added)) = found.pop() {
            let known = catalog.effects.get(&key).copied().unwrap_or_default();
            if known | added != known {
                catalog.effects.insert(key, known | added);
                catalog.of_any |= added;
                found.extend(users.get(&key).into_iter().flatten().map(|user| (*user, added)));
            }
        }
        catalog.of_all = catalog.effects.remove(&every_statement).unwrap_or_default();
        Some(catalog)
    }

    /// Everything that running these texts may do.
    pub(crate) fn effects(&self, uses: &Uses) -> Effects {
        let base = if uses.is_unknown { self.of_any | Effects::PRIMARY } else { self.of_all };
        let named = uses.keys.iter().filter_map(|key| self.effects.get(key));
        named.fold(base | uses.effects, |all, one| all | *one)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effects_reach_every_name_that_leads_to_them() {
        let rows = [
            ["any", "outer_view", "0", "inner_view"],
            ["any", "inner_view", "0", "enter()"],
            ["any", "Enter", "1", "SET app.tenant = 1; TABLE outer_view"],
            ["write", "visits", "0", "enter()"],
            ["write", "users", "0", "insert visits"],
            ["call", "age", "1", ""],
            ["any", "<%", "1", ""],
        ];
        let rows = rows.map(|row| serde_json::to_string(&row).unwrap());
        let catalog = Catalog::new(None, &rows).unwrap();
        let (none, primary) = (Effects::default(), Effects::PRIMARY);
        let session = primary | Effects::SETTING | Effects::SESSION;
        for (text, expected) in [
            ("/* enter */ SELECT 'enter <%', t.age, comment, 1 < 2 % 3 FROM visits t", none),
            ("select age (xmin) from t", primary),
            ("select a <% b", primary),
            ("select --\r pg_backend_pid()", primary),
            ("select at < ' Now() '", primary),
            ("table \"Outer_View\"", session),
            ("delete from users", session),
            ("select U&\"\\0045nter\"()", session),
        ] {
            assert_eq!(catalog.effects(&Uses::of(text.as_bytes())), expected, "{text}");
        }
        assert_eq!(catalog.settings, [b"app.tenant".to_vec()].into());
    }
}
