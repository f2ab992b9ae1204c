//! Stores beyond an app's own: `of` attaches another app's, `callers` allows that, and `[db.NAME]`
//! declares a further database.

use std::collections::{BTreeMap, BTreeSet};

use rung_api::{DatabaseRole, Engine};
use rung_proto::Role;
use serde::de::{DeserializeOwned, IntoDeserializer};
use serde::{Deserialize, Serialize};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{DEFAULT_REPLICAS, MAX_REPLICAS, Manifest, ManifestError, Reader, check_name};

const ROLES: [Role; 4] = [Role::Db, Role::Redis, Role::Queue, Role::Files];
const DB_KEYS: &str =
    "callers consistency cpu engine locale login memory of pool pool_size reads replicas";
const MAX_FURTHER_DATABASES: usize = 16;
const MAX_CALLERS: usize = 256;

/// The maps are by section: `db`, `db.NAME`, `redis`, `queue` or `files`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedStores {
    pub links: BTreeMap<String, StoreLink>,
    /// The apps that may attach a store. A final `*` matches any rest of a name.
    pub callers: BTreeMap<String, BTreeSet<String>>,
}

/// A section with `of`, or a further database.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreLink {
    /// The other app, or the name of a database.
    pub of: Option<String>,
    /// With `of`, on PostgreSQL. The deploy stores the default, which is the app's name.
    pub login: Option<String>,
    /// Without `of`.
    pub engine: Option<Engine>,
    pub replicas: Option<u32>,
}

/// A [`StoreLink`] with what follows from its app and section.
#[derive(Clone, Debug)]
pub struct LinkedStore<'a> {
    pub section: &'a str,
    pub role: Role,
    /// The name from which the store's name and its user follow.
    pub owner: String,
    pub link: &'a StoreLink,
}

impl LinkedStore<'_> {
    /// Whether it belongs to another app.
    pub fn is_attached(&self) -> bool {
        self.link.of.is_some()
    }

    pub fn replicas(&self) -> u32 {
        self.link.replicas.unwrap_or(DEFAULT_REPLICAS)
    }

    /// What precedes the names of its variables, such as `STATS_` in `STATS_DATABASE_URL`.
    pub fn prefix(&self) -> String {
        let name = self.section.split_once('.');
        name.map(|(_, name)| format!("{}_", name.to_ascii_uppercase())).unwrap_or_default()
    }
}

impl SharedStores {
    /// The cluster format that knows them.
    pub const FORMAT: u32 = 22;

    pub fn is_empty(&self) -> bool {
        self.links.is_empty() && self.callers.is_empty()
    }
}

impl Manifest {
    pub fn linked_stores(&self) -> impl Iterator<Item = LinkedStore<'_>> {
        self.stores.links.iter().map(|(section, link)| {
            let role = ROLES.into_iter().find(|it| it.name() == section).unwrap_or(Role::Db);
            let own = || format!("{}_{}", self.name, section.trim_start_matches("db."));
            LinkedStore { section, role, owner: link.of.clone().unwrap_or_else(own), link }
        })
    }

    /// Whether another app's store takes the place of its own.
    pub fn attaches(&self, role: Role) -> bool {
        self.stores.links.contains_key(role.name())
    }

    /// Whether the app `caller` may attach one of this app's stores.
    pub fn allows(&self, caller: &str, store: &LinkedStore<'_>) -> bool {
        let section = match store.owner.split_once('_') {
            Some((_, name)) => format!("db.{name}"),
            None => store.role.name().to_owned(),
        };
        let matches =
            |it: &String| it.strip_suffix('*').map_or(it == caller, |it| caller.starts_with(it));
        self.stores.callers.get(&section).is_some_and(|callers| callers.iter().any(matches))
    }

    pub(super) fn check_stores(&self) -> Result<(), ManifestError> {
        let check = |store: LinkedStore<'_>| {
            let (owner, is_autoscaled) = (
                &store.owner,
                self.workers.values().any(|it| it.instances.is_range() && it.backlog.is_none()),
            );
            let checked = match store.role {
                Role::Db => check_database_name(owner),
                _ => check_name(owner),
            };
            let checked = checked.and_then(|()| match &store.link.login {
                _ if store.is_attached() && rung_api::app_of_database(owner) == self.name => {
                    Err("`of` names the app itself; remove it".to_owned())
                }
                _ if store.role == Role::Queue && is_autoscaled => {
                    Err("workers cannot autoscale on another app's queues; use a fixed number"
                        .into())
                }
                Some(login) => {
                    DatabaseRole::check_login_name(login, owner).map_err(|it| it.to_string())
                }
                None => Ok(()),
            });
            checked.map_err(|why| format!("[{}]: {why}", store.section))
        };
        self.linked_stores()
            .try_for_each(check)
            .map_err(|message| ManifestError { line: None, message })
    }
}

