//! Replaces PostgreSQL, Redis, RabbitMQ and memcached services with Rung's stores.

use std::collections::BTreeSet;

use crate::Translation;
use crate::interpolate::Variables;
use crate::layout::{App, Layout};
use crate::service::Service;
use crate::text::{entries, groups, is, reference, url};

pub struct Store {
    images: &'static str,
    pub section: &'static str,
    pub variable: &'static str,
    /// The usual prefixes of the variables for the parts of its URL.
    prefixes: &'static str,
    /// The parts without which a client cannot log in.
    login: &'static [&'static str],
}

const FULL_LOGIN: &[&str] = &["user", "password", "name"];
#[rustfmt::skip]
pub static STORES: [Store; 4] = [
    Store { images: "^(postgres(ql)?|postgis|pgvector)$", section: "db", variable: "DATABASE_URL",
            prefixes: "^(POSTGRES(QL)?|PG|DB|DATABASE)_?$", login: FULL_LOGIN },
    Store { images: "^(redis|valkey)$", section: "redis", variable: "REDIS_URL",
            prefixes: "^(REDIS|VALKEY)_$", login: &["password"] },
    Store { images: "^rabbitmq$", section: "queue", variable: "QUEUE_URL",
            prefixes: "^(RABBITMQ|AMQP)_(DEFAULT_)?$", login: FULL_LOGIN },
    Store { images: "^memcached$", section: "cache", variable: "CACHE_URL",
            prefixes: "^MEMCACHED?_$", login: &["user", "password"] },
];

/// Why a service keeps running from its image.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("several apps use it")]
    Shared,
    #[error("an app has only one such store or database")]
    Second,
    #[error("its address seems to be fixed in the app's code, command or configuration")]
    Fixed,
    #[error("the format of {0} is unknown")]
    Format(String),
    #[error("the app has no variable for the {0} that Rung assigns")]
    Login(&'static str),
}

pub fn replace(layout: &mut Layout, out: &mut Translation) {
    let mut at = 1;
    while let Some(app) = layout.apps.get(at) {
        let service = app.first();
        at += 1;
        let Some(store) = STORES.iter().find(|it| is(it.images, service.image_name())) else {
            continue;
        };
        let callers = (0..layout.apps.len()).filter(|it| layout.calls(&layout.apps[*it], app));
        let result = match callers.collect::<Vec<_>>()[..] {
            [caller] if caller + 1 != at => {
                store.connect(layout, &layout.apps[caller], service).map(|it| (caller, it))
            }
            _ => Err(Obstacle::Shared),
        };
        match result {
            Ok((caller, variables)) => {
                store.report(service, &layout.name(&layout.apps[caller]), out);
                at -= 1;
                let service = layout.apps[at].services.remove(0);
                let caller = &mut layout.apps[caller];
                caller.services.iter_mut().zip(variables).for_each(|(it, new)| it.env.extend(new));
                caller.stores.push((store, service));
                layout.apps.remove(at);
            }
            Err(why) => out.note(
                &service.name,
                format!(
                    "it is not replaced by [{}] and does not fail over, because {why}",
                    store.section
                ),
            ),
        }
    }
}

impl Store {
    /// The variables to change in each service of `app`.
    fn connect(
        &self,
        layout: &Layout,
        app: &App,
        server: &Service,
    ) -> Result<Vec<Variables>, Obstacle> {
        let urls = app.services.iter().flat_map(|it| it.env.values()).filter_map(|it| url(it));
        let urls =
            urls.filter(|it| self.login == FULL_LOGIN && server.host_names().contains(&it[3]));
        let names: BTreeSet<_> = urls.map(|it| it[5].trim_matches('/').split('?').next()).collect();
        if names.len() > 1 || app.stores.iter().any(|it| it.0.section == self.section) {
            return Err(Obstacle::Second);
        }
        let read = &layout.options.variables;
        let changes = app.services.iter().map(|it| self.rewrite(it, server, read));
        let changes = changes.collect::<Result<Vec<_>, _>>()?;
        let is_set = app.first().env.contains_key(self.variable);
        let is_implied =
            !is_set && (app.is_from_source || app.is_main && read.contains(self.variable));
        if changes.iter().all(Variables::is_empty) && !is_implied {
            Err(Obstacle::Fixed)
        } else {
            Ok(changes)
        }
    }

    fn part(&self, part: &str) -> String {
        match (self.section, part) {
            // `CACHE_URL` has the port of the Redis protocol.
            ("cache", "port") => "11211".into(),
            (_, "address") => format!("{}:{}", self.part("host"), self.part("port")),
            _ => reference(&format!("{}.{part}", self.variable)),
        }
    }

