//! Keys that come from the node that had them before, one by one, while clients use them here
//! already. Whatever was written here since is newer.
//!
//! Only clusters of formats 6 and 7 move keys this way; see [`crate::handover`].

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use rung_cache::{Expiry, Hash, Key, List, Object, Set, SortedSet, Text, Value};
use rung_resp::table::{Run, Spec, key_places};
use rung_resp::{Args, DATABASES, OwnArgs, integer, rdb};

use crate::app::State;
use crate::directory::Directory;

/// What a node says with a key that it gives away. No client can say it.
pub const WORD: &[u8] = b"rung.moved";
/// For how many milliseconds after the last key others are expected.
const PATIENCE: u64 = 60_000;
/// Keys whose changes are remembered meanwhile.
const MOST: usize = 1 << 20;

/// See the [module](self).
#[derive(Default)]
pub struct Arrivals {
    /// By which nodes had the keys before: [`Directory::number`].
    from: Vec<u64>,
    /// By hash, what was written since.
    written: HashSet<u64>,
    hasher: RandomState,
    until: u64,
}

impl Arrivals {
    fn hash(&self, database: u8, name: &[u8]) -> u64 {
        self.hasher.hash_one((database, name))
    }

    /// Notes what a command changes. Returns whether keys are still expected.
    fn note_written(&mut self, spec: &Spec, args: Args, database: u8, now: u64) -> bool {
        let places = key_places(spec, args);
        let is_over = now > self.until || self.written.len() > MOST;
        // Such as FLUSHALL. What a script writes it says itself.
        if is_over || places.is_empty() && !matches!(spec.run, Run::Script) {
            return false;
        }
        for place in places {
            self.written.insert(self.hash(database, args.at(place)));
        }
        true
    }
}

impl State {
    /// Other keys belong here from now on than before. Those who had them may send them.
    pub fn expect(&mut self, before: &Directory, now: &Directory) {
        let shared = Arc::clone(&self.arrivals);
        self.keys.before_write = Some(Box::new(move |store, spec, args, database| {
            shared.lock().take_if(|it| !it.note_written(spec, args, database, store.now()));
            Ok(())
        }));
        let mut arrivals = self.arrivals.lock();
        let arrivals = arrivals.get_or_insert_default();
        arrivals.until = self.keys.store.now() + PATIENCE;
        // A node that has just begun does not know what was before.
        arrivals.from.extend([before.number(), now.number_without_here()]);
    }

    pub fn forget_arrivals(&mut self) {
        (self.arrivals, self.keys.before_write) = Default::default();
    }

    /// Takes a key over that another node has sent, if it has nothing newer.
    pub fn take_over(&mut self, args: Args) -> bool {
        let Some(moved) = Moved::read(args) else { return false };
        let (now, key) = (self.keys.store.now(), Key::new(moved.database, moved.name));
        let mut guard = self.arrivals.lock();
        let Some(arrivals) = &mut *guard else { return false };
        let is_expected = now <= arrivals.until && arrivals.from.contains(&moved.from);
        let is_old = arrivals.written.contains(&arrivals.hash(moved.database, moved.name));
        let has_room = args.bytes() <= self.keys.store.longest();
        if !is_expected || is_old || !has_room || self.keys.store.peek(key).is_some() {
            return false;
        }
        arrivals.until = now + PATIENCE;
        // The blocked commands that this key wakes run the write hook.
        drop(guard);
        self.keys.store.put_back(key, moved.object, moved.expiry);
        self.keys.tell_of_changes();
        true
    }
}

/// A key on its way, as words.
pub struct Moved<'a> {
    from: u64,
    pub database: u8,
    pub name: &'a [u8],
    pub expiry: Expiry,
    pub object: Object,
}

