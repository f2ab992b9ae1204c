//! Finds the variables that lead an app to a database, Redis or a broker that is not its own store.

use std::collections::BTreeSet;

use rung_bundle::Manifest;
use rung_bundle::manifest::UrlPart;
use rung_bundle::manifest::project::Execution;

use super::{Binding, STORES};
use crate::state::command::Environment;
use crate::state::{ReleaseRecord, State};

const SCHEMES: &str = "postgres postgresql postgis pgsql cockroachdb mysql mysql2 trilogy mariadb \
    mssql sqlserver oracle mongodb libsql prisma ecto clickhouse cassandra neo4j bolt redis rediss \
    valkey valkeys sentinel memcached amqp amqps pyamqp kafka nats mqtt mqtts";
/// The endings of variables that hold only the host of a store.
const HOST_NAMES: [&str; 6] =
    ["DB_HOST", "DATABASE_HOST", "PGHOST", "POSTGRES_HOST", "MYSQL_HOST", "REDIS_HOST"];

/// The names and values of such variables.
pub type Addresses = BTreeSet<(String, String)>;

/// The addresses that take effect in a release. `stored` has the variables of `ctl env`, and
/// `packed` those of the bundle's `.env` files, which every other source overrides.
pub fn addresses(
    release: &ReleaseRecord,
    stored: &Environment,
    packed: &Environment,
    state: &State,
) -> Addresses {
    let manifest = &release.manifest;
    if manifest.project.is_some() {
        // A project reaches its own services by names without a dot.
        let is_outside = |value: &str| UrlPart::Host.of(value).is_none_or(|it| is_remote(&it));
        let all = services(manifest, stored).flatten();
        return all.filter(|(name, value)| is_address(name, value) && is_outside(value)).collect();
    }
    let mut all = packed.clone();
    all.retain(|name, _| {
        !manifest.env_refs.contains_key(name) && manifest.links().all(|link| link.0 != name)
    });
    all.extend(manifest.env.clone());
    all.extend(stored.clone());
    for store in STORES.iter().filter(|it| it.binding(release, stored, state) != Binding::Unbound) {
        all.retain(|name, _| !store.variables.contains(&name.as_str()));
    }
    // Without `[db]`, even a local host is the app's database and not a leftover of a template.
    let is_database_host = |name: &str| name != "REDIS_HOST" && is_host_name(name);
    all.retain(|name, value| {
        is_address(name, value)
            || manifest.db.is_none() && !value.is_empty() && is_database_host(name)
    });
    all.into_iter().collect()
}

/// The variables of `own` whose values are also in `original`, under any name.
pub fn shared(own: &Addresses, original: &Addresses) -> Option<String> {
    let shared = own.iter().filter(|(_, value)| original.iter().any(|it| it.1 == *value));
    let names: BTreeSet<&str> = shared.map(|(name, _)| name.as_str()).collect();
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}

/// The variables of each service of a Compose project.
pub(crate) fn services<'a>(
    manifest: &'a Manifest,
    stored: &'a Environment,
) -> impl Iterator<Item = Environment> + 'a {
    let services = manifest.project.iter().flat_map(|it| it.services.values());
    services
        .filter_map(|it| Some(serde_json::from_str::<Execution>(stored.get(&it.sealed)?).ok()?.env))
}

fn is_address(name: &str, value: &str) -> bool {
    match value.split_once("://") {
        // As in `jdbc:postgresql` and `mongodb+srv`.
        Some((scheme, _)) => scheme
            .split([':', '+'])
            .any(|word| SCHEMES.split(' ').any(|it| it.eq_ignore_ascii_case(word))),
        // Templates of frameworks set these to the local host, whether or not the app uses them.
        None => is_host_name(name) && is_remote(value),
    }
}

fn is_host_name(name: &str) -> bool {
    HOST_NAMES.iter().any(|it| name.ends_with(it))
}

fn is_remote(host: &str) -> bool {
    host.contains('.') && !host.starts_with("127.")
}

#[cfg(test)]
pub(crate) mod tests {
    use rung_bundle::manifest::project::{Project, SEALED_PREFIX, Service};
    use rung_proto::Digest;

    use super::*;

    pub(crate) fn variables(text: &str) -> Environment {
        let pairs = text.split_whitespace().filter_map(|it| it.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn manifest(sections: &str) -> Manifest {
        let text = format!("name = 'shop'\ndomain = 'a.test'\n[web]\ncommand = 'x'\n{sections}");
        rung_bundle::parse_manifest(&text).unwrap()
    }

    pub(crate) fn release(manifest: Manifest) -> ReleaseRecord {
        ReleaseRecord::new(Digest([0; 32]), 1, manifest, 1)
    }

    /// A project with one service, and its sealed settings.
    pub(crate) fn project(id: &str, env: &str) -> (Manifest, Environment) {
        let sealed = format!("{SEALED_PREFIX}{id}");
        let execution = Execution { env: variables(env), ..Execution::default() };
        let values = [(sealed.clone(), serde_json::to_string(&execution).unwrap())].into();
        let services = [("app".to_owned(), Service { sealed, ..Service::default() })].into();
        let project = Some(Project { services, ..Project::default() }.into());
        (Manifest { project, ..manifest("") }, values)
    }

    fn found(manifest: Manifest, stored: &Environment, packed: &str) -> String {
        let state = crate::samples::cluster(&["a"]).state;
        let all = addresses(&release(manifest), stored, &variables(packed), &state);
        shared(&all, &all).unwrap_or_default()
    }

    #[test]
    fn stores_are_found_in_every_source_and_form() {
        let stored = variables("A=jdbc:postgresql://db/x B=mongodb+srv://m.test DB_HOST=db.test");
        let manifest = manifest("[db]\n[env]\nC = 'amqps://mq.test'");
        assert_eq!(found(manifest, &stored, "D=redis://localhost"), "A, B, C, D, DB_HOST");
    }

    #[test]
    fn overridden_values_and_other_addresses_are_ignored() {
        let sections = "[db]\n[env]\nDATABASE_URL = 'postgres://db.test/x'\n\
            A = { from = 'DATABASE_URL' }\nB = 'redis://r.test'\nC = 'sqlite:///data.db'";
        let packed = "A=postgres://db.test/x API=https://api.test REDIS_HOST=127.0.0.1";
        assert_eq!(found(manifest(sections), &variables("B="), packed), "");
    }

    #[test]
    fn a_local_database_host_counts_only_without_a_db_section() {
        let packed = "DB_HOST=127.0.0.1 REDIS_HOST=127.0.0.1 PGHOST=";
        assert_eq!(found(manifest(""), &variables(""), packed), "DB_HOST");
        assert_eq!(found(manifest("[db]"), &variables(""), packed), "");
    }

    #[test]
    fn the_services_of_a_project_are_not_outside() {
        let (manifest, stored) = project("a", "A=postgres://db/x B=redis://r.test DB_HOST=db");
        assert_eq!(found(manifest, &stored, ""), "B");
    }
}
