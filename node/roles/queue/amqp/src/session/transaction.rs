//! AMQP transactions (`tx.*`).
//!
//! The session buffers a channel's publishes and acknowledgements, and the broker sees them only
//! after `tx.commit`, as ordinary requests. `tx.commit-ok` follows when all of them are durable.
//! As in RabbitMQ, a commit that fails or is interrupted may take effect in part.

use std::collections::VecDeque;

use amq_protocol::protocol::{AMQPClass, tx};
use rung_queue::link::{Held, Settlement};
use rung_queue::validate_properties;

use super::Session;
use super::log::{Asker, ChannelKey, Publishing, exchange_check};
use super::publishing::PUBLISH;
use crate::wire::{COMMAND_INVALID, PRECONDITION_FAILED, Refusal};

/// The size of a connection's uncommitted messages.
const MAX_UNCOMMITTED_BYTES: usize = 64 << 20;
/// What each message adds to that size besides its body and properties.
const MESSAGE_OVERHEAD: usize = 256;
/// The class and method of `tx.commit`.
const COMMIT: (u16, u16) = (90, 20);

/// The transactions of a channel in transaction mode.
#[derive(Debug, Default)]
pub struct Transactions {
    open: Transaction,
    /// Committed by the client, but waiting for the broker to check their exchanges.
    sealed: VecDeque<Transaction>,
}

#[derive(Debug, Default)]
struct Transaction {
    publishes: Vec<Publishing>,
    /// Jobs by delivery tag, with their outcome.
    settlements: Vec<(u64, Held, Settlement)>,
    bytes: usize,
}

/// A transaction that the broker is making durable.
#[derive(Debug)]
pub struct Commit {
    pub channel: ChannelKey,
    /// The log position after its last request.
    pub end: u64,
    /// Whether a queue has rejected one of its messages.
    pub has_failed: bool,
}

impl Transactions {
    pub fn settle(&mut self, jobs: Vec<(u64, Held)>, how: Settlement) {
        self.open.settlements.extend(jobs.into_iter().map(|(tag, held)| (tag, held, how)));
    }

    /// The jobs whose acknowledgement the broker has not seen yet.
    pub fn held(&self) -> impl Iterator<Item = Held> {
        let all = self.sealed.iter().chain([&self.open]);
        all.flat_map(|transaction| &transaction.settlements).map(|(_, held, _)| *held)
    }
}

impl Session {
    pub(super) fn tx(&mut self, key: ChannelKey, method: &tx::AMQPMethod) -> Result<(), Refusal> {
        let Some(channel) = self.channel(key) else { return Ok(()) };
        let response = match (method, &mut channel.transactions) {
            (tx::AMQPMethod::Select(_), _) if channel.confirms.is_some() => {
                let why = "a channel cannot switch from confirm mode to transaction mode";
                return Err(Refusal::new(PRECONDITION_FAILED, why));
            }
            (tx::AMQPMethod::Select(_), transactions) => {
                transactions.get_or_insert_default();
                tx::AMQPMethod::SelectOk(tx::SelectOk {})
            }
            (tx::AMQPMethod::Commit(_) | tx::AMQPMethod::Rollback(_), None) => {
                let why = "the channel is not transactional; send tx.select first";
                return Err(Refusal::new(PRECONDITION_FAILED, why));
            }
            (tx::AMQPMethod::Commit(_), Some(transactions)) => {
                transactions.sealed.push_back(std::mem::take(&mut transactions.open));
                self.log.fence(Asker::Commit(key));
                return Ok(());
            }
            (tx::AMQPMethod::Rollback(_), Some(transactions)) => {
                let transaction = std::mem::take(&mut transactions.open);
                self.roll_back(key, transaction);
                // The response must not overtake the error for a missing exchange.
                self.log.fence(Asker::Rollback(key));
                return Ok(());
            }
            _ => return Err(Refusal::new(COMMAND_INVALID, "this method is the server's to send")),
        };
        self.output.method(key.number, AMQPClass::Tx(response));
        Ok(())
    }

