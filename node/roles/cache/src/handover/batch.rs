//! Keys with their values as one byte string: for each key a word count, then length-prefixed
//! words.

use rung_cache::{Expiry, Key, Object};
use rung_resp::{Args, Span};

use super::words::{self, Moved};

pub fn push(batch: &mut Vec<u8>, key: Key, object: &Object, expiry: Expiry) {
    let words = words::say(key, object, expiry);
    batch.extend_from_slice(&(words.args().len() as u32).to_be_bytes());
    for word in words.args().from(0) {
        batch.extend_from_slice(&(word.len() as u32).to_be_bytes());
        batch.extend_from_slice(word);
    }
}

/// Passes each key to `accept`. Returns `None` at the first malformed one.
pub fn read(mut batch: &[u8], mut accept: impl FnMut(Moved)) -> Option<()> {
    let mut spans: Vec<Span> = Vec::new();
    while !batch.is_empty() {
        let number = |at: u32| Some(u32::from_be_bytes(*batch.get(at as usize..)?.first_chunk()?));
        let mut end = 4_u32;
        spans.clear();
        for _ in 0..number(0)? {
            let start = end.checked_add(4)?;
            end = start.checked_add(number(end)?)?;
            spans.push((start, end));
        }
        let (words, rest) = batch.split_at_checked(end as usize)?;
        accept(Moved::read(Args::new(words, &spans))?);
        batch = rest;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rung_cache::Text;

    use super::*;

    proptest! {
        #[test]
        fn batches_round_trip_and_damaged_ones_do_not_panic(
            names in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..9), 1..5),
            place: prop::sample::Index,
            byte: u8,
        ) {
            let mut batch = Vec::new();
            for name in &names {
                let text = Object::Text(Text { bytes: name.clone(), flags: 3 });
                push(&mut batch, Key::new(2, name), &text, Expiry::At(9));
            }
            let mut found = Vec::new();
            prop_assert!(read(&batch, |key| found.push(key.name.to_vec())).is_some());
            prop_assert_eq!(found, names);
            prop_assert!(read(&batch[..batch.len() - 1], |_| ()).is_none());
            let place = place.index(batch.len());
            batch[place] = byte;
            read(&batch, |key| assert!(key.database < 16));
        }
    }
}
