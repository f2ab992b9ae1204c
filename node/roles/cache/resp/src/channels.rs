//! Messages for whoever listens at the moment.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::glob::matches;
use crate::reply::Reply;
use crate::subscribers::{Subscribers, Topic};

type Name = Box<[u8]>;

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
}

impl Message {
    pub fn write(&self, reply: &mut Reply) {
        let (pattern, channel, text) = match self {
            Self::Published { pattern, channel, text } => (pattern, channel, text),
            // The older protocol has no way to say it.
            Self::Outdated(_) if reply.protocol == 2 => return,
            Self::Outdated(name) => {
                reply.push(2);
                reply.bulk(b"invalidate");
                match name {
                    Some(name) => {
                        reply.array(1);
                        reply.bulk(name);
                    }
                    None => reply.null(),
                }
                return;
            }
        };
        match pattern {
            Some(pattern) => {
                reply.push(4);
                reply.bulk(b"pmessage");
                reply.bulk(pattern);
            }
            None => {
                reply.push(3);
                reply.bulk(b"message");
            }
        }
        reply.bulk(channel);
        reply.bulk(text);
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
    /// Listeners by the number of their client.
    channels: HashMap<Name, BTreeMap<u64, Mailbox>>,
    patterns: BTreeMap<Name, BTreeMap<u64, Mailbox>>,
    pub subscribers: Subscribers,
}

impl Channels {
    pub fn listen(&mut self, client: u64, name: &[u8], is_pattern: bool, mailbox: &Mailbox) {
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
        if is_pattern {
            if let Some(listeners) = self.patterns.get_mut(name) {
                listeners.remove(&client);
            }
            self.patterns.retain(|_, listeners| !listeners.is_empty());
        } else if let Some(listeners) = self.channels.get_mut(name) {
            listeners.remove(&client);
            if listeners.is_empty() {
                self.channels.remove(name);
            }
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

    /// Channels with listeners on any node, other than by patterns.
    pub fn names(&self, pattern: Option<&[u8]>) -> BTreeSet<&[u8]> {
        let fits = |name: &[u8]| pattern.is_none_or(|pattern| matches(pattern, name));
        let names = self.channels.keys().map(|name| &**name).chain(self.subscribers.channels());
        names.filter(|name| fits(name)).collect()
    }

    pub fn listeners(&self, channel: &[u8]) -> usize {
        self.channels.get(channel).map_or(0, BTreeMap::len) + self.subscribers.of_channel(channel)
    }

    pub fn patterns(&self) -> usize {
        let all = self.patterns.keys().map(|name| &**name).chain(self.subscribers.patterns());
        all.collect::<BTreeSet<_>>().len()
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
