//! Blocked commands. One runs again when a key that it waits for has a value of the right type.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use rung_cache::{Key, Kind, Value};
use rung_proto::NodeId;
use tokio::sync::oneshot;

use crate::commands::OwnKey;
use crate::commands::table::{self, Spec};
use crate::protocol::{Args, Outcome, OwnArgs, Refusal, Reply};
use crate::state::{Receipt, State};

/// The ID of a client, with its node if that is another one.
pub type ClientId = (Option<NodeId>, u64);

/// A command that waits until there is something for it.
pub struct Waiter {
    pub client: ClientId,
    pub args: OwnArgs,
    pub spec: &'static Spec,
    pub database: u8,
    pub protocol: u8,
    /// Its reply goes there.
    pub answer: oneshot::Sender<Vec<u8>>,
    /// Lacks only the reply.
    pub receipt: Option<Receipt>,
}

/// Commands that wait, the longest first.
#[derive(Default)]
pub struct Waiters {
    all: BTreeMap<u64, Waiter>,
    /// The awaited type and the number of each command.
    by_key: HashMap<OwnKey, BTreeSet<(u8, u64)>>,
    by_client: HashMap<ClientId, u64>,
    last: u64,
}

impl Waiters {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// The oldest command, from a number on, that waits for a key to have this type.
    fn first(&self, key: &OwnKey, kind: Kind, from: u64) -> Option<u64> {
        let mut waiters = self.by_key.get(key)?.range((kind as u8, from)..=(kind as u8, u64::MAX));
        waiters.next().map(|(_, number)| *number)
    }

    /// The number of a client's blocked command.
    pub fn of_client(&self, client: ClientId) -> Option<u64> {
        self.by_client.get(&client).copied()
    }
}

impl State {
    /// Runs the commands that wait for a key that has changed.
    pub(crate) fn wake_waiters(&mut self, key: &OwnKey) {
        if self.valid_effects.is_some() {
            return;
        }
        let name = Key::new(key.0, &key.1);
        for kind in [Kind::Stream, Kind::List, Kind::SortedSet] {
            let mut from = 0;
            // Pops stop when the key is empty. Readers of a stream must also learn of its deletion.
            while let Some(number) = self.waiters.first(key, kind, from)
                && (kind == Kind::Stream || self.store.peek(name).map(Value::kind) == Some(kind))
            {
                self.try_again(number, name);
                from = number + 1;
            }
        }
    }

    fn try_again(&mut self, number: u64, key: Key) {
        let Some(waiter) = self.waiters.all.remove(&number) else { return };
        let mut reply = Reply::new(waiter.protocol);
        if !waiter.answer.is_closed() {
            match self.serve(&waiter, key, &mut reply) {
                Ok(()) => {}
                Err(Refusal::Waits(_)) => {
                    self.waiters.all.insert(number, waiter);
                    return;
                }
                Err(refusal) => reply.error(&refusal.to_string()),
            }
        }
        self.unlist(number, &waiter);
        if let Some(receipt) = waiter.receipt
            && waiter.spec.is(table::WRITES)
            && !reply.out.is_empty()
        {
            self.keep_receipt(Receipt { output: reply.out.clone(), ..receipt });
        }
        // Whoever has gone away misses nothing.
        let _ = waiter.answer.send(reply.out);
    }

    /// Runs a blocked command on one of its keys. The types of the others do not matter.
    fn serve(&mut self, waiter: &Waiter, key: Key, reply: &mut Reply) -> Outcome {
        let is_group = waiter.spec.name == "xreadgroup";
        if self.store.peek(key).map(Value::kind) != Some(awaited_kind(waiter.spec)) {
            let is_gone = Refusal::text("UNBLOCKED the stream key no longer exists");
            return Err(if is_group { is_gone } else { Refusal::Waits(0) });
        }
        let args = narrow(waiter.spec, waiter.args.args(), key.name);
        let was_admitted = std::mem::replace(&mut self.is_admitted, true);
        // It is not part of the request that has woken it.
        let request = self.request.take();
        let outcome = self.execute(waiter.spec, args.args(), waiter.database, reply);
        (self.is_admitted, self.request) = (was_admitted, request);
        match outcome {
            Err(Refusal::Other(text)) if text.starts_with("NOGROUP") => Err(Refusal::text(
                "NOGROUP the consumer group this client was blocked on no longer exists",
            )),
            outcome => outcome,
        }
    }