/// Like [`check_name`], but it also accepts `APP_NAME`, the name of a further database.
///
/// # Errors
/// Describes a valid name.
pub fn check_database_name(name: &str) -> Result<(), String> {
    let Some((app, further)) = name.split_once('_') else { return check_name(name) };
    let is_allowed = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'_';
    let starts_with_letter = further.starts_with(|it: char| it.is_ascii_lowercase());
    if name.len() <= 63 && starts_with_letter && further.bytes().all(is_allowed) {
        return check_name(app);
    }
    Err("a further database has a name of a-z, 0-9 and '_' that starts with a letter, and has at \
         most 62 characters together with the app's name"
        .to_owned())
}

/// Removes these keys and sections from a parsed manifest.
pub(super) fn take(
    reader: Reader<'_>,
    root: &mut DeTable<'_>,
) -> Result<SharedStores, ManifestError> {
    let mut stores = SharedStores::default();
    for role in ROLES {
        let Some(section) = root.get_mut(role.name()) else { continue };
        // The span of a table without a header of its own is that of its key.
        let has_header = reader.0.get(section.span()).is_some_and(|it| it.starts_with('['));
        let DeValue::Table(table) = section.get_mut() else { continue };
        let is_further =
            |name: &String| role == Role::Db && !DB_KEYS.split(' ').any(|it| it == name);
        let tables = table.iter().filter(|(_, value)| value.get_ref().is_table());
        let names = Vec::from_iter(tables.map(|it| it.0.get_ref().to_string()).filter(is_further));
        for (number, name) in names.iter().enumerate() {
            let Some(mut further) = table.remove(name.as_str()) else { continue };
            reader.read(&further, |_| match number {
                ..MAX_FURTHER_DATABASES => check_database_name(&format!("a_{name}")),
                _ => Err(format!(
                    "an app can have at most {MAX_FURTHER_DATABASES} further databases"
                )),
            })?;
            stores.take_callers(reader, &format!("db.{name}"), &mut further)?;
            stores.links.insert(format!("db.{name}"), link(reader, role, further)?);
        }
        let has_only_further = table.is_empty() && !names.is_empty() && !has_header;
        let is_attached = table.contains_key("of");
        stores.take_callers(reader, role.name(), section)?;
        let removed = (is_attached || has_only_further).then(|| root.remove(role.name())).flatten();
        if let Some(section) = removed.filter(|_| is_attached) {
            stores.links.insert(role.name().to_owned(), link(reader, role, section)?);
        }
    }
    Ok(stores)
}

impl SharedStores {
    fn take_callers(
        &mut self,
        reader: Reader<'_>,
        name: &str,
        section: &mut Spanned<DeValue<'_>>,
    ) -> Result<(), ManifestError> {
        let DeValue::Table(table) = section.get_mut() else { return Ok(()) };
        let Some(value) = table.remove("callers") else { return Ok(()) };
        let callers = reader.read(&parse(reader, value)?, |apps: &BTreeSet<String>| {
            if table.contains_key("of") || table.contains_key("endpoint") {
                return Err(
                    "`callers` applies only to a store of this app in the cluster".to_owned()
                );
            } else if apps.len() > MAX_CALLERS {
                return Err(format!("a store can list at most {MAX_CALLERS} callers"));
            }
            apps.iter().try_for_each(|app| check_name(app.strip_suffix("-*").unwrap_or(app)))?;
            Ok(apps.clone())
        })?;
        self.callers.insert(name.to_owned(), callers);
        Ok(())
    }
}

