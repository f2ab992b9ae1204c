//! What clients for Redis Cluster ask. They are told of one node, the one that they are
//! connected to: it has every key in their eyes, and asks the nodes that really do.

use std::net::SocketAddr;

use crate::commands::subcommands::help;
use crate::protocol::{Args, SLOTS, is, slot};
use crate::session::Session;
use crate::state::scripts::hash;

const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";

/// A name as nodes have it there: 40 digits.
fn name(address: SocketAddr) -> String {
    hash(address.to_string().as_bytes())
}

impl Session {
    /// READONLY and READWRITE: there are no copies with older data.
    pub(super) fn read_anywhere(&mut self) {
        if self.cluster.is_some() { self.reply.ok() } else { self.reply.error(NO_CLUSTER) }
    }

    pub(super) fn cluster(&mut self, args: Args) {
        let Some(address) = self.cluster else { return self.reply.error(NO_CLUSTER) };
        let word = args.at(1);
        if is(word, "slots") {
            self.cluster_slots(address);
        } else if is(word, "shards") {
            self.cluster_shards(address);
        } else if is(word, "nodes") {
            self.reply.verbatim(&line(address));
        } else if is(word, "myid") {
            self.reply.bulk(name(address).as_bytes());
        } else if is(word, "keyslot") {
            self.reply.int(slot(args.at(2)).into());
        } else if is(word, "replicas") {
            self.reply.array(0);
        } else if is(word, "info") {
            self.reply.verbatim(&about());
        } else {
            help(args, &mut self.reply);
        }
    }

    fn cluster_slots(&mut self, address: SocketAddr) {
        let reply = &mut self.reply;
        reply.array(1);
        reply.array(3);
        reply.int(0);
        reply.count(SLOTS - 1);
        reply.array(4);
        reply.bulk(address.ip().to_string().as_bytes());
        reply.int(address.port().into());
        reply.bulk(name(address).as_bytes());
        reply.array(0);
    }

    fn cluster_shards(&mut self, address: SocketAddr) {
        let (reply, ip) = (&mut self.reply, address.ip().to_string());
        reply.array(1);
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2);
        reply.int(0);
        reply.count(SLOTS - 1);
        reply.bulk(b"nodes");
        reply.array(1);
        let texts = [
            ("id", name(address)),
            ("ip", ip.clone()),
            ("endpoint", ip),
            ("role", "master".to_owned()),
            ("health", "online".to_owned()),
        ];
        reply.map(texts.len() + 2);
        for (field, text) in texts {
            reply.bulk(field.as_bytes());
            reply.bulk(text.as_bytes());
        }
        for (field, number) in [("port", address.port().into()), ("replication-offset", 0)] {
            reply.bulk(field.as_bytes());
            reply.int(number);
        }
    }
}

fn line(address: SocketAddr) -> String {
    let (name, last) = (name(address), SLOTS - 1);
    format!("{name} {address}@0 myself,master - 0 0 1 connected 0-{last}\n")
}

fn about() -> String {
    let lines = [
        ("cluster_state", "ok".to_owned()),
        ("cluster_slots_assigned", SLOTS.to_string()),
        ("cluster_slots_ok", SLOTS.to_string()),
        ("cluster_slots_pfail", "0".to_owned()),
        ("cluster_slots_fail", "0".to_owned()),
        ("cluster_known_nodes", "1".to_owned()),
        ("cluster_size", "1".to_owned()),
        ("cluster_current_epoch", "1".to_owned()),
        ("cluster_my_epoch", "1".to_owned()),
    ];
    lines.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect()
}