    /// Buffers a message. An invalid one closes the channel before anything is committed.
    pub(super) fn publish_in_transaction(&mut self, publishing: Publishing) -> Result<(), Refusal> {
        let (channel, message) = (publishing.channel, &publishing.message);
        validate_properties(&message.properties).map_err(|error| Refusal::from_broker(&error))?;
        let bytes = message.body.len() + message.properties.len() + MESSAGE_OVERHEAD;
        if self.uncommitted_bytes + bytes > MAX_UNCOMMITTED_BYTES {
            let max = MAX_UNCOMMITTED_BYTES >> 20;
            let why = format!("the uncommitted messages exceed {max} MiB; commit more often");
            return Err(Refusal::new(PRECONDITION_FAILED, why));
        }
        let transactions = self.channels.get_mut(&channel.number).map(|it| &mut it.transactions);
        let Some(Some(Transactions { open, .. })) = transactions else { return Ok(()) };
        if open.publishes.last().map_or("", |last| &last.message.exchange) != message.exchange {
            let (class, method) = PUBLISH;
            let asker = Asker::Client { channel, nowait: true, class, method };
            self.log.ask(exchange_check(&message.exchange), asker);
        }
        self.uncommitted_bytes += bytes;
        open.bytes += bytes;
        open.publishes.push(publishing);
        Ok(())
    }

    /// Sends the oldest sealed transaction to the broker, unless its channel has been closed.
    pub(super) fn start_commit(&mut self, key: ChannelKey) {
        let transactions = self.channel(key).and_then(|channel| channel.transactions.as_mut());
        let Some(transaction) = transactions.and_then(|it| it.sealed.pop_front()) else { return };
        self.uncommitted_bytes -= transaction.bytes;
        // Publishes go first, so a job is never acknowledged before its results are stored.
        transaction.publishes.into_iter().for_each(|publishing| self.log.publish(publishing));
        for (_, held, how) in transaction.settlements {
            self.let_go(vec![held], how);
        }
        self.commits.push(Commit { channel: key, end: self.log.end(), has_failed: false });
        self.log.flush_settlements();
    }

    pub(super) fn finish_rollback(&mut self, key: ChannelKey) {
        if self.channel(key).is_some() {
            let response = tx::AMQPMethod::RollbackOk(tx::RollbackOk {});
            self.output.method(key.number, AMQPClass::Tx(response));
        }
    }

    /// Responds to the commits that are durable.
    pub(super) fn finish_commits(&mut self) -> Result<(), Refusal> {
        while let Some(commit) = self.commits.first()
            && self.log.is_done_before(commit.end)
            && !self.is_retrying_publish()
        {
            let Commit { channel, has_failed, .. } = self.commits.remove(0);
            if has_failed {
                let why = "partial tx completion: a full queue rejected a message";
                let (class, method) = COMMIT;
                let refusal = Refusal { class, method, ..Refusal::new(PRECONDITION_FAILED, why) };
                self.refuse(channel, refusal)?;
            } else if self.channel(channel).is_some() {
                let response = tx::AMQPMethod::CommitOk(tx::CommitOk {});
                self.output.method(channel.number, AMQPClass::Tx(response));
            }
        }
        Ok(())
    }

    /// Rolls back everything that a closing channel has not sent to the broker.
    pub(super) fn abort_transactions(&mut self, key: ChannelKey) {
        let transactions = self.channel(key).and_then(|channel| channel.transactions.take());
        let Some(Transactions { open, sealed }) = transactions else { return };
        sealed.into_iter().chain([open]).for_each(|transaction| self.roll_back(key, transaction));
    }

    /// Discards the messages. The jobs become unacknowledged again and are not requeued.
    fn roll_back(&mut self, key: ChannelKey, transaction: Transaction) {
        self.uncommitted_bytes -= transaction.bytes;
        if let Some(channel) = self.channel(key) {
            channel.held.extend(transaction.settlements.iter().map(|(tag, held, _)| (*tag, *held)));
        }
    }
}