fn link(
    reader: Reader<'_>,
    role: Role,
    section: Spanned<DeValue<'_>>,
) -> Result<StoreLink, ManifestError> {
    reader.read(&parse(reader, section)?, |link: &StoreLink| match link {
        StoreLink { of: Some(_), engine, replicas, .. }
            if engine.is_some() || replicas.is_some() =>
        {
            Err("with `of`, the other app decides the store's settings; remove them".to_owned())
        }
        StoreLink { login: Some(_), of, .. } if of.is_none() || role != Role::Db => {
            Err("here `login` applies only to a database with `of`".to_owned())
        }
        _ if link.replicas > Some(MAX_REPLICAS) => {
            Err(format!("a database can have at most {MAX_REPLICAS} replicas"))
        }
        _ => Ok(link.clone()),
    })
}

fn parse<T: DeserializeOwned>(
    reader: Reader<'_>,
    value: Spanned<DeValue<'_>>,
) -> Result<Spanned<T>, ManifestError> {
    let span = value.span();
    let parsed = T::deserialize(value.into_deserializer());
    parsed.map(|it| Spanned::new(span, it)).map_err(|error| reader.error(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(sections: &str) -> Result<Manifest, ManifestError> {
        crate::parse_manifest(&format!("name='api'\nworker.w.command='x'\n{sections}"))
    }

    #[test]
    fn a_section_with_of_creates_no_store_and_a_further_database_no_main_one() {
        let manifest = parse("[db]\nof='desk'\n[db.stats]\n[queue]\nof='desk'").unwrap();
        let stores = manifest.linked_stores().map(|it| (it.role, it.prefix(), it.owner));
        let expected =
            [(Role::Db, "", "desk"), (Role::Db, "STATS_", "api_stats"), (Role::Queue, "", "desk")];
        assert!(stores.eq(expected.map(|(role, prefix, owner)| (
            role,
            prefix.into(),
            owner.into()
        ))));
        assert!(!manifest.uses(Role::Db) && !manifest.uses(Role::Queue) && manifest.format() == 22);
        for (sections, has_main) in [
            ("[db.stats]", false),
            ("db.stats.replicas=1", false),
            ("[db]\n[db.stats]", true),
            ("[db.stats]\n[db]", true),
            ("[db]\ncallers=['a']", true),
            ("db={}", true),
        ] {
            assert_eq!(parse(sections).unwrap().db.is_some(), has_main, "{sections}");
        }
    }

    #[test]
    fn callers_apply_to_one_store() {
        let owner =
            parse("[db]\ncallers=['a', 'pr-*']\n[db.stats]\ncallers=['b']\n[redis]").unwrap();
        for (caller, section, is_allowed) in [
            ("a", "db.of='api'", true),
            ("pr-7", "db.other.of='api'", true),
            ("ab", "db.of='api'", false),
            ("a", "redis.of='api'", false),
            ("a", "db.of='api_stats'", false),
            ("b", "db.of='api_stats'", true),
        ] {
            let text = format!("name='{caller}'\nworker.w.command='x'\n{section}");
            let manifest = crate::parse_manifest(&text).unwrap();
            let store = manifest.linked_stores().next().unwrap();
            assert_eq!(owner.allows(caller, &store), is_allowed, "{caller} {section}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (sections, expected) in [
            ("[redis]\nof='desk'\nmemory='1GB'", "line 5: unknown field `memory`"),
            ("[db]\nof='desk'\nengine='postgres'", "line 3: with `of`"),
            ("[db]\nof='desk'\ncallers=['a']", "line 5: `callers` applies"),
            ("[db]\ncallers=['*']", "line 4: a name must"),
            ("[redis]\nof='desk'\nlogin='a'", "`login` applies"),
            ("[db]\nof='api'", "the app itself"),
            ("[redis]\nof='queue/desk'", "[redis]: a name must"),
            ("[db.Stats]", "line 3: a further database"),
            ("[db.engine]", "line 3: invalid type"),
            ("worker.w.instances='0..3'\n[queue]\nof='desk'", "cannot autoscale"),
        ] {
            let error = parse(sections).unwrap_err().to_string();
            assert!(error.contains(expected), "{sections}: {error}");
        }
    }
}
