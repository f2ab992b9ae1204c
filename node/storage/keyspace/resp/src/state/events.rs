//! Keyspace notifications. The store journals what happens to keys, and the command that caused
//! a change determines the name of the event.

use std::fmt;

use rung_cache::{Change, Key};

use crate::commands::table::{self, Spec};
use crate::protocol::{Args, is, number};
use crate::state::State;
use crate::state::signals::Signal;

/// The letters of `notify-keyspace-events`, in the order of their bits.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";
/// `A` stands for the first ten.
const ALL: u16 = (1 << 10) - 1;
/// How often the setting is repeated, for nodes that have started since it was set.
const ANNOUNCE_MS: u64 = 2_000;

/// The value of `notify-keyspace-events`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Classes(pub u16);

fn bit(letter: u8) -> Option<u16> {
    LETTERS.iter().position(|it| *it == letter).map(|place| 1 << place)
}

impl Classes {
    pub fn parse(text: &[u8]) -> Option<Self> {
        let bits = |letter: u8| if letter == b'A' { Some(ALL) } else { bit(letter) };
        text.iter().try_fold(0, |all, letter| Some(all | bits(*letter)?)).map(Self)
    }

    fn has(self, letter: u8) -> bool {
        bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let (all, rest) =
            if self.0 & ALL == ALL { ("A", Self(self.0 & !ALL)) } else { ("", *self) };
        let letters = LETTERS.iter().filter(|letter| rest.has(**letter));
        write!(formatter, "{all}{}", letters.map(|letter| char::from(*letter)).collect::<String>())
    }
}

/// An app's setting. Nodes adopt the one with the greatest version.
#[derive(Default)]
pub struct Events {
    pub classes: Classes,
    /// When it was set, in milliseconds since 1970; 0 if never.
    version: u64,
    announced_at: u64,
}

