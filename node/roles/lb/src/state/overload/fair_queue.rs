//! A queue in which client addresses take turns.
//!
//! The lowest [`Class`] goes next, and within it the address with the fewest turns in the current
//! round. Among equals, the oldest request goes first. Under overload the newest does, because its
//! client is most likely still waiting. Without overload, three turns of four go to the
//! oldest request of all, so that none waits much longer than in the order of arrival.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use super::visits::Class;

/// A round lasts at least this long and this many turns.
const ROUND_MS: u64 = 1_000;
const ROUND_TURNS: usize = 32;
/// Bounds the search for an entry that an instance may take.
const MAX_SCAN: usize = 256;

pub type Client = (Class, IpAddr);

/// Identifies an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    client: Client,
    number: u64,
}

pub struct FairQueue<T> {
    /// The entries of each client, by the number of their arrival.
    clients: HashMap<Client, BTreeMap<u64, T>>,
    /// The clients in the order of service: by class, turns, and their next entry.
    order: BTreeSet<(Class, usize, u64, Client)>,
    by_age: BTreeMap<u64, Client>,
    /// The clients by the number of entries, then by the age of the oldest.
    sizes: BTreeSet<(usize, Reverse<u64>, Client)>,
    turns: HashMap<Client, usize>,
    round_turns: usize,
    round_start_ms: u64,
    arrivals: u64,
    is_overloaded: bool,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            clients: HashMap::new(),
            order: BTreeSet::new(),
            by_age: BTreeMap::new(),
            sizes: BTreeSet::new(),
            turns: HashMap::new(),
            round_turns: 0,
            round_start_ms: 0,
            arrivals: 0,
            is_overloaded: false,
        }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.by_age.len()
    }

    /// Under overload, the newest entries go first.
    pub fn set_overloaded(&mut self, is_overloaded: bool) {
        if std::mem::replace(&mut self.is_overloaded, is_overloaded) != is_overloaded {
            self.reorder();
        }
    }

    pub fn push(&mut self, client: Client, entry: T, now_ms: u64) -> Ticket {
        if self.round_turns >= ROUND_TURNS && now_ms >= self.round_start_ms + ROUND_MS {
            (self.round_turns, self.round_start_ms) = (0, now_ms);
            self.turns.clear();
            self.reorder();
        }
        let number = self.arrivals;
        self.arrivals += 1;
        self.by_age.insert(number, client);
        self.unindex(client);
        self.clients.entry(client).or_default().insert(number, entry);
        self.index(client);
        Ticket { client, number }
    }

    /// Removes the next entry that `accepts`, and counts a turn of its client.
    pub fn pop(&mut self, accepts: impl Fn(&T) -> bool) -> Option<T> {
        let of_client = |(.., client): &(Class, usize, u64, Client)| {
            let (client, entries) = (*client, self.clients.get(client).into_iter().flatten());
            let (oldest_first, newest_first) = match self.is_overloaded {
                true => (None, Some(entries.rev())),
                false => (Some(entries), None),
            };
            let entries =
                oldest_first.into_iter().flatten().chain(newest_first.into_iter().flatten());
            entries.map(move |(number, entry)| (Ticket { client, number: *number }, entry))
        };
        let by_age = self.by_age.iter().filter_map(|(&number, &client)| {
            Some((Ticket { client, number }, self.clients.get(&client)?.get(&number)?))
        });
        let is_by_turns = self.is_overloaded || self.round_turns.is_multiple_of(4);
        let oldest = if is_by_turns { 0 } else { MAX_SCAN };
        let by_turns = self.order.iter().flat_map(of_client).take(MAX_SCAN);
        let (ticket, _) = by_age.take(oldest).chain(by_turns).find(|(_, entry)| accepts(entry))?;
        self.unindex(ticket.client);
        *self.turns.entry(ticket.client).or_default() += 1;
        self.round_turns += 1;
        self.remove(ticket)
    }

    /// Removes the oldest entry of the client that has the most.
    pub fn evict(&mut self) -> Option<T> {
        let &(_, Reverse(number), client) = self.sizes.last()?;
        self.remove(Ticket { client, number })
    }

    pub fn remove(&mut self, Ticket { client, number }: Ticket) -> Option<T> {
        self.unindex(client);
        let entries = self.clients.get_mut(&client)?;
        let entry = entries.remove(&number);
        if entries.is_empty() {
            self.clients.remove(&client);
        }
        self.index(client);
        self.by_age.remove(&number);
        entry
    }

    /// The client's turns, the rank of its next entry, its number of entries, and its oldest.
    fn keys(&self, client: Client) -> Option<(usize, u64, usize, u64)> {
        let entries = self.clients.get(&client)?;
        let (oldest, newest) = (*entries.keys().next()?, *entries.keys().next_back()?);
        let rank = if self.is_overloaded { u64::MAX - newest } else { oldest };
        Some((self.turns.get(&client).copied().unwrap_or(0), rank, entries.len(), oldest))
    }

    fn index(&mut self, client: Client) {
        if let Some((turns, rank, size, oldest)) = self.keys(client) {
            self.order.insert((client.0, turns, rank, client));
            self.sizes.insert((size, Reverse(oldest), client));
        }
    }

    fn unindex(&mut self, client: Client) {
        if let Some((turns, rank, size, oldest)) = self.keys(client) {
            self.order.remove(&(client.0, turns, rank, client));
            self.sizes.remove(&(size, Reverse(oldest), client));
        }
    }

    fn reorder(&mut self) {
        let key = |client: &Client| self.keys(*client).map(|it| (client.0, it.0, it.1, *client));
        self.order = self.clients.keys().filter_map(key).collect();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn address(number: u8) -> Client {
        (Class::New, IpAddr::from([192, 0, 2, number]))
    }

    fn queue_of(clients: &[u8]) -> FairQueue<usize> {
        let mut queue = FairQueue::default();
        for (index, client) in clients.iter().enumerate() {
            queue.push(address(*client), index, 0);
        }
        queue
    }

    fn drain(queue: &mut FairQueue<usize>) -> Vec<usize> {
        std::iter::from_fn(|| queue.pop(|_| true)).collect()
    }

    #[test]
    fn every_fourth_turn_goes_to_the_client_with_the_fewest() {
        assert_eq!(drain(&mut queue_of(&[1, 1, 1, 1, 1, 1, 2])), [0, 1, 2, 3, 6, 4, 5]);
    }

    #[test]
    fn under_overload_the_newest_goes_first() {
        let mut queue = queue_of(&[1, 2, 3, 3]);
        queue.set_overloaded(true);
        assert_eq!(drain(&mut queue), [3, 1, 0, 2]);
    }

    #[test]
    fn an_entry_that_is_not_accepted_blocks_no_other() {
        let mut queue = queue_of(&[1, 1, 2]);
        assert_eq!(queue.pop(|index| *index == 1), Some(1));
        assert_eq!(queue.pop(|_| false), None);
        assert_eq!(drain(&mut queue), [0, 2]);
    }

    #[test]
    fn eviction_takes_from_the_client_with_the_most_entries() {
        let mut queue = queue_of(&[1, 2, 2, 3]);
        assert_eq!([queue.evict(), queue.evict()], [Some(1), Some(0)]);
    }

    #[test]
    fn a_flood_from_one_address_gets_only_the_capacity_that_others_leave() {
        let (mut queue, mut served) = (FairQueue::default(), [0; 2]);
        // The capacity is 5 a second. Ten visitors send 4 a second, and a scraper sends 100.
        for tick in 0..10_000_u64 {
            if tick % 25 == 0 {
                queue.push(address((tick / 25 % 10) as u8), 0, tick * 10);
            }
            queue.push(address(99), 1, tick * 10);
            queue.set_overloaded(true);
            if tick % 20 == 0 {
                served[queue.pop(|_| true).unwrap()] += 1;
            }
        }
        assert!(served[0] >= 390 && served[0] + served[1] == 500, "{served:?}");
    }

    proptest! {
        #[test]
        fn every_entry_leaves_exactly_once(steps in prop::collection::vec((0..7, 0..5_u8), 0..300)) {
            let (mut queue, mut tickets, mut left) = (FairQueue::default(), Vec::new(), Vec::new());
            for (time, (step, number)) in (0..).step_by(100).zip(steps) {
                match step {
                    0..3 => tickets.push(queue.push(address(number), tickets.len(), time)),
                    3 => left.extend(queue.pop(|index| index % 5 != usize::from(number))),
                    4 => left.extend(queue.evict()),
                    5 => left.extend(tickets.iter().rev().nth(number.into()).and_then(|it| queue.remove(*it))),
                    _ => queue.set_overloaded(step == 6 && number > 1),
                }
                prop_assert_eq!(queue.len() + left.len(), tickets.len());
            }
            left.extend(drain(&mut queue));
            left.sort_unstable();
            prop_assert_eq!(left, Vec::from_iter(0..tickets.len()));
            prop_assert!(queue.clients.is_empty() && queue.order.is_empty() && queue.sizes.is_empty());
        }
    }
}
