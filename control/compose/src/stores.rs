//! Recognizes the stock stores that one of Rung's can replace without a change to the project.

use rung_bundle::manifest::project::Login;
use rung_proto::Role;

use crate::load::Project;
use crate::spec::Service;
use crate::text::{groups, is, join};

pub struct Stock {
    pub role: Role,
    pub port: u16,
    pub major: Option<u32>,
    /// The declared login, or what Rung's store cannot match.
    pub login: Result<Login, String>,
}

pub fn recognize(name: &str, project: &Project) -> Option<Stock> {
    let service = project.document.services.get(name).filter(|it| it.build.is_none())?;
    let pattern = r"^(?:docker\.io/)?(?:library/)?([a-z]+)(?::(\d*)([^@]*))?(?:@.*)?$";
    let [kind, major, variant] = groups(pattern, service.image.as_ref()?)?;
    let (role, port) = match kind {
        "postgres" => (Role::Db, 5432),
        "redis" => (Role::Redis, 6379),
        "rabbitmq" => (Role::Queue, 5672),
        "memcached" => (Role::Cache, 11211),
        _ => return None,
    };
    let login = match variant.contains("management") {
        true => Err("the management plugin".to_owned()),
        false => check_mounts(name, service, project).and_then(|()| login(role, service, project)),
    };
    Some(Stock { role, port, major: major.parse().ok().filter(|_| role == Role::Db), login })
}

/// The limits and differences that a service gains as one of Rung's stores.
pub fn differences(role: Role, service: &Service) -> String {
    let (text, page) = match role {
        Role::Db => (
            "has one database and one login, both named after the app in SQL; the login is no \
             superuser, and cannot create roles or databases or use replication; `ctl db set` \
             replaces ALTER SYSTEM",
            "postgresql",
        ),
        Role::Redis => (
            "refuses writes beyond [redis] memory (default: 256 MB) and keys over 16 KiB, and stops \
             scripts after 5 s; it matches Redis 7.0 without modules, functions, ACL and most of \
             CONFIG SET",
            "redis",
        ),
        Role::Queue => (
            "speaks only AMQP 0-9-1, with one user, one virtual host and messages of up to 16 MiB; \
             it has no plugins, policies, streams or acknowledgement timeout, and refuses unknown \
             queue arguments",
            "queues",
        ),
        _ => (
            "evicts keys beyond [cache] memory (default: 64 MB), and has no `stats`, delayed \
             `flush_all` or stale items",
            "cache",
        ),
    };
    let limits = &service.deploy.resources.limits;
    let has_limits =
        limits.memory.or(service.mem_limit).is_some() || limits.cpus.or(service.cpus).is_some();
    let limits = if has_limits { "; the service's memory and CPU limits do not apply" } else { "" };
    format!("Rung's [{role}] {text}{limits}; see docs/reference/{page}.md")
}

/// How to configure one of Rung's stores instead of its image, as part of a sentence.
pub fn alternative(role: Role) -> &'static str {
    match role {
        Role::Db => {
            " and use `ctl db set APP NAME=VALUE` for settings or `ctl db restore` for data"
        }
        Role::Redis | Role::Cache => " and set `memory` in that section for a limit",
        _ => "",
    }
}

fn check_mounts(name: &str, service: &Service, project: &Project) -> Result<(), String> {
    let data =
        r"^/(data|var/lib/(postgresql(/\d+)?(/data|/docker)?(/pgdata)?|rabbitmq(/mnesia)?))$";
    for (target, mount) in &service.volumes {
        let others = project.document.services.iter().filter(|it| it.0 != name);
        let mut mounts = others.flat_map(|it| it.1.volumes.values());
        if !is(data, target)
            || !mount.source.is_empty() && mounts.any(|it| it.source == mount.source)
        {
            return Err(format!("the mount {target}"));
        }
    }
    if service.configs.is_empty() { Ok(()) } else { Err("configs".to_owned()) }
}

fn login(role: Role, service: &Service, project: &Project) -> Result<Login, String> {
    let (options, matched) = match role {
        Role::Db => (
            "^(POSTGRES_INITDB_|PGPORT$|PGTZ$|TZ$|LANG$|LC_)",
            "^(PGPORT=5432|(PG)?TZ=(Etc/)?UTC)$",
        ),
        Role::Queue => ("^RABBITMQ_", "^RABBITMQ_(DEFAULT_(USER|PASS|VHOST)|ERLANG_COOKIE)="),
        _ => ("^$", ""),
    };
    let plain =
        |name: &str| service.environment.get(name).cloned().flatten().filter(|it| !it.is_empty());
    let differs = |name: &&String| {
        is(options, name) && plain(name).is_some_and(|it| !is(matched, &format!("{name}={it}")))
    };
    if let Some(name) = service.environment.keys().find(differs) {
        return Err(name.clone());
    }
    let variable = |name: &str| {
        let Some(path) = plain(&format!("{name}_FILE")) else { return Ok(plain(name)) };
        let grant = service
            .secrets
            .iter()
            .find(|it| join("/run/secrets", it.target.as_ref().unwrap_or(&it.source)) == path);
        let content =
            grant.and_then(|it| project.document.secrets.get(&it.source)?.content.as_ref());
        content.map(|it| Some(it.trim_end_matches('\n').to_owned())).ok_or(format!("{name}_FILE"))
    };
    let or = |name: &str, default: &str| {
        variable(name).map(|it| it.unwrap_or_else(|| default.to_owned()))
    };
    let command = service.command.as_deref().unwrap_or_default();
    Ok(match role {
        _ if service.entrypoint.is_some() => return Err("the entry point".to_owned()),
        Role::Redis => Login { password: redis_password(command)?, ..Login::default() },
        _ if !command.is_empty() => return Err("the command".to_owned()),
        Role::Db => {
            let user = or("POSTGRES_USER", "postgres")?;
            let password = match plain("POSTGRES_HOST_AUTH_METHOD").as_deref() {
                Some("trust") => None,
                _ => Some(variable("POSTGRES_PASSWORD")?.ok_or("an empty POSTGRES_PASSWORD")?),
            };
            Login { name: or("POSTGRES_DB", &user)?, user, password }
        }
        Role::Queue => Login {
            user: or("RABBITMQ_DEFAULT_USER", "guest")?,
            password: Some(or("RABBITMQ_DEFAULT_PASS", "guest")?),
            name: or("RABBITMQ_DEFAULT_VHOST", "/")?,
        },
        _ => Login::default(),
    })
}

/// Rung's Redis is always durable and never evicts, so those options need no match.
fn redis_password(command: &[String]) -> Result<Option<String>, String> {
    let (harmless, mut password) = (
        r"^(redis-server|--(append(only|fsync)|save|loglevel) .*|--maxmemory-policy noeviction|--port 6379)$",
        None,
    );
    for option in command.chunk_by(|_, next| !next.starts_with("--")) {
        match option {
            [name, value] if name == "--requirepass" => {
                password = Some(value.clone()).filter(|it| !it.is_empty())
            }
            _ if is(harmless, &option.join(" ")) => {}
            _ => return Err("the command".to_owned()),
        }
    }
    Ok(password)
}
