//! What a session has said or will say to the broker, in order, for as long as it may
//! have to be said again to another one.

use std::collections::VecDeque;

use amq_protocol::protocol::AMQPClass;
use rung_queue::link::{
    Held, Message, Publish, Question, Settlement, ToBroker, UNCONFIRMED, UNCONFIRMED_BYTES,
};

/// Entries of all kinds that wait at most before the client is no longer read.
const MAX_ENTRIES: usize = 2 * UNCONFIRMED;
/// Jobs that are settled by one entry.
const MAX_SETTLED: usize = 1024;
/// Questions that a session asks for itself when a link begins have this bit in their
/// numbers, those in the log have not.
pub const RESTORING: u32 = 1 << 31;

/// Who asks, and gets the answer.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Asker {
    /// The client on a channel.
    Client { channel: ChannelKey, nowait: bool, class: u16, method: u16 },
    /// The session itself.
    Session,
    /// A [fence](Log::fence) before `channel.close-ok`.
    Close(ChannelKey),
    /// A [fence](Log::fence) before a transaction is sent.
    Commit(ChannelKey),
    /// A [fence](Log::fence) before `tx.rollback-ok`.
    Rollback(ChannelKey),
}

impl Asker {
    pub fn client(channel: ChannelKey, nowait: bool, method: &AMQPClass) -> Self {
        let (class, method) = (method.get_amqp_class_id(), method.get_amqp_method_id());
        Asker::Client { channel, nowait, class, method }
    }
}

/// A channel from its opening to its end. Its number may be used again, the serial
/// is not.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ChannelKey {
    pub number: u16,
    pub serial: u32,
}

/// A message that is not confirmed yet.
#[derive(Clone, PartialEq, Debug)]
pub struct Publishing {
    pub channel: ChannelKey,
    /// The tag under which the client is told, if it asked for confirms.
    pub tag: Option<u64>,
    pub mandatory: bool,
    pub repeated: bool,
    pub message: Message,
}

#[derive(Debug)]
enum Entry {
    Done,
    Publish(Box<Publishing>),
    Settle {
        jobs: Vec<Held>,
        how: Settlement,
    },
    Ask {
        question: Box<Question>,
        asker: Asker,
    },
    /// It needs no answer, and is part of what every link begins with.
    Say(Box<ToBroker>),
}

/// The entries have numbers without gaps, which are those of the link.
#[derive(Debug)]
pub struct Log {
    entries: VecDeque<Entry>,
    /// The number of the first entry.
    first: u64,
    /// The next one to be said on this link.
    next: u64,
    /// All settlements below are durable.
    settled: u64,
    publishes: usize,
    bytes: usize,
    settlements: usize,
}

impl Default for Log {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            first: 1,
            next: 1,
            settled: 1,
            publishes: 0,
            bytes: 0,
            settlements: 0,
        }
    }
}

impl Log {
    /// The number of the next entry.
    pub fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Whether the broker has completed all entries below a number.
    pub fn is_done_before(&self, end: u64) -> bool {
        self.first >= end
    }

    /// Sends a request without effect. Its response shows that the broker has received all
    /// earlier entries.
    pub fn fence(&mut self, asker: Asker) {
        self.ask(exchange_check(""), asker);
    }

    /// Makes the broker commit this session's acknowledgements now, instead of with a later write.
    pub fn flush_settlements(&mut self) {
        if self.settlements > 0 {
            self.fence(Asker::Session);
        }
    }

    pub fn publish(&mut self, publishing: Publishing) {
        self.publishes += 1;
        self.bytes += publishing.message.body.len();
        self.entries.push_back(Entry::Publish(Box::new(publishing)));
    }

    pub fn ask(&mut self, question: Question, asker: Asker) {
        self.entries.push_back(Entry::Ask { question: Box::new(question), asker });
    }

    pub fn say(&mut self, said: ToBroker) {
        self.entries.push_back(Entry::Say(Box::new(said)));
    }

    /// Settles jobs. Many acks become one while the broker has other things to hear.
    pub fn settle(&mut self, jobs: impl IntoIterator<Item = Held>, how: Settlement) {
        let is_unsaid = self.next < self.end();
        if let Some(Entry::Settle { jobs: more, how: same }) = self.entries.back_mut()
            && is_unsaid
            && *same == how
            && more.len() < MAX_SETTLED
        {
            more.extend(jobs);
            return;
        }
        let jobs: Vec<Held> = jobs.into_iter().collect();
        if !jobs.is_empty() {
            self.settlements += 1;
            self.entries.push_back(Entry::Settle { jobs, how });
        }
    }

    /// Whether the client must wait before it says more.
    pub fn is_full(&self) -> bool {
        let is_large = self.publishes > 1 && self.bytes >= UNCONFIRMED_BYTES;
        is_large || self.publishes >= UNCONFIRMED || self.entries.len() >= MAX_ENTRIES
    }

