//! What a session has other nodes do, and in which order its replies come.

use std::collections::{BTreeMap, VecDeque};

use rung_resp::{Args, Commands, write_request};

use crate::directory::{Member, Version};
use crate::session::route::Combine;

/// A reply that is part of another one.
pub enum Part {
    /// It is there.
    Said(Vec<u8>),
    /// The next one that comes from that node.
    From(Member),
}

/// A command whose reply waits for other nodes, or for those before it.
pub struct Errand {
    pub parts: Vec<Part>,
    pub combine: Combine,
    /// It may take as long as it takes.
    pub waits: bool,
    /// It is the last one, and its command is repeated if a node has a newer directory.
    pub is_repeatable: bool,
    /// Commands of a transaction that run here once the parts have committed.
    pub deferred: Commands,
    /// The client wants no reply.
    pub is_muted: bool,
}

impl Errand {
    pub fn new(parts: Vec<Part>, combine: Combine) -> Self {
        Self {
            parts,
            combine,
            waits: false,
            is_repeatable: false,
            deferred: Vec::new(),
            is_muted: false,
        }
    }
}

/// What goes to one node, and what comes back.
pub struct Outbox {
    pub bytes: Vec<u8>,
    /// For each reply to come whether anybody wants it.
    pub expected: VecDeque<bool>,
    /// The state of the session on that node.
    database: Option<u8>,
    pub protocol: u8,
    pub version: Option<Version>,
}

/// See the [module](self).
#[derive(Default)]
pub struct Errands {
    pub list: VecDeque<Errand>,
    /// For each node that there is a stream to.
    pub outboxes: BTreeMap<Member, Outbox>,
}

impl Errands {
    pub fn opened(&mut self, member: Member, protocol: u8) {
        let (bytes, expected) = (Vec::new(), VecDeque::new());
        let outbox = Outbox { bytes, expected, database: Some(0), protocol, version: None };
        self.outboxes.insert(member, outbox);
    }

    /// A transaction may have selected another database on that node.
    pub fn forget_database(&mut self, member: Member) {
        self.outboxes.entry(member).and_modify(|outbox| outbox.database = None);
    }

    /// Asks a node to which there is a stream. Only wanted replies become parts.
    pub fn ask(&mut self, member: Member, database: u8, args: Args, is_wanted: bool) {
        let Some(outbox) = self.outboxes.get_mut(&member) else { return };
        if outbox.database.replace(database) != Some(database) {
            let number = database.to_string();
            let select = [&b"SELECT"[..], number.as_bytes()];
            write_request(&mut outbox.bytes, select.into_iter());
            outbox.expected.push_back(false);
        }
        self.send(member, args, is_wanted);
    }

    /// The same for a command that uses no database.
    pub fn send(&mut self, member: Member, args: Args, is_wanted: bool) {
        let Some(outbox) = self.outboxes.get_mut(&member) else { return };
        write_request(&mut outbox.bytes, args.from(0));
        outbox.expected.push_back(is_wanted);
    }

    /// A reply that was made here goes behind those that are still to come.
    pub fn say(&mut self, reply: Vec<u8>) {
        let parts = vec![Part::Said(reply)];
        self.list.push_back(Errand::new(parts, Combine::Only));
    }
}