    /// Lets a command wait. The number is for [`State::give_up`].
    pub fn wait(&mut self, waiter: Waiter) -> u64 {
        self.mark_queues(waiter.spec, waiter.args.args(), waiter.database);
        self.waiters.last += 1;
        let number = self.waiters.last;
        for key in keys(&waiter) {
            self.store.observed.observe(Key::new(key.0, &key.1));
            self.waiters
                .by_key
                .entry(key)
                .or_default()
                .insert((awaited_kind(waiter.spec) as u8, number));
        }
        self.waiters.by_client.insert(waiter.client, number);
        self.waiters.all.insert(number, waiter);
        number
    }

    fn remove_waiter(&mut self, number: u64) -> Option<Waiter> {
        let waiter = self.waiters.all.remove(&number)?;
        self.unlist(number, &waiter);
        Some(waiter)
    }

    /// A command does not wait any more. Whether it still did: if not, its reply was sent.
    pub fn give_up(&mut self, number: u64) -> bool {
        self.remove_waiter(number).is_some()
    }

    /// Ends a client's blocked command with an error, or as if it had timed out. Returns whether
    /// it had one.
    pub fn unblock(&mut self, client: ClientId, error: Option<&str>) -> bool {
        let waiter = self.waiters.of_client(client).and_then(|number| self.remove_waiter(number));
        let Some(waiter) = waiter else { return false };
        let mut reply = Reply::new(waiter.protocol);
        match error {
            Some(error) => reply.error(error),
            None => reply.null_array(),
        }
        waiter.answer.send(reply.out).is_ok()
    }

    /// Ends the wait of blocked commands that use a matching key. Their sessions repeat them.
    pub fn interrupt_waiters(&mut self, matches: impl Fn(&[u8]) -> bool) {
        let affected = self.waiters.all.iter().filter(|(_, waiter)| {
            let args = waiter.args.args();
            table::key_places(waiter.spec, args).into_iter().any(|place| matches(args.at(place)))
        });
        for number in affected.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.give_up(number);
        }
    }

    fn unlist(&mut self, number: u64, waiter: &Waiter) {
        if self.waiters.of_client(waiter.client) == Some(number) {
            self.waiters.by_client.remove(&waiter.client);
        }
        for key in keys(waiter) {
            self.store.observed.forget(Key::new(key.0, &key.1));
            if let Some(numbers) = self.waiters.by_key.get_mut(&key) {
                numbers.remove(&(awaited_kind(waiter.spec) as u8, number));
                if numbers.is_empty() {
                    self.waiters.by_key.remove(&key);
                }
            }
        }
    }
}

fn awaited_kind(spec: &Spec) -> Kind {
    match spec.name.as_bytes() {
        [b'x', ..] => Kind::Stream,
        [b'b', b'z', ..] => Kind::SortedSet,
        _ => Kind::List,
    }
}

/// The positions of the keys that a command waits for. A destination is not among them.
fn awaited_places(spec: &Spec, args: Args) -> Vec<usize> {
    let mut places = table::key_places(spec, args);
    if matches!(spec.name, "blmove" | "brpoplpush") {
        places.truncate(1);
    }
    places
}

/// The keys that a command waits for, each once.
fn keys(waiter: &Waiter) -> Vec<OwnKey> {
    let args = waiter.args.args();
    let places = awaited_places(waiter.spec, args).into_iter();
    let mut keys: Vec<OwnKey> = places.map(|it| (waiter.database, args.at(it).into())).collect();
    keys.sort();
    keys.dedup();
    keys
}

/// A blocking command without the keys other than `name`.
fn narrow(spec: &Spec, args: Args, name: &[u8]) -> OwnArgs {
    let places = awaited_places(spec, args);
    let kept = places.iter().copied().find(|place| args.at(*place) == name);
    let is_dropped = |place: usize| places.binary_search(&place).is_ok() && Some(place) != kept;
    let has_ids = awaited_kind(spec) == Kind::Stream;
    let mut narrowed = OwnArgs::default();
    for (place, word) in args.from(0).enumerate() {
        if place == 2 && spec.name.ends_with("mpop") {
            narrowed.push(b"1");
        } else if !(is_dropped(place) || has_ids && is_dropped(place.saturating_sub(places.len())))
        {
            narrowed.push(word);
        }
    }
    narrowed
}
