//! A channel of a client.

use std::collections::{BTreeMap, BTreeSet};

use amq_protocol::protocol::basic;
use rung_queue::link::Held;

use super::log::ChannelKey;
use super::transaction::Transactions;
use crate::wire::{Content, PRECONDITION_FAILED, Refusal};

/// What a session knows of a channel.
#[derive(Debug)]
pub struct Channel {
    pub key: ChannelKey,
    /// It was closed by us. What comes is dropped until the client says that it knows.
    pub is_closing: bool,
    /// The message that is being received.
    pub content: Content,
    /// Confirms, once the client has asked for them.
    pub confirms: Option<Confirms>,
    /// Set by `tx.select`.
    pub transactions: Option<Transactions>,
    /// What each new consumer gets ahead at most (`basic.qos` without `global`).
    pub prefetch: u16,
    /// What all of them together do; zero for any number.
    pub limit: u16,
    /// The queue that is meant where none is named.
    pub last_queue: String,
    /// Jobs in the hands of the client, by delivery tag.
    pub held: BTreeMap<u64, Held>,
    last_delivery: u64,
}

/// The messages of a channel whose confirm the client waits for.
#[derive(Debug, Default)]
pub struct Confirms {
    last: u64,
    waiting: BTreeSet<u64>,
}

impl Confirms {
    pub fn next(&mut self) -> u64 {
        self.last += 1;
        self.waiting.insert(self.last);
        self.last
    }

    /// What tells the client of these tags, which ascend: one word where nothing below
    /// them waits.
    pub fn tell(&mut self, tags: &[u64], accepted: bool) -> Vec<basic::AMQPMethod> {
        for tag in tags {
            self.waiting.remove(tag);
        }
        let Some(last) = tags.last() else {
            return Vec::new();
        };
        let one = |delivery_tag, multiple| match accepted {
            true => basic::AMQPMethod::Ack(basic::Ack { delivery_tag, multiple }),
            false => {
                let requeue = false;
                basic::AMQPMethod::Nack(basic::Nack { delivery_tag, multiple, requeue })
            }
        };
        if self.waiting.first().is_none_or(|waiting| waiting > last) {
            return vec![one(*last, tags.len() > 1)];
        }
        tags.iter().map(|tag| one(*tag, false)).collect()
    }
}

impl Channel {
    pub fn new(key: ChannelKey) -> Self {
        Self {
            key,
            is_closing: false,
            content: Content::default(),
            confirms: None,
            transactions: None,
            prefetch: 0,
            limit: 0,
            last_queue: String::new(),
            held: BTreeMap::new(),
            last_delivery: 0,
        }
    }

    /// The tag of the next delivery. The client holds the job if it is to settle it.
    pub fn deliver(&mut self, held: Option<Held>) -> u64 {
        self.last_delivery += 1;
        if let Some(held) = held {
            self.held.insert(self.last_delivery, held);
        }
        self.last_delivery
    }

    /// Takes the jobs that a tag means, or all up to it, with their tags.
    ///
    /// # Errors
    /// When the client holds no job with that tag.
    pub fn settle(&mut self, tag: u64, multiple: bool) -> Result<Vec<(u64, Held)>, Refusal> {
        if multiple && tag == 0 {
            return Ok(std::mem::take(&mut self.held).into_iter().collect());
        }
        let last = self.held.remove_entry(&tag).ok_or_else(|| {
            Refusal::new(PRECONDITION_FAILED, format!("unknown delivery tag {tag}"))
        })?;
        if !multiple {
            return Ok(vec![last]);
        }
        let above = self.held.split_off(&tag);
        let below = std::mem::replace(&mut self.held, above);
        Ok(below.into_iter().chain([last]).collect())
    }

    /// The client's jobs, including those that it has acknowledged in an open transaction.
    pub fn unsettled(&self) -> impl Iterator<Item = Held> {
        self.held.values().copied().chain(self.transactions.iter().flat_map(Transactions::held))
    }

    pub fn take_all(&mut self) -> Vec<Held> {
        std::mem::take(&mut self.held).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use rung_queue::link::JobId;

    use super::*;

    fn held(place: i64) -> Held {
        Held { job: JobId { epoch: 0, place }, consumer: Some(1) }
    }

    #[test]
    fn a_tag_settles_its_job_or_all_up_to_it() {
        let mut channel = Channel::new(ChannelKey { number: 1, serial: 1 });
        let tags: Vec<u64> = (1..=5).map(|place| channel.deliver(Some(held(place)))).collect();
        assert_eq!(tags, [1, 2, 3, 4, 5]);
        assert_eq!(channel.settle(2, false), Ok(vec![(2, held(2))]));
        assert_eq!(channel.settle(4, true), Ok(vec![(1, held(1)), (3, held(3)), (4, held(4))]));
        assert_eq!(channel.settle(4, false).unwrap_err().code, 406);
        assert_eq!(channel.settle(0, true), Ok(vec![(5, held(5))]));
        assert_eq!(channel.settle(0, true), Ok(vec![]));
    }

    #[test]
    fn confirms_are_told_together_where_none_below_waits() {
        let mut confirms = Confirms::default();
        assert_eq!([confirms.next(), confirms.next(), confirms.next()], [1, 2, 3]);
        let ack =
            |delivery_tag, multiple| basic::AMQPMethod::Ack(basic::Ack { delivery_tag, multiple });
        assert_eq!(confirms.tell(&[2], true), [ack(2, false)]);
        assert_eq!(confirms.tell(&[1, 3], true), [ack(3, true)]);
    }
}