/// The letter of its class, and its name.
type Event = (u8, &'static str);

impl State {
    /// CONFIG SET.
    pub fn set_event_classes(&mut self, classes: Classes) {
        let version = self.store.now().max(self.events.version.saturating_add(1));
        self.adopt_event_classes(version, classes);
        self.events.announced_at = 0;
        self.announce_event_classes();
    }

    pub fn adopt_event_classes(&mut self, version: u64, classes: Classes) {
        if (version, classes) > (self.events.version, self.events.classes) {
            self.publish_events(None);
            (self.events.version, self.events.classes) = (version, classes);
            self.store.observed.keep_journal(classes.has(b'K') || classes.has(b'E'));
        }
    }

    /// Sends the setting to the other nodes, if that is due.
    pub fn announce_event_classes(&mut self) {
        let Events { classes, version, announced_at } = self.events;
        if version > 0 && self.store.now() >= announced_at + ANNOUNCE_MS {
            self.events.announced_at = self.store.now();
            self.signal(&Signal::EventClasses { version, classes });
        }
    }

    /// Publishes the journal. Without a command, only expiry and eviction are events: other
    /// changes are keys that move between nodes.
    #[cold]
    pub(crate) fn publish_events(&mut self, command: Option<(&Spec, Args)>) {
        let mut journal = self.store.observed.take_journal();
        if command.is_some_and(|(spec, args)| move_ends(spec, args).is_some()) {
            // Redis reports the push before the pop.
            journal.reverse();
        }
        for ((database, name), change) in journal {
            let events = match (change, command) {
                (Change::Expired, _) => vec![(b'x', "expired")],
                (Change::Evicted, _) => vec![(b'e', "evicted")],
                (_, Some((spec, args))) => events_of(spec, args, &name, change),
                (_, None) => continue,
            };
            events.into_iter().for_each(|event| self.notify(Key::new(database, &name), event));
        }
    }

    fn notify(&mut self, key: Key, (class, event): Event) {
        let (classes, event) = (self.events.classes, event.as_bytes());
        for (letter, kind, subject, text) in
            [(b'K', "keyspace", key.name, event), (b'E', "keyevent", event, key.name)]
        {
            if classes.has(class) && classes.has(letter) {
                let channel =
                    [format!("__{kind}@{}__:", key.database).as_bytes(), subject].concat();
                self.channels.publish(&channel, text);
                let has_counts = self.is_coordinated();
                if !has_counts || self.channels.subscribers.receivers(&channel) > 0 {
                    self.copies.tell_others(&channel, text);
                }
            }
        }
    }
}

/// For a command that moves an element between lists, whether it pops and pushes on the left.
fn move_ends(spec: &Spec, args: Args) -> Option<(bool, bool)> {
    match spec.name {
        "lmove" | "blmove" => Some((is(args.at(3), "left"), is(args.at(4), "left"))),
        "rpoplpush" | "brpoplpush" => Some((false, true)),
        _ => None,
    }
}

fn events_of(spec: &Spec, args: Args, key: &[u8], change: Change) -> Vec<Event> {
    match (change, spec.name) {
        (Change::Created, _) => [vec![(b'n', "new")], write_events(spec, args, key)].concat(),
        (Change::Written, _) => write_events(spec, args, key),
        (Change::Emptied, _) => [write_events(spec, args, key), vec![(b'g', "del")]].concat(),
        (Change::Removed, "rename" | "renamenx") => vec![(b'g', "rename_from")],
        (Change::Removed, "move") => vec![(b'g', "move_from")],
        (Change::Removed, "flushdb") => Vec::new(),
        (Change::Removed, _) => vec![(b'g', "del")],
        (Change::TtlSet, _) => vec![(b'g', "expire")],
        (Change::TtlRemoved, _) => vec![(b'g', "persist")],
        (Change::Named(name), _) => vec![(b't', name)],
        (Change::Missed, _) if spec.is(table::READS) => vec![(b'm', "keymiss")],
        (Change::Missed | Change::Expired | Change::Evicted, _) => Vec::new(),
    }
}

/// The events of a command that has written a key. Stream commands name their own.
fn write_events(spec: &Spec, args: Args, key: &[u8]) -> Vec<Event> {
    let has_option = |from: usize, options: &[&str]| {
        args.from(from).any(|word| options.iter().any(|option| is(word, option)))
    };
    let pop = |is_left| (b'l', if is_left { "lpop" } else { "rpop" });
    if let Some((from_left, to_left)) = move_ends(spec, args) {
        let events = [(2, (b'l', if to_left { "lpush" } else { "rpush" })), (1, pop(from_left))];
        return events.iter().filter(|(at, _)| args.at(*at) == key).map(|it| it.1).collect();
    }
    // The options of the MPOP commands follow their keys.
    let after_keys = || table::key_places(spec, args).last().map_or(0, |last| last + 1);
    let event = match spec.name {
        "setex" | "psetex" => return vec![(b'$', "set"), (b'g', "expire")],
        "set" if has_option(3, &["ex", "px", "exat", "pxat"]) => {
            return vec![(b'$', "set"), (b'g', "expire")];
        }
        "lmpop" | "blmpop" => pop(has_option(after_keys(), &["left"])),
        "zmpop" | "bzmpop" if has_option(after_keys(), &["min"]) => (b'z', "zpopmin"),
        "zmpop" | "bzmpop" => (b'z', "zpopmax"),
        "smove" => (b's', if args.at(1) == key { "srem" } else { "sadd" }),
        "zadd" => {
            let mut options = args.from(2).take_while(|word| number::float(word).is_none());
            let is_increment = options.any(|word| is(word, "incr"));
            (b'z', if is_increment { "zincr" } else { "zadd" })
        }
        name => return plain_event(name).into_iter().collect(),
    };
    vec![event]
}

fn plain_event(command: &'static str) -> Option<Event> {
    Some(match command {
        "set" | "setnx" | "getset" | "mset" | "msetnx" | "bitop" | "texts.put" => (b'$', "set"),
        "incr" | "decr" | "incrby" | "decrby" | "texts.add" | "texts.subtract" => (b'$', "incrby"),
        "append" | "setrange" | "incrbyfloat" => (b'$', command),
        "setbit" | "bitfield" => (b'$', "setbit"),
        "pfadd" | "pfmerge" => (b'$', "pfadd"),
        "hmset" | "hsetnx" => (b'h', "hset"),
        "lpushx" => (b'l', "lpush"),
        "rpush" | "rpushx" => (b'l', "rpush"),
        "blpop" => (b'l', "lpop"),
        "rpop" | "brpop" => (b'l', "rpop"),
        "sort" => (b'l', "sortstore"),
        "geoadd" => (b'z', "zadd"),
        "zincrby" => (b'z', "zincr"),
        "bzpopmin" | "bzpopmax" => (b'z', &command[1..]),
        "georadius" | "georadiusbymember" => (b'z', "georadiusstore"),
        "geosearchstore" => (b'z', command),
        "rename" | "renamenx" => (b'g', "rename_to"),
        "move" => (b'g', "move_to"),
        "copy" => (b'g', "copy_to"),
        "restore" => (b'g', command),
        // The other commands of these types begin with the letter of their class.
        _ => (command.bytes().next().filter(|class| b"hlsz".contains(class))?, command),
    })
}
