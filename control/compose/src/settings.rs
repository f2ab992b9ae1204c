//! The part of `rung.toml` that says what Compose cannot.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::Role;
use serde::Deserialize;
use toml::{Table, Value};

use crate::error::{Error, invalid};

/// The sections that the Compose files replace.
const CONFLICTS: &str = "build cron env files image project release services static volume worker";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    pub files: Vec<String>,
    pub profiles: Vec<String>,
    /// The stock stores that run as containers.
    pub containers: BTreeSet<String>,
    pub accept: BTreeSet<String>,
    /// By `SERVICE:PORT`.
    pub domains: BTreeMap<String, String>,
    pub paths: BTreeMap<String, PathForm>,
    /// `[web] service` and `port`.
    #[serde(skip)]
    pub web: Option<(String, u16)>,
    /// The services that sections such as `[db]` name.
    #[serde(skip)]
    pub stores: BTreeMap<String, Role>,
}

/// What the source of a bind mount is.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PathForm {
    /// Each deploy uploads it, and changes on the node are lost.
    Copy,
    /// It is stored on the node, and starts empty.
    Volume,
    /// The same, starting with the local files.
    Seed,
}

impl Settings {
    /// Removes its keys from a manifest. `None` if there is no `[compose]`.
    ///
    /// # Errors
    /// When a key is invalid, or conflicts with the Compose files.
    pub fn take(manifest: &mut Table) -> Result<Option<Self>, Error> {
        let Some(section) = manifest.remove("compose") else { return Ok(None) };
        let mut settings: Self =
            section.try_into().map_err(|it| invalid("[compose]", it.to_string().trim()))?;
        if let Some(name) = CONFLICTS.split(' ').find(|it| manifest.contains_key(*it)) {
            return Err(invalid(
                &format!("[{name}]"),
                "remove it; the Compose files define the app",
            ));
        }
        let port =
            manifest.get("web").and_then(|it| u16::try_from(it.get("port")?.as_integer()?).ok());
        for role in [Role::Web, Role::Db, Role::Redis, Role::Queue, Role::Cache] {
            let Some(Value::Table(section)) = manifest.get_mut(role.name()) else { continue };
            match (section.remove("service"), role, port) {
                _ if section.contains_key("command") => {
                    return Err(invalid("[web]", "remove `command`"));
                }
                (_, Role::Web, None) => return Err(invalid("[web]", "`port` is missing")),
                (Some(Value::String(name)), Role::Web, Some(port)) => {
                    settings.web = Some((name, port))
                }
                (Some(Value::String(name)), ..) => drop(settings.stores.insert(name, role)),
                _ => {
                    return Err(invalid(
                        &format!("[{role}]"),
                        "`service` must name a Compose service",
                    ));
                }
            }
        }
        Ok(Some(settings))
    }
}
