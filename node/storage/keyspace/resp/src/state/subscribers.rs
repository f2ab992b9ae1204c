//! Subscriber counts of other nodes, so that PUBLISH and PUBSUB give the same result on each.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use rung_proto::NodeId;
use tokio::sync::watch;

use crate::protocol::matches;
use crate::state::channels::Channels;

/// A channel, or a pattern if the flag is set.
pub type Topic = (bool, Bytes);

#[derive(Default)]
struct NodeCounts {
    /// Distinguishes a node's current feed from an earlier one that is still closing.
    feed: u64,
    channels: HashMap<Bytes, usize>,
    patterns: HashMap<Bytes, usize>,
}

/// See the [module](self).
#[derive(Default)]
pub struct Subscribers {
    remote: BTreeMap<NodeId, NodeCounts>,
    /// The topics whose local count each node has yet to learn.
    pub unsent: BTreeMap<NodeId, HashSet<Topic>>,
    /// The number of local changes so far.
    pub changes: watch::Sender<u64>,
}

impl Subscribers {
    /// Notes that the local count of a channel or pattern has changed.
    pub fn changed(&mut self, name: &[u8], is_pattern: bool) {
        for topics in self.unsent.values_mut() {
            topics.insert((is_pattern, Bytes::copy_from_slice(name)));
        }
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Subscribers of a channel on other nodes, without patterns.
    pub fn of_channel(&self, channel: &[u8]) -> usize {
        self.remote.values().filter_map(|counts| counts.channels.get(channel)).sum()
    }

    /// Subscriptions on other nodes that receive a message of a channel.
    pub fn receivers(&self, channel: &[u8]) -> usize {
        let patterns = self.remote.values().flat_map(|counts| &counts.patterns);
        let matching = patterns.filter(|(pattern, _)| matches(pattern, channel));
        self.of_channel(channel) + matching.map(|(_, count)| count).sum::<usize>()
    }

    /// The feed from which a node's counts come.
    pub fn feed_of(&self, node: NodeId) -> Option<u64> {
        self.remote.get(&node).map(|counts| counts.feed)
    }

    pub fn channels(&self) -> impl Iterator<Item = &[u8]> {
        self.remote.values().flat_map(|counts| counts.channels.keys()).map(|name| &**name)
    }

    pub fn contains(&self, name: &[u8], is_pattern: bool) -> bool {
        let mut nodes = self.remote.values();
        nodes.any(|it| if is_pattern { &it.patterns } else { &it.channels }.contains_key(name))
    }
}

impl Channels {
    pub fn set_remote_count(&mut self, node: NodeId, (is_pattern, name): Topic, count: usize) {
        self.count_if_unused(&name, is_pattern, 1);
        if let Some(known) = self.subscribers.remote.get_mut(&node) {
            let names = if is_pattern { &mut known.patterns } else { &mut known.channels };
            _ = if count == 0 { names.remove(&name) } else { names.insert(name.clone(), count) };
        }
        self.count_if_unused(&name, is_pattern, -1);
    }

    /// Forgets a node's counts. With `feed`, new ones follow.
    pub fn reset_node(&mut self, node: NodeId, feed: Option<u64>) {
        let old = self.subscribers.remote.remove(&node).unwrap_or_default();
        self.subscribers
            .remote
            .extend(feed.map(|feed| (node, NodeCounts { feed, ..NodeCounts::default() })));
        old.channels.keys().for_each(|name| self.count_if_unused(name, false, -1));
        old.patterns.keys().for_each(|name| self.count_if_unused(name, true, -1));
    }
}
