//! What clients ask about themselves, the commands and the server.

use crate::app::{App, ClientInfo, State};
use crate::commands::keys::DATABASES;
use crate::glob::matches;
use crate::request::Args;
use crate::scripts;
use crate::server::REDIS_VERSION;
use crate::session::{Session, one_of};
use crate::table::{self, COMMANDS, FAST, MOVABLE, READS, Run, Spec, WAITS, WRITES};

use std::fmt::Write;
use std::sync::Arc;

const NO_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";

fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

fn is_plain(word: &[u8]) -> bool {
    word.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

impl ClientInfo {
    fn line(&self, id: u64, now: u64) -> String {
        let ClientInfo { address, name, library, version, database, protocol, since } = self;
        let age = now.saturating_sub(*since) / 1000;
        format!(
            "id={id} addr={address} name={name} age={age} db={database} resp={protocol} \
             lib-name={library} lib-ver={version}\n"
        )
    }
}

impl Session {
    /// The client works on the data of an app from now on.
    pub(crate) fn enter(&mut self, app: Arc<App>) {
        if self.app.as_ref().is_some_and(|old| Arc::ptr_eq(old, &app)) {
            return;
        }
        if let Some(old) = self.app.take() {
            self.leave(&mut old.lock());
        }
        // Streams to other nodes belong to the previous app.
        self.errands.outboxes.clear();
        self.tell_info(&mut app.lock());
        self.app = Some(app);
    }

    /// What HELLO says beside the password.
    pub(crate) fn introduce(&mut self, protocol: Option<u8>, name: Option<String>) {
        self.reply.protocol = protocol.unwrap_or(self.reply.protocol);
        self.info.name = name.unwrap_or_else(|| std::mem::take(&mut self.info.name));
        self.info.protocol = self.reply.protocol;
    }

    /// What a client is told to speak with.
    pub(crate) fn mode(&self) -> &'static str {
        if self.cluster.is_some() { "cluster" } else { "standalone" }
    }

    /// Names the parts of a command, for HELP and for what makes no sense.
    pub(super) fn help(&mut self, args: Args) {
        if let Some(spec) = table::find(args.at(0)) {
            self.reply.help(spec);
        }
    }

    pub(super) fn client(&mut self, args: Args, state: &mut State) {
        let now = state.store.now();
        match (text(args.at(1)).to_ascii_lowercase().as_str(), args.len()) {
            ("id", 2) => self.reply.int(self.id as i64),
            ("getname", 2) if self.info.name.is_empty() => self.reply.null(),
            ("getname", 2) => self.reply.bulk(self.info.name.as_bytes()),
            ("setname", 3) if !is_plain(args.at(2)) => self.reply.error(NO_NAME),
            ("setname", 3) => {
                self.info.name = text(args.at(2));
                self.tell_info(state);
                self.reply.ok();
            }
            ("setinfo", 4) => self.set_info(args, state),
            ("info", 2) => {
                self.tell_info(state);
                self.reply.verbatim(&self.info.line(self.id, now));
            }
            ("list", 2) => {
                self.tell_info(state);
                let lines = state.clients.iter().map(|(id, client)| client.line(*id, now));
                self.reply.verbatim(&lines.collect::<String>());
            }
            ("tracking", 3..) => self.client_tracking(args, state),
            ("caching", 3) => self.client_caching(args),
            ("trackinginfo", 2) => self.tracking_info(),
            ("getredir", 2) => self.reply.int(if self.tracking.is_on() { 0 } else { -1 }),
            ("no-evict" | "no-touch", 3) if one_of(args.at(2), &["on", "off"]) => self.reply.ok(),
            ("no-evict" | "no-touch", 3) => self.reply.error("ERR syntax error"),
            _ => self.help(args),
        }
    }

    fn set_info(&mut self, args: Args, state: &mut State) {
        if !is_plain(args.at(3)) {
            let what = text(args.at(2)).to_ascii_lowercase();
            let error =
                format!("ERR {what} cannot contain spaces, newlines or special characters.");
            return self.reply.error(&error);
        }
        match text(args.at(2)).to_ascii_lowercase().as_str() {
            "lib-name" => self.info.library = text(args.at(3)),
            "lib-ver" => self.info.version = text(args.at(3)),
            _ => {
                let error = format!("ERR Unrecognized option '{}'", text(args.at(2)));
                return self.reply.error(&error);
            }
        }
        self.tell_info(state);
        self.reply.ok();
    }

    pub(super) fn script(&mut self, args: Args, state: &mut State) {
        match text(args.at(1)).to_ascii_lowercase().as_str() {
            "load" => match state.scripts.load(args.at(2)) {
                Ok(hash) => self.reply.bulk(hash.as_bytes()),
                Err(refusal) => self.reply.error(&refusal.to_string()),
            },
            "exists" => {
                self.reply.array(args.len() - 2);
                args.from(2).for_each(|it| self.reply.flag(state.scripts.source(it).is_some()));
            }
            "flush" if args.len() > 3 || args.from(2).any(|it| !one_of(it, &["sync", "async"])) => {
                self.reply.error("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
            }
            "flush" => {
                state.scripts.clear();
                if self.peer.is_none() && self.directory.version().is_some() {
                    state.copies.tell_others(scripts::FLUSH_CHANNEL, b"");
                }
                self.reply.ok();
            }
            _ => self.help(args),
        }
    }

    pub(super) fn about_commands(&mut self, args: Args) {
        let part = args.get(1).map(|word| text(word).to_ascii_lowercase());
        match part.as_deref() {
            None => {
                self.reply.array(COMMANDS.len());
                COMMANDS.iter().for_each(|spec| self.describe(spec));
            }
            Some("count") if args.len() == 2 => self.reply.count(COMMANDS.len()),
            Some("list") if args.len() == 2 => {
                self.reply.array(COMMANDS.len());
                COMMANDS.iter().for_each(|spec| self.reply.bulk(spec.name.as_bytes()));
            }
            Some("info") => {
                let all = if args.len() == 2 { COMMANDS.len() } else { 0 };
                self.reply.array(all + args.len() - 2);
                COMMANDS.iter().take(all).for_each(|spec| self.describe(spec));
                for name in args.from(2) {
                    match table::find(name) {
                        Some(spec) => self.describe(spec),
                        None => self.reply.null_array(),
                    }
                }
            }
            // Those who want to be helpful can do without.
            Some("docs") => self.reply.map(0),
            Some("getkeys") if args.len() > 2 => self.keys_of(args),
            _ => self.help(args),
        }
    }

    fn keys_of(&mut self, args: Args) {
        let Some(spec) = table::find(args.at(2)) else {
            return self.reply.error("ERR Invalid command specified");
        };
        if !spec.takes(args.len() - 2) {
            return self.reply.error("ERR Invalid number of arguments specified for command");
        }
        let mut words = crate::request::OwnArgs::default();
        args.from(2).for_each(|word| words.push(word));
        let places = table::key_places(spec, words.args());
        if places.is_empty() {
            let is_wrong = spec.is(MOVABLE);
            let error = "ERR The command has no key arguments";
            let wrong = "ERR Invalid arguments specified for command";
            return self.reply.error(if is_wrong { wrong } else { error });
        }
        self.reply.array(places.len());
        places.into_iter().for_each(|place| self.reply.bulk(words.args().at(place)));
    }

    fn describe(&mut self, spec: &Spec) {
        let marks = [
            (READS, "readonly"),
            (WRITES, "write"),
            (FAST, "fast"),
            (WAITS, "blocking"),
            (MOVABLE, "movablekeys"),
        ];
        let marks = marks.iter().filter(|(mark, _)| spec.is(*mark));
        let reply = &mut self.reply;
        reply.array(10);
        reply.bulk(spec.name.as_bytes());
        reply.int(spec.arity.into());
        reply.set(marks.clone().count());
        marks.for_each(|(_, word)| reply.simple(word));
        reply.int(spec.keys.0.into());
        reply.int(spec.keys.1.into());
        reply.int(spec.keys.2.into());
        let kind = if matches!(spec.run, Run::Own(_)) { "@connection" } else { "@keyspace" };
        reply.set(1);
        reply.simple(kind);
        (0..3).for_each(|_| reply.array(0));
    }

    pub(super) fn config(&mut self, args: Args, state: &mut State) {
        let config = state.store.config();
        let policy = match config.policy.word() {
            word @ ("lru" | "lfu") => format!("allkeys-{word}"),
            word => word.to_owned(),
        };
        let settings = [
            ("appendonly", "no".to_owned()),
            ("databases", DATABASES.to_string()),
            ("maxmemory", config.limit.to_string()),
            ("maxmemory-policy", policy),
            ("notify-keyspace-events", String::new()),
            ("proto-max-bulk-len", "536870912".to_owned()),
            ("save", String::new()),
            ("timeout", "0".to_owned()),
        ];
        let part = text(args.at(1)).to_ascii_lowercase();
        match (part.as_str(), args.len()) {
            ("get", 3..) => {
                let asked = |name: &str| {
                    args.from(2).any(|word| matches(&word.to_ascii_lowercase(), name.as_bytes()))
                };
                let found: Vec<_> = settings.iter().filter(|(name, _)| asked(name)).collect();
                self.reply.map(found.len());
                for (name, value) in found {
                    self.reply.bulk(name.as_bytes());
                    self.reply.bulk(value.as_bytes());
                }
            }
            ("set", 4..) if args.len().is_multiple_of(2) => {
                for at in (2..args.len()).step_by(2) {
                    let name = text(args.at(at)).to_ascii_lowercase();
                    let now = settings.iter().find(|(known, _)| *known == name);
                    if now.is_none_or(|(_, value)| value.as_bytes() != args.at(at + 1)) {
                        let why = if now.is_some() {
                            "memory and policy are set in [cache] of rung.toml"
                        } else {
                            "there is no such setting"
                        };
                        let error = format!(
                            "ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"
                        );
                        return self.reply.error(&error);
                    }
                }
                self.reply.ok();
            }
            ("resetstat", 2) => self.reply.ok(),
            _ => self.help(args),
        }
    }

    pub(super) fn about_server(&mut self, args: Args, state: &mut State) {
        let wanted = |name: &str| {
            let all = ["all", "default", "everything"];
            args.len() == 1 || args.from(1).any(|word| one_of(word, &all) || one_of(word, &[name]))
        };
        let mut out = String::new();
        let mut section = |name: &str, lines: &[(&str, String)]| {
            if wanted(name) {
                let _ = write!(out, "{}# {name}\r\n", if out.is_empty() { "" } else { "\r\n" });
                lines.iter().for_each(|(key, value)| _ = write!(out, "{key}:{value}\r\n"));
            }
        };
        let (figures, config) = (state.store.figures(), state.store.config());
        let server = [
            ("redis_version", REDIS_VERSION.to_owned()),
            ("redis_mode", self.mode().to_owned()),
            ("rung_version", env!("CARGO_PKG_VERSION").to_owned()),
        ];
        section("Server", &server);
        let clients = [
            ("connected_clients", state.clients.len().to_string()),
            ("blocked_clients", state.waiters.len().to_string()),
        ];
        section("Clients", &clients);
        let memory = [
            ("used_memory", state.store.memory().to_string()),
            ("maxmemory", config.limit.to_string()),
            ("maxmemory_policy", config.policy.word().to_owned()),
        ];
        section("Memory", &memory);
        let stats = [
            ("total_commands_processed", state.commands.to_string()),
            ("expired_keys", figures.expired.to_string()),
            ("evicted_keys", figures.evicted.to_string()),
            ("keyspace_hits", figures.hits.to_string()),
            ("keyspace_misses", figures.misses.to_string()),
            ("pubsub_channels", state.channels.names(None).len().to_string()),
            ("pubsub_patterns", state.channels.patterns().to_string()),
        ];
        section("Stats", &stats);
        let replication = [("role", "master".to_owned()), ("connected_slaves", "0".to_owned())];
        section("Replication", &replication);
        section("Cluster", &[("cluster_enabled", u8::from(self.cluster.is_some()).to_string())]);
        let databases = (0..DATABASES).filter(|it| state.store.len(*it) > 0).map(|number| {
            (format!("db{number}"), format!("keys={},expires=0,avg_ttl=0", state.store.len(number)))
        });
        let databases: Vec<_> = databases.collect();
        let databases: Vec<_> =
            databases.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        section("Keyspace", &databases);
        self.reply.verbatim(&out);
    }
}
