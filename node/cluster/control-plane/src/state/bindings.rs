//! Bindings: the credentials with which an app logs in to the roles that it uses.
//!
//! A password is derived from the cluster key and a credential name, so it is never stored in the
//! control state. The state holds its SCRAM verifier, which lets every node authenticate clients
//! without a voter. [`crate::state::rules`] specifies which roles have credentials.

use std::collections::BTreeMap;
use std::fmt;

use rung_proto::Role;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserializer, Serializer};

/// One string for each role: passwords or their verifiers.
pub type ByRole = BTreeMap<Role, String>;

/// Encodes a [`ByRole`] as one field per role, such as `cache_verifier`, for use with
/// `#[serde(flatten)]`. Earlier releases read and write these fields.
#[derive(Clone, Copy)]
struct Fields {
    suffix: &'static str,
}

impl Fields {
    fn prefix(role: Role) -> &'static str {
        if role == Role::Db { "database" } else { role.name() }
    }

    fn write<S: Serializer>(self, map: &ByRole, serializer: S) -> Result<S::Ok, S::Error> {
        let name = |role: &Role| [Self::prefix(*role), self.suffix].concat();
        serializer.collect_map(map.iter().map(|(role, value)| (name(role), value)))
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = ByRole;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fields named ROLE{}", self.suffix)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<ByRole, A::Error> {
        let mut map = ByRole::new();
        while let Some(name) = fields.next_key::<String>()? {
            let prefix = name.strip_suffix(self.suffix);
            match Role::ALL.into_iter().find(|role| prefix == Some(Self::prefix(*role))) {
                Some(role) => {
                    map.extend(fields.next_value::<Option<String>>()?.map(|value| (role, value)));
                }
                None => drop(fields.next_value::<IgnoredAny>()?),
            }
        }
        Ok(map)
    }
}

macro_rules! field_codec {
    ($module:ident, $suffix:literal) => {
        #[doc = concat!("For `#[serde(flatten, with)]`: fields named `ROLE", $suffix, "`.")]
        pub mod $module {
            use super::{ByRole, Deserializer, Fields, Serializer};

            const FIELDS: Fields = Fields { suffix: $suffix };

            /// # Errors
            /// When the serializer fails.
            pub fn serialize<S: Serializer>(map: &ByRole, to: S) -> Result<S::Ok, S::Error> {
                FIELDS.write(map, to)
            }

            /// # Errors
            /// When the field of a known role is neither a string nor null.
            pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<ByRole, D::Error> {
                from.deserialize_map(FIELDS)
            }
        }
    };
}

field_codec!(password_fields, "_password");
field_codec!(verifier_fields, "_verifier");

#[cfg(test)]
mod tests {
    use rung_proto::encoding::{decode, encode};
    use serde_json::{Value, json};

    use super::*;
    use crate::queries::bindings::{credential_name, requested_by};
    use crate::state::AppRecord;
    use crate::state::command::Command;

    #[test]
    fn credential_names_are_those_of_earlier_releases() {
        let names = [Role::Db, Role::Queue, Role::Cache].map(|role| credential_name(role, "shop"));
        assert_eq!(names, ["shop", "queue/shop", "cache/shop"]);
    }

    #[test]
    fn a_release_requests_the_roles_of_its_sections() {
        let requested = |sections: &str| {
            let text = format!("name = 'a'\ndomain = 'a.test'\n[web]\ncommand = 'x'\n{sections}");
            requested_by(&rung_bundle::parse_manifest(&text).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(requested("[cdn]"), []);
        assert_eq!(requested("[db]\n[cache]"), [Role::Db, Role::Cache]);
        assert_eq!(requested("[worker.mail]\ncommand = 'x'"), [Role::Queue]);
    }

    #[test]
    fn an_app_record_keeps_the_encoding_of_earlier_releases() {
        let mut old = json!({
            "name": "shop", "releases": {}, "current": 3, "targets": {}, "web": 1,
            "env_version": 0, "env_names": {}, "cache_verifier": "v", "removing": false,
            "last_release": 3,
        });
        let app: AppRecord = decode(&encode(&old)).unwrap();
        assert_eq!(app.verifiers, ByRole::from([(Role::Cache, "v".to_owned())]));
        assert_eq!(decode::<Value>(&encode(&app)).unwrap(), old);

        old["later_verifier"] = json!([1]);
        assert_eq!(decode::<AppRecord>(&encode(&old)).unwrap(), app);
    }

    #[test]
    fn setting_the_cache_verifier_keeps_the_encoding_of_earlier_releases() {
        let old = json!({ "set_cache": { "app": "shop", "verifier": "v" } });
        let (app, verifier) = ("shop".to_owned(), "v".to_owned());
        let command = Command::SetVerifier { app, role: Role::Cache, verifier };
        assert_eq!(decode::<Command>(&encode(&old)).unwrap(), command);
        assert_eq!(decode::<Value>(&encode(&command)).unwrap(), old);
    }
}