/// Says that a key was moved here.
pub fn say(from: u64, key: Key, object: &Object, expiry: Expiry) -> OwnArgs {
    let mut args = OwnArgs::of([WORD]);
    let number = |number: u64| number.to_string().into_bytes();
    args.push(&number(from));
    args.push(&number(key.database.into()));
    args.push(key.name);
    args.push(&number(if let Expiry::At(at) = expiry { at } else { 0 }));
    match object {
        Object::Text(text) => {
            args.push(b"text");
            args.push(&number(text.flags.into()));
            args.push(&text.bytes);
        }
        Object::Hash(hash) => {
            args.push(b"hash");
            hash.iter().for_each(|(field, value)| {
                args.push(field);
                args.push(value);
            });
        }
        Object::List(list) => {
            args.push(b"list");
            list.iter().for_each(|element| args.push(element));
        }
        Object::Set(set) => {
            args.push(b"set");
            set.iter().for_each(|member| args.push(member));
        }
        Object::SortedSet(set) => {
            args.push(b"sorted");
            set.iter().for_each(|(member, score)| {
                args.push(member);
                args.push(&score.to_be_bytes());
            });
        }
        Object::Stream(_) => {
            args.push(b"stream");
            args.push(&rdb::encode(Value::Object(object)));
        }
    }
    args
}

impl<'a> Moved<'a> {
    pub fn read(args: Args<'a>) -> Option<Self> {
        let number = |place: usize| integer(args.get(place)?);
        let unsigned = |place: usize| std::str::from_utf8(args.get(place)?).ok()?.parse().ok();
        let expires: u64 = unsigned(4)?;
        let database = number(2).and_then(|number| u8::try_from(number).ok());
        let database = database.filter(|database| *database < DATABASES)?;
        let mut words = args.from(6);
        let object = match args.get(5)? {
            b"text" => {
                let flags = u32::try_from(number(6)?).ok()?;
                Object::Text(Text { bytes: args.get(7)?.to_vec(), flags })
            }
            b"hash" => {
                let mut hash = Hash::default();
                while let (Some(field), Some(value)) = (words.next(), words.next()) {
                    hash.set(field, value);
                }
                Object::Hash(hash)
            }
            b"list" => {
                let mut list = List::default();
                words.for_each(|element| list.push_back(element));
                Object::List(list)
            }
            b"set" => {
                let mut set = Set::default();
                words.for_each(|member| _ = set.add(member));
                Object::Set(set)
            }
            b"sorted" => {
                let mut set = SortedSet::default();
                while let (Some(member), Some(score)) = (words.next(), words.next()) {
                    set.set(member, f64::from_be_bytes(score.try_into().ok()?));
                }
                Object::SortedSet(set)
            }
            b"stream" => rdb::decode(args.get(6)?, usize::MAX).ok()?,
            _ => return None,
        };
        let expiry = if expires == 0 { Expiry::Never } else { Expiry::At(expires) };
        Some(Self { from: unsigned(1)?, database, name: args.get(3)?, expiry, object })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_value_arrives_as_it_was() {
        let (mut hash, mut list) = (Hash::default(), List::default());
        let (mut set, mut sorted) = (Set::default(), SortedSet::default());
        for number in 0..200_u32 {
            let word = number.to_be_bytes();
            hash.set(&word, b"");
            list.push_back(&word);
            set.add(&word);
            sorted.set(&word, f64::from(number) / 7.0);
        }
        let text = Object::Text(Text { bytes: vec![0, 13, 10, 255], flags: 7 });
        for object in [
            text,
            Object::Hash(hash),
            Object::List(list),
            Object::Set(set),
            Object::SortedSet(sorted),
        ] {
            let said = say(u64::MAX, Key::new(3, b"a b"), &object, Expiry::At(77));
            let moved = Moved::read(said.args()).unwrap();
            assert_eq!((moved.from, moved.database, moved.name), (u64::MAX, 3, &b"a b"[..]));
            let again = say(moved.from, Key::new(3, b"a b"), &moved.object, moved.expiry);
            let words = |args: &OwnArgs| -> Vec<Vec<u8>> {
                args.args().from(0).map(<[u8]>::to_vec).collect()
            };
            assert_eq!(words(&said), words(&again));
        }
    }

    #[test]
    fn other_words_are_no_key() {
        for line in [
            "rung.moved",
            "rung.moved 1 0 key 0 text",
            "rung.moved 1 0 key 0 text -1 x",
            "rung.moved 1 999 key 0 text 0 x",
            "rung.moved 1 0 key never text 0 x",
            "rung.moved 1 0 key 0 sorted a 1.5",
            "rung.moved 1 0 key 0 stream",
        ] {
            let mut args = OwnArgs::default();
            line.split(' ').for_each(|word| args.push(word.as_bytes()));
            assert!(Moved::read(args.args()).is_none(), "{line}");
        }
    }
}
