//! Channels that a client listens to.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::commands::subcommands::help;
use crate::protocol::{Args, Refusal};
use crate::session::{Session, Subscriber};
use crate::state::State;
use crate::state::channels::{Mailbox, Message, sharded};

/// What a client subscribes to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Channel,
    Pattern,
    Shard,
}

impl Target {
    const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];

    /// The name under which the app's channels have a subscription.
    fn registered(self, name: &[u8]) -> Vec<u8> {
        if self == Self::Shard { sharded(name) } else { name.to_vec() }
    }
}

#[derive(Default)]
pub struct Listening {
    /// By [`Target`].
    names: [BTreeSet<Box<[u8]>>; 3],
    mailbox: Option<(Mailbox, mpsc::Receiver<Message>)>,
}

impl Listening {
    pub fn is_listening(&self) -> bool {
        self.counts() != [0; 3]
    }

    /// The numbers of channels, patterns and shard channels.
    pub fn counts(&self) -> [usize; 3] {
        self.names.each_ref().map(BTreeSet::len)
    }

    pub fn names(&self) -> [Vec<Bytes>; 3] {
        self.names.each_ref().map(|names| names.iter().cloned().map(Bytes::from).collect())
    }

    /// Where messages for the client go.
    pub fn mailbox(&mut self) -> &Mailbox {
        &self.mailbox.get_or_insert_with(Mailbox::new).0
    }

    pub fn messages(&mut self) -> Option<&mut mpsc::Receiver<Message>> {
        self.mailbox.as_mut().map(|(_, messages)| messages)
    }

    pub fn has_lost(&self) -> bool {
        self.mailbox.as_ref().is_some_and(|(mailbox, _)| mailbox.has_lost())
    }
}

impl Session {
    pub fn is_listening(&self) -> bool {
        self.listening.is_listening()
    }

    /// Takes over subscriptions from the previous primary, without confirming them.
    pub fn resubscribe(&mut self, subscriber: &Subscriber, state: &mut State) {
        for (target, names) in Target::ALL.into_iter().zip(&subscriber.names) {
            for name in names {
                self.listen(name, target, state);
            }
        }
    }

    fn listen(&mut self, name: &[u8], target: Target, state: &mut State) {
        let (mailbox, is_pattern) = (self.listening.mailbox(), target == Target::Pattern);
        state.channels.listen(self.id, &target.registered(name), is_pattern, mailbox);
        self.listening.names[target as usize].insert(name.into());
    }

    /// Confirms a command for one name.
    fn tell_listening(&mut self, args: Args, target: Target, name: Option<&[u8]>) {
        let [channels, patterns, shards] = self.listening.counts();
        self.reply.push(3);
        self.reply.bulk(&args.at(0).to_ascii_lowercase());
        self.reply.bulk_or_null(name);
        self.reply.count(if target == Target::Shard { shards } else { channels + patterns });
    }

    pub(super) fn subscribe(&mut self, args: Args, target: Target, state: &mut State) {
        for name in args.from(1) {
            self.listen(name, target, state);
            self.tell_listening(args, target, Some(name));
        }
        self.tell_info(state);
    }

    pub(super) fn unsubscribe(&mut self, args: Args, target: Target, state: &mut State) {
        let names: Vec<Box<[u8]>> = if args.len() > 1 {
            args.from(1).map(Box::from).collect()
        } else {
            self.listening.names[target as usize].iter().cloned().collect()
        };
        if names.is_empty() {
            return self.tell_listening(args, target, None);
        }
        for name in names {
            state.channels.leave(self.id, &target.registered(&name), target == Target::Pattern);
            self.listening.names[target as usize].remove(&name);
            self.tell_listening(args, target, Some(&name));
        }
        self.tell_info(state);
    }

    pub(super) fn stop_listening(&mut self, state: &mut State) {
        let Listening { names, .. } = std::mem::take(&mut self.listening);
        for (target, names) in Target::ALL.into_iter().zip(names) {
            for name in names {
                state.channels.leave(self.id, &target.registered(&name), target == Target::Pattern);
            }
        }
    }

    pub(super) fn pubsub(&mut self, args: Args, state: &mut State) {
        let part = args.at(1).to_ascii_lowercase();
        let target = if part.starts_with(b"shard") { Target::Shard } else { Target::Channel };
        match &*part {
            b"channels" | b"shardchannels" if args.len() > 3 => {
                self.reply.error(&Refusal::subcommand(args).to_string());
            }
            b"channels" | b"shardchannels" => {
                let names = state.channels.names(target == Target::Shard, args.get(2));
                self.reply.array(names.len());
                names.iter().for_each(|name| self.reply.bulk(name));
            }
            b"numsub" | b"shardnumsub" => {
                self.reply.array((args.len() - 2) * 2);
                for name in args.from(2) {
                    self.reply.bulk(name);
                    self.reply.count(state.channels.listeners(&target.registered(name)));
                }
            }
            b"numpat" => self.reply.count(state.channels.totals.patterns),
            _ => help(args, &mut self.reply),
        }
    }
}
