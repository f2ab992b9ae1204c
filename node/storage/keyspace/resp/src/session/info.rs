//! INFO. Its figures are those of one app on one node.

use std::fmt::{Display, Write};

use crate::commands::DATABASES;
use crate::protocol::{Args, one_of};
use crate::session::config::policy_name;
use crate::session::{REDIS_VERSION, Session};
use crate::state::State;

/// A size such as `1.50M`.
fn human(bytes: usize) -> String {
    let unit =
        [(40, 'T'), (30, 'G'), (20, 'M'), (10, 'K')].into_iter().find(|it| bytes >> it.0 > 0);
    match unit {
        Some((shift, letter)) => format!("{:.2}{letter}", bytes as f64 / (1_u64 << shift) as f64),
        None => format!("{bytes}B"),
    }
}

/// The sections that a client has requested.
struct Report<'a> {
    args: Args<'a>,
    text: String,
    is_included: bool,
}

impl Report<'_> {
    fn section(&mut self, name: &str) {
        let names = [name, "all", "default", "everything"];
        self.is_included = self.args.len() == 1 || self.args.from(1).any(|it| one_of(it, &names));
        if self.is_included {
            let separator = if self.text.is_empty() { "" } else { "\r\n" };
            let _ = write!(self.text, "{separator}# {name}\r\n");
        }
    }

    fn field(&mut self, name: &str, value: impl Display) {
        if self.is_included {
            let _ = write!(self.text, "{name}:{value}\r\n");
        }
    }

    fn memory(&mut self, state: &State) {
        let config = state.store.config();
        self.section("Memory");
        for (name, bytes) in [
            ("used_memory", state.store.used_memory()),
            ("used_memory_peak", state.statistics.peak_memory),
            ("used_memory_rss", state.store.memory()),
            ("maxmemory", config.limit),
        ] {
            self.field(name, bytes);
            self.field(&format!("{name}_human"), human(bytes));
        }
        self.field("maxmemory_policy", policy_name(config.policy));
        self.field("number_of_cached_scripts", state.scripts.sources().len());
    }

    fn stats(&mut self, state: &State) {
        let figures = state.store.figures();
        self.section("Stats");
        self.field("total_connections_received", state.statistics.connections);
        self.field("total_commands_processed", state.commands);
        self.field("expired_keys", figures.expired);
        self.field("evicted_keys", figures.evicted);
        self.field("keyspace_hits", figures.hits);
        self.field("keyspace_misses", figures.misses);
        self.field("pubsub_channels", state.channels.totals.channels);
        self.field("pubsub_patterns", state.channels.totals.patterns);
        self.field("pubsubshard_channels", state.channels.totals.shard_channels);
    }
}

impl Session {
    pub(super) fn about_server(&mut self, args: Args, state: &mut State) {
        state.sample_memory();
        let mut report = Report { args, text: String::new(), is_included: false };
        let uptime = state.store.now().saturating_sub(state.statistics.started_at) / 1000;
        report.section("Server");
        report.field("redis_version", REDIS_VERSION);
        report.field("redis_mode", self.mode());
        report.field("rung_version", env!("CARGO_PKG_VERSION"));
        report.field("os", format_args!("Linux {}", std::env::consts::ARCH));
        report.field("arch_bits", usize::BITS);
        report.field("process_id", std::process::id());
        report.field("run_id", &state.statistics.run_id);
        report.field("server_time_usec", state.store.now() * 1000);
        report.field("uptime_in_seconds", uptime);
        report.field("uptime_in_days", uptime / 86_400);
        report.section("Clients");
        report.field("connected_clients", state.clients.len());
        report.field("blocked_clients", state.waiters.len());
        report.field("tracking_clients", state.copies.clients());
        report.memory(state);
        report.section("Persistence");
        for name in ["loading", "async_loading", "rdb_bgsave_in_progress", "aof_enabled"] {
            report.field(name, 0);
        }
        report.stats(state);
        report.section("Replication");
        report.field("role", "master");
        report.field("connected_slaves", 0);
        report.section("Cluster");
        report.field("cluster_enabled", u8::from(self.cluster.is_some()));
        report.section("Keyspace");
        for database in (0..DATABASES).filter(|it| state.store.len(*it) > 0) {
            let (keys, expires) = (state.store.len(database), state.store.expiring(database));
            report.field(
                &format!("db{database}"),
                format!("keys={keys},expires={expires},avg_ttl=0"),
            );
        }
        self.reply.verbatim(&report.text);
    }
}
