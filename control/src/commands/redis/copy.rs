//! `ctl redis cp`.

use std::cell::RefCell;

use rung_api::endpoints::{GetRedisUrl, OpenTunnel};
use rung_api::{RedisUrl, TUNNEL_PROTOCOL};
use rung_proto::{Code, Failure};
use rung_redis_copy::{
    Cause, Connection, Error, Outcome, ServerInfo, Url, Verification, copy_database,
};
use serde::Serialize;

use crate::args::RedisCopyArguments;
use crate::client::Client;
use crate::files::read_text;
use crate::meter;
use crate::output::{Exit, Screen};
use crate::render::files::escape;
use crate::render::text::counted;

const MAX_LISTED_REFUSALS: u64 = 20;

#[derive(Default, Serialize)]
struct Summary {
    copied: u64,
    expired: u64,
    refused: u64,
    /// The refused keys that the destination already has.
    existing: u64,
    databases: Vec<Database>,
    dry_run: bool,
}

#[derive(Clone, Serialize)]
struct Database {
    from: u32,
    to: u32,
    /// The source's count before the copy.
    keys: u64,
}

impl Summary {
    fn add(&mut self, screen: &Screen, database: u32, key: &[u8], outcome: Outcome) {
        match outcome {
            Outcome::Copied => self.copied += 1,
            Outcome::Expired => self.expired += 1,
            Outcome::Exists => {
                (self.refused, self.existing) = (self.refused + 1, self.existing + 1)
            }
            Outcome::Refused(why) => {
                self.refused += 1;
                if self.refused - self.existing <= MAX_LISTED_REFUSALS {
                    let key = escape(&String::from_utf8_lossy(key));
                    screen.note(&format!("refused {key:.100} in database {database}: {why}"));
                }
            }
        }
    }

    fn counts(&self) -> String {
        let Self { copied, expired, refused, .. } = self;
        format!("copied {}; {expired} expired, {refused} refused", counted(copied, "key"))
    }

    fn report(&self, screen: &Screen) -> Exit {
        if screen.is_json() {
            screen.json(self);
        } else if !self.dry_run {
            screen.note(&self.counts());
        }
        if self.existing > 0 {
            let keys = counted(self.existing, "existing key");
            screen.note(&format!("add --replace to overwrite {keys}"));
        }
        if self.dry_run && self.databases.iter().any(|database| database.keys > 0) {
            return Exit::PlanHasChanges;
        }
        Exit::failed_if(self.refused > 0)
    }
}

pub async fn run(
    screen: &Screen,
    client: &Client,
    args: RedisCopyArguments,
) -> Result<Exit, Failure> {
    let (from, to) = (outside_url(&args.source, &args)?, outside_url(&args.destination, &args)?);
    if (from.is_some() && to.is_some()) || args.source == args.destination {
        return Err(Failure::new(Code::Usage, "expected an app and a URL, or two different apps"));
    }
    let tls = if args.insecure { Verification::Skip } else { Verification::Ca(args.ca.as_deref()) };
    let (mut source, source_info) = connect(client, &args.source, from, tls).await?;
    let (mut destination, destination_info) = connect(client, &args.destination, to, tls).await?;
    let databases = plan(screen, &source_info, &destination_info, &args.databases);
    for Database { from, to, .. } in &databases {
        source.select(*from).await.and(destination.select(*to).await).map_err(failure)?;
    }
    let dry_run = args.dry_run;
    let summary = Summary { databases: databases.clone(), dry_run, ..Summary::default() };
    if dry_run {
        return Ok(summary.report(screen));
    }
    screen.note("the copy does not follow writes; stop the source's writers for an exact one");
    let summary = RefCell::new(summary);
    let work = async {
        for Database { from, to, .. } in databases {
            source.select(from).await.and(destination.select(to).await)?;
            let observe = |key: &[u8], it| summary.borrow_mut().add(screen, from, key, it);
            copy_database(&mut source, &mut destination, args.replace, &observe).await?;
        }
        destination.check_evictions(&destination_info).await
    };
    meter::show(screen, work, || summary.borrow().counts()).await.map_err(|error| {
        let (failure, keys) = (failure(error), counted(summary.borrow().copied, "key"));
        let next = format!("{}; then repeat the copy with --replace", failure.next);
        Failure { what: format!("the copy stopped after at least {keys}"), next, ..failure }
    })?;
    Ok(summary.take().report(screen))
}

