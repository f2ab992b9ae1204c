//! Messages for whoever listens at the moment.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::protocol::{Reply, matches};
use crate::state::copies;
use crate::state::subscribers::{Subscribers, Topic};

type Name = Box<[u8]>;

/// Begins the names under which other subscriptions are counted like channels, so that every node
/// learns of them.
pub const INTERNAL: &[u8] = b"\0rung\0";
const SHARDED: &[u8] = b"\0rung\0s";
/// A prefix of CLIENT TRACKING BCAST follows.
pub const BROADCAST: &[u8] = b"\0rung\0b";

/// The internal name of a shard channel.
pub fn sharded(channel: &[u8]) -> Vec<u8> {
    [SHARDED, channel].concat()
}

/// What a client is told without having asked.
#[derive(Clone)]
pub enum Message {
    /// Somebody has published it.
    Published {
        /// The pattern that its channel fits, if the client listens to one.
        pattern: Option<Name>,
        channel: Arc<[u8]>,
        text: Arc<[u8]>,
    },
    /// Its copy of a key is old, or all of its copies are.
    Outdated(Option<Name>),
    /// The same for another client, which has redirected its invalidations to this one.
    Redirected(Option<Name>),
    /// The client with that ID, to which this one redirects, has disconnected.
    RedirectBroken(u64),
    /// SPUBLISH.
    Sharded { channel: Arc<[u8]>, text: Arc<[u8]> },
}

impl Message {
    pub fn write(&self, reply: &mut Reply) {
        let push = |reply: &mut Reply, words: &[&[u8]], more: usize| {
            reply.push(words.len() + more);
            words.iter().for_each(|word| reply.bulk(word));
        };
        match self {
            Self::Published { pattern: Some(pattern), channel, text } => {
                push(reply, &[b"pmessage", pattern, channel, text], 0);
            }
            Self::Published { channel, text, .. } => push(reply, &[b"message", channel, text], 0),
            Self::Sharded { channel, text } => push(reply, &[b"smessage", channel, text], 0),
            // RESP2 has no form for these.
            Self::Outdated(_) | Self::RedirectBroken(_) if reply.protocol == 2 => {}
            Self::Outdated(name) | Self::Redirected(name) => {
                match reply.protocol {
                    2 => push(reply, &[b"message", copies::CHANNEL], 1),
                    _ => push(reply, &[b"invalidate"], 1),
                }
                if name.is_some() {
                    reply.array(1);
                }
                reply.bulk_or_null(name.as_deref());
            }
            Self::RedirectBroken(client) => {
                push(reply, &[b"tracking-redir-broken"], 1);
                reply.int(*client as i64);
            }
        }
    }
}

/// Messages that wait for a client at most.
const MOST_WAITING: usize = 4096;

/// Messages on their way to a client.
#[derive(Clone)]
pub struct Mailbox {
    sender: mpsc::Sender<Message>,
    /// A message found no place.
    has_lost: Arc<AtomicBool>,
}

impl Mailbox {
    pub fn new() -> (Self, mpsc::Receiver<Message>) {
        let (sender, receiver) = mpsc::channel(MOST_WAITING);
        (Self { sender, has_lost: Arc::default() }, receiver)
    }

    /// Whether the client was too slow. It is cut off, so that it does not go on as if it had
    /// got everything.
    pub fn has_lost(&self) -> bool {
        self.has_lost.load(Ordering::Relaxed)
    }

    pub fn send(&self, message: Message) -> bool {
        let is_sent = self.sender.try_send(message).is_ok();
        if !is_sent {
            self.has_lost.store(true, Ordering::Relaxed);
        }
        is_sent
    }
}

/// See the [module](self).
#[derive(Default)]
pub struct Channels {
    /// Counts the messages that had a subscriber.
    pub deliveries: u64,
    /// Listeners by the number of their client.
    channels: HashMap<Name, BTreeMap<u64, Mailbox>>,
    patterns: BTreeMap<Name, BTreeMap<u64, Mailbox>>,
    pub subscribers: Subscribers,
    pub totals: Totals,
}

/// The numbers of distinct names with a subscriber on any node.
#[derive(Default)]
pub struct Totals {
    pub channels: usize,
    pub shard_channels: usize,
    pub patterns: usize,
}

