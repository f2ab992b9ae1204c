//! A key with its value, as the words of a batch.

use rung_cache::{Expiry, Hash, Key, List, Object, Set, SortedSet, Text, Value};
use rung_resp::{Args, DATABASES, OwnArgs, integer, rdb};

/// Every key begins with these words. They carry nothing, but the previous release parses them.
const PREFIX: [&[u8]; 2] = [b"rung.moved", b"0"];

/// A key on its way, as words.
pub struct Moved<'a> {
    pub database: u8,
    pub name: &'a [u8],
    pub expiry: Expiry,
    pub object: Object,
}

/// Says that a key was moved here.
pub fn say(key: Key, object: &Object, expiry: Expiry) -> OwnArgs {
    let mut args = OwnArgs::of(PREFIX);
    let number = |number: u64| number.to_string().into_bytes();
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
        Some(Self { database, name: args.get(3)?, expiry, object })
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
            let said = say(Key::new(3, b"a b"), &object, Expiry::At(77));
            let moved = Moved::read(said.args()).unwrap();
            assert_eq!((moved.database, moved.name), (3, &b"a b"[..]));
            let again = say(Key::new(3, b"a b"), &moved.object, moved.expiry);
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