    /// Bytes of messages that are not confirmed.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn has_publishes(&self) -> bool {
        self.publishes > 0
    }

    /// Whether nothing is left that would be lost with the session.
    pub fn is_settled(&self) -> bool {
        self.publishes == 0 && self.settlements == 0
    }

    /// What is said next on this link.
    pub fn next(&mut self) -> Option<ToBroker> {
        while self.next < self.end() {
            let number = self.next;
            self.next += 1;
            let entry = &mut self.entries[(number - self.first) as usize];
            let said = match entry {
                Entry::Done => continue,
                Entry::Publish(publishing) => ToBroker::Publish(Publish {
                    number,
                    mandatory: publishing.mandatory,
                    repeated: publishing.repeated,
                    message: publishing.message.clone(),
                }),
                Entry::Settle { jobs, how } => ToBroker::Settle {
                    number,
                    jobs: jobs.iter().map(|held| held.job).collect(),
                    how: *how,
                },
                Entry::Ask { question, .. } => {
                    ToBroker::Call { call: call(number), question: (**question).clone() }
                }
                Entry::Say(_) => {
                    let Entry::Say(said) = std::mem::replace(entry, Entry::Done) else {
                        continue;
                    };
                    self.trim();
                    *said
                }
            };
            return Some(said);
        }
        None
    }

    pub fn has_more(&self) -> bool {
        self.next < self.end()
    }

    /// A new link begins: everything is said again. Nobody knows what became of the
    /// messages that were said before.
    pub fn begin_again(&mut self) {
        let said = (self.next - self.first) as usize;
        for entry in self.entries.iter_mut().take(said) {
            if let Entry::Publish(publishing) = entry {
                publishing.repeated = true;
            }
        }
        self.next = self.first;
        for entry in &mut self.entries {
            // Every link begins with the consumers that there are.
            if let Entry::Ask { question, asker: Asker::Session } = entry
                && matches!(**question, Question::Consume { .. })
            {
                *entry = Entry::Done;
            }
        }
    }

    /// Jobs whose settlement is not known to be durable.
    pub fn held(&self) -> impl Iterator<Item = Held> + '_ {
        self.entries
            .iter()
            .flat_map(|entry| match entry {
                Entry::Settle { jobs, .. } => jobs.as_slice(),
                _ => &[],
            })
            .copied()
    }

    /// Takes a message out that needs no further word to the broker.
    pub fn take_publish(&mut self, number: u64) -> Option<Publishing> {
        let entry = self.entry(number)?;
        if !matches!(entry, Entry::Publish(_)) {
            return None;
        }
        let Entry::Publish(publishing) = std::mem::replace(entry, Entry::Done) else {
            return None;
        };
        self.publishes -= 1;
        self.bytes -= publishing.message.body.len();
        self.trim();
        Some(*publishing)
    }

    pub fn publishing(&mut self, number: u64) -> Option<&Publishing> {
        match self.entry(number)? {
            Entry::Publish(publishing) => Some(publishing),
            _ => None,
        }
    }

    /// Takes the messages out that a confirm is for.
    pub fn confirmed(&mut self, first: u64, last: u64) -> Vec<Publishing> {
        // A broker that errs must not make this long.
        let (first, last) = (first.max(self.first), last.min(self.next.saturating_sub(1)));
        (first..=last).filter_map(|number| self.take_publish(number)).collect()
    }

    /// All settlements up to this one are durable.
    pub fn settled(&mut self, number: u64) {
        let end = number.saturating_add(1).min(self.next);
        for number in self.settled.max(self.first)..end {
            if let Some(entry @ Entry::Settle { .. }) = self.entry(number) {
                *entry = Entry::Done;
                self.settlements -= 1;
            }
        }
        self.settled = self.settled.max(end);
        self.trim();
    }

    /// Takes the question out that was answered.
    pub fn answered(&mut self, call: u32) -> Option<(Question, Asker)> {
        let after = call.wrapping_sub(self::call(self.first)) & !RESTORING;
        let number = self.first + u64::from(after);
        let entry = self.entry(number)?;
        if !matches!(entry, Entry::Ask { .. }) {
            return None;
        }
        let Entry::Ask { question, asker } = std::mem::replace(entry, Entry::Done) else {
            return None;
        };
        self.trim();
        Some((*question, asker))
    }

    /// An entry that was said on this link.
    fn entry(&mut self, number: u64) -> Option<&mut Entry> {
        if number >= self.next {
            return None;
        }
        let index = number.checked_sub(self.first)?;
        self.entries.get_mut(usize::try_from(index).ok()?)
    }

    fn trim(&mut self) {
        while self.first < self.next
            && let Some(Entry::Done) = self.entries.front()
        {
            self.entries.pop_front();
            self.first += 1;
        }
    }
}

/// A request that fails if the exchange does not exist.
pub fn exchange_check(name: &str) -> Question {
    Question::DeclareExchange {
        name: name.to_owned(),
        kind: String::new(),
        passive: true,
        durable: false,
        auto_delete: false,
        internal: false,
        arguments: Default::default(),
    }
}

/// The number of a question on a link.
fn call(number: u64) -> u32 {
    number as u32 & !RESTORING
}