/// Selects and prints the databases to copy.
fn plan(
    screen: &Screen,
    source: &ServerInfo,
    destination: &ServerInfo,
    selected: &[(u32, u32)],
) -> Vec<Database> {
    if source.is_cluster {
        screen.note("warning: the source is one node of a Redis Cluster; copy from each primary");
    }
    let mut pairs = selected.to_vec();
    for (&number, keys) in &source.keys {
        if selected.is_empty() {
            pairs.push((number, number));
        } else if selected.iter().all(|(from, _)| *from != number) {
            screen.note(&format!("database {number}: {}, not selected", counted(keys, "key")));
        }
    }
    let describe = |(from, to)| {
        let keys = source.keys.get(&from).copied().unwrap_or_default();
        let present = destination.keys.get(&to).map(|it| format!(", which already has {it}"));
        let (count, present) = (counted(keys, "key"), present.unwrap_or_default());
        screen.note(&format!("database {from}: {count} to database {to}{present}"));
        Database { from, to, keys }
    };
    pairs.into_iter().map(describe).collect()
}

/// `None` for an app. No error repeats the location, which may contain a password.
fn outside_url(location: &str, args: &RedisCopyArguments) -> Result<Option<Url>, Failure> {
    if !location.is_empty() && location.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
        return Ok(None);
    }
    let mut url = parse_url(location)?;
    if let (number @ 1.., []) = (url.database, &*args.databases) {
        let pair = if location == args.source { (number, 0) } else { (0, number) };
        let what = format!("the URL selects database {number}, but an app's REDIS_URL selects 0");
        return Err(Failure::new(Code::Usage, what).next(format!(
            "add --db {}:{} to copy only that database, or remove /{number} to copy all",
            pair.0, pair.1
        )));
    }
    if let Some(file) = &args.password_file {
        url.password = read_text(file)?.trim_end_matches(['\r', '\n']).into();
    }
    Ok(Some(url))
}

fn parse_url(text: &str) -> Result<Url, Failure> {
    Url::parse(text).ok_or_else(|| {
        Failure::new(Code::Usage, "a location is neither an app name nor a Redis URL")
            .next("write redis://[USER:PASSWORD@]HOST[:PORT], or rediss:// for TLS")
    })
}

async fn connect(
    client: &Client,
    location: &str,
    outside: Option<Url>,
    tls: Verification<'_>,
) -> Result<(Connection, ServerInfo), Failure> {
    let needs_tunnel = outside.is_none() && client.is_remote();
    let (name, url) = if let Some(url) = outside {
        (format!("{}:{}", url.host, url.port), url)
    } else {
        let RedisUrl { url } = client.fetch(GetRedisUrl::new(location)).await?;
        (format!("the Redis of {location}"), parse_url(&url)?)
    };
    let mut connection = if needs_tunnel {
        let tunnel = OpenTunnel::new(rung_proto::Role::Redis, location);
        Connection::new(&name, client.upgrade(tunnel, TUNNEL_PROTOCOL).await?)
    } else {
        Connection::open(&name, &url, tls).await.map_err(failure)?
    };
    let info = connection.log_in(&url).await.map_err(failure)?;
    Ok((connection, info))
}

fn failure(error: Error) -> Failure {
    let (code, next) = match &error.cause {
        Cause::Rejected(message) => (Code::Precondition, remedy(message)),
        Cause::Evicted(_) => (Code::Precondition, "raise the destination's maxmemory"),
        Cause::Ca(_) => (Code::Usage, "pass a file with PEM certificates to --ca"),
        Cause::Tls(_) => (
            Code::Unreachable,
            "name the server's CA with --ca FILE, or skip verification with --insecure",
        ),
        _ => (Code::Unreachable, "check the server and its URL; TLS needs rediss://"),
    };
    Failure::new(code, "nothing was copied").because(error).next(next)
}

fn remedy(message: &str) -> &'static str {
    match message.split(' ').next() {
        Some("OOM") => "raise the destination's limit: [redis] memory in rung.toml, or maxmemory",
        Some("NOAUTH" | "WRONGPASS") => "put the password in the URL or in --password-file",
        Some("MOVED" | "READONLY") => "specify a primary; a Redis Cluster cannot be a destination",
        _ if message.contains("DB index") => "select existing databases with --db FROM:TO",
        _ => "check that the server is ready and permits INFO, SCAN, DUMP and RESTORE",
    }
}