impl Channels {
    pub fn listen(&mut self, client: u64, name: &[u8], is_pattern: bool, mailbox: &Mailbox) {
        self.count_if_unused(name, is_pattern, 1);
        let listeners = if is_pattern {
            self.patterns.entry(name.into()).or_default()
        } else {
            self.channels.entry(name.into()).or_default()
        };
        listeners.insert(client, mailbox.clone());
        self.subscribers.changed(name, is_pattern);
    }

    pub fn leave(&mut self, client: u64, name: &[u8], is_pattern: bool) {
        self.subscribers.changed(name, is_pattern);
        let listeners =
            if is_pattern { self.patterns.get_mut(name) } else { self.channels.get_mut(name) };
        if listeners.is_some_and(|it| it.remove(&client).is_some() && it.is_empty()) {
            _ = if is_pattern { self.patterns.remove(name) } else { self.channels.remove(name) };
            self.count_if_unused(name, is_pattern, -1);
        }
    }

    /// Updates the totals: with 1 before a subscription is added, and -1 after one was removed.
    pub fn count_if_unused(&mut self, name: &[u8], is_pattern: bool, change: isize) {
        let (total, is_local) = if is_pattern {
            (&mut self.totals.patterns, self.patterns.contains_key(name))
        } else if name.starts_with(SHARDED) {
            (&mut self.totals.shard_channels, self.channels.contains_key(name))
        } else if name.starts_with(INTERNAL) {
            return;
        } else {
            (&mut self.totals.channels, self.channels.contains_key(name))
        };
        if !is_local && !self.subscribers.contains(name, is_pattern) {
            *total = total.saturating_add_signed(change);
        }
    }

    /// How many got it.
    pub fn publish(&mut self, channel: &[u8], text: &[u8]) -> usize {
        let fitting = self.patterns.iter().filter(|(pattern, _)| matches(pattern, channel));
        let fitting: Vec<_> = fitting.map(|(name, listeners)| (Some(name), listeners)).collect();
        let direct = self.channels.get(channel).map(|listeners| (None, listeners));
        let all: Vec<_> = direct.into_iter().chain(fitting).collect();
        if all.is_empty() {
            return 0;
        }
        self.deliveries += 1;
        let (channel, text): (Arc<[u8]>, Arc<[u8]>) = (channel.into(), text.into());
        let mut told = 0;
        for (pattern, listeners) in all {
            for mailbox in listeners.values() {
                let (channel, text) = (Arc::clone(&channel), Arc::clone(&text));
                let message = Message::Published { pattern: pattern.cloned(), channel, text };
                told += usize::from(mailbox.send(message));
            }
        }
        told
    }

    /// The same for a shard channel, which patterns do not match.
    pub fn publish_sharded(&mut self, channel: &[u8], text: &[u8]) -> usize {
        let Some(listeners) = self.channels.get(&*sharded(channel)) else { return 0 };
        self.deliveries += 1;
        let message = Message::Sharded { channel: channel.into(), text: text.into() };
        listeners.values().filter(|mailbox| mailbox.send(message.clone())).count()
    }

    /// Channels or shard channels with listeners on any node, other than by patterns.
    pub fn names(&self, are_sharded: bool, pattern: Option<&[u8]>) -> BTreeSet<&[u8]> {
        let fits = |name: &[u8]| pattern.is_none_or(|pattern| matches(pattern, name));
        let names = self.channels.keys().map(|name| &**name).chain(self.subscribers.channels());
        let names = names.filter_map(|name| match are_sharded {
            true => name.strip_prefix(SHARDED),
            false => (!name.starts_with(INTERNAL)).then_some(name),
        });
        names.filter(|name| fits(name)).collect()
    }

    pub fn listeners(&self, channel: &[u8]) -> usize {
        self.channels.get(channel).map_or(0, BTreeMap::len) + self.subscribers.of_channel(channel)
    }

    /// The channels and patterns that clients of this node subscribe to.
    pub fn topics(&self) -> impl Iterator<Item = Topic> {
        let channels = self.channels.keys().map(|name| (false, name));
        let all = channels.chain(self.patterns.keys().map(|name| (true, name)));
        all.map(|(is_pattern, name)| (is_pattern, Bytes::copy_from_slice(name)))
    }

    pub fn local_count(&self, (is_pattern, name): &Topic) -> usize {
        let listeners =
            if *is_pattern { self.patterns.get(&**name) } else { self.channels.get(&**name) };
        listeners.map_or(0, BTreeMap::len)
    }
}