    fn rewrite(
        &self,
        client: &Service,
        server: &Service,
        read: &BTreeSet<String>,
    ) -> Result<Variables, Obstacle> {
        let is_in = |text: &str| server.port_in("", text).is_some();
        if is_in(&client.configuration)
            || client.command_line().split(' ').any(|it| it.contains("://") && is_in(it))
        {
            return Err(Obstacle::Fixed);
        }
        let (mut changes, mut prefixes, mut needs_login) =
            (Variables::new(), Vec::<&str>::new(), false);
        for (name, value) in client.env.iter().filter(|it| server.port_in(it.0, it.1).is_some()) {
            let (host, port) = value.split_once(':').unwrap_or((value, ""));
            let new = if server.host_names().contains(&host) && !is("[/, ]", port) {
                needs_login |= !is("^WAIT", name);
                Some(self.part(if port.is_empty() { "host" } else { "address" }))
            } else if let Some([scheme, .., rest]) = url(value) {
                self.url(scheme, rest)
            } else {
                self.keywords(value)
            };
            changes.insert(name.clone(), new.ok_or_else(|| Obstacle::Format(name.clone()))?);
            prefixes.extend(
                groups("^(.*?)(?:HOST|HOSTNAME|UR[IL]|SERVERS?|ADDR|ADDRESS)$", name)
                    .map(|[it]| it),
            );
        }
        let parts = || client.env.keys().filter_map(|name| Some((name, part_of(name)?)));
        let is_foreign = |prefix: &str| {
            parts().any(|it| it.1 == (prefix, "host") && !changes.contains_key(it.0))
        };
        let names = client.env.keys().chain(read.iter().filter(|_| needs_login));
        let mut related: Vec<_> = names.filter_map(|name| Some((name, part_of(name)?))).collect();
        related.retain(|(_, (prefix, part))| {
            (prefixes.contains(prefix) || !changes.is_empty() && is(self.prefixes, prefix))
                && !is_foreign(prefix)
                && !prefix.is_empty()
                && *part != "host"
                && (*part != "name" || self.login == FULL_LOGIN)
        });
        if let Some(part) =
            self.login.iter().find(|part| needs_login && related.iter().all(|it| it.1.1 != **part))
        {
            return Err(Obstacle::Login(part));
        }
        changes
            .extend(related.into_iter().map(|(name, (_, part))| (name.clone(), self.part(part))));
        Ok(changes)
    }

    /// Retains the scheme, the options, and the number of a Redis database.
    fn url(&self, scheme: &str, rest: &str) -> Option<String> {
        let [user, password, address, name] =
            ["user", "password", "address", "name"].map(|it| self.part(it));
        let (path, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
        let path = if self.login == FULL_LOGIN { format!("/{name}") } else { path.to_owned() };
        Some(match scheme {
            _ if self.section == "cache"
                || is("^(http|tcp)", scheme)
                || is("[?&](user|password)=", query) =>
            {
                return None;
            }
            "postgres" | "amqp" if query.is_empty() => reference(self.variable),
            "redis" if is("^/?0?$", rest) => reference(self.variable),
            "jdbc:postgresql" => format!(
                "{scheme}://{address}{path}?user={user}&password={password}{}",
                query.replacen('?', "&", 1)
            ),
            _ => format!("{scheme}://{user}:{password}@{address}{path}{query}"),
        })
    }

    /// Rewrites a connection string of libpq or ADO.NET.
    fn keywords(&self, value: &str) -> Option<String> {
        let separator = if value.contains(';') { ";" } else { " " };
        let pairs = value.split(separator).map(|pair| {
            let key = pair.split('=').next().unwrap_or_default();
            match part_of(key.trim()) {
                Some(("", part)) => format!("{key}={}", self.part(part)),
                _ => pair.to_owned(),
            }
        });
        let new = pairs.collect::<Vec<_>>().join(separator);
        self.login.iter().chain(&["host"]).all(|it| new.contains(&self.part(it))).then_some(new)
    }

    fn report(&self, service: &Service, app: &str, out: &mut Translation) {
        let (name, image) = (&service.name, service.origin("reference"));
        out.services
            .insert(name.clone(), format!("[{}] of {app}, at {}", self.section, self.variable));
        if self.section == "db" {
            out.note(name, format!("the nodes' version of PostgreSQL replaces {image}. The database starts empty, its owner is not a superuser, and it sorts by bytes unless you set [db] locale"));
        } else if self.section == "cache" {
            out.note(name, "clients must log in with memcached's text protocol, not SASL");
        }
        if is("postgis|vector", image) {
            out.note(
                name,
                format!(
                    "install {} and pgextwlist on every node with PostgreSQL",
                    service.image_name()
                ),
            );
        }
        let mounts = entries(&service.keys["volumes"]).map(|it| it.0);
        let mut lost: Vec<_> =
            mounts.filter(|it| !is("^/(var/lib|data|bitnami)", it)).cloned().collect();
        lost.extend(service.env.keys().filter(|it| part_of(it).is_none()).cloned());
        let replaced = "^(image|environment|env_file|volumes|healthcheck|restart|networks|expose|container_name|hostname|profiles|extends|x-.*)$";
        lost.extend(
            entries(&service.keys)
                .filter(|it| !it.1.is_null() && !is(replaced, it.0))
                .map(|it| it.0.clone()),
        );
        if lost.iter().any(|it| it.contains("initdb.d")) {
            out.note(
                name,
                "its init scripts do not run. Apply them with `ctl db shell` or [release]",
            );
        }
        out.list(name, "not honored", lost);
    }
}

/// Splits a name such as `DB_USERNAME` into its prefix and the part of a URL that it holds.
pub fn part_of(name: &str) -> Option<(&str, &'static str)> {
    let pattern = "^(|PG|.*?_|.*?DB)(?:(HOST|HOSTNAME|SERVER)|(PORT)|(USER|USERNAME|USER ID)|(PASS|PASSWD|PASSWORD|PWD)|(NAME|DB|DBNAME|DATABASE|VHOST))$";
    let [prefix, found @ ..] = groups::<6>(pattern, name)?;
    Some((
        prefix,
        ["host", "port", "user", "password", "name"][found.iter().position(|it| !it.is_empty())?],
    ))
}
