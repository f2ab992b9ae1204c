//! What nodes ask each other for `ctl cache top`: the keys that are used most, and the largest.

use std::cmp::Reverse;

use rung_cache::Key;

use crate::commands::{Call, OwnKey};
use crate::protocol::{Outcome, Refusal, is};

/// Keys that each node names.
const NAMED: usize = 50;
/// Keys that are looked at for one reply.
const AT_ONCE: usize = 1_000;

/// Begins to count, or ends it: the keys, each behind its commands, its size and its database;
/// the first one stands for all.
pub fn count(call: &mut Call) -> Outcome {
    if is(call.arg(1), "begin") {
        call.counts.begin(call.store.now());
        call.reply.array(0);
        return Ok(());
    }
    let (keys, all) = call.counts.end(NAMED);
    call.reply.array(keys.len() + 1);
    call.reply.bulk(format!("{all} 0 0 ").as_bytes());
    for (key, count) in keys {
        // One that was asked for need not be there.
        let size = call.store.size_of(Key::new(key.0, &key.1)).unwrap_or(0);
        say(call, count.into(), size, &key);
    }
    Ok(())
}

/// The largest keys of a part of all, in the same form. It goes through them as SCAN does.
pub fn largest(call: &mut Call) -> Outcome {
    let cursor = std::str::from_utf8(call.arg(1)).ok().and_then(|it| it.parse().ok());
    let cursor = cursor.ok_or(Refusal::text("ERR invalid cursor"))?;
    let (keys, next) = call.store.scan(cursor, AT_ONCE);
    let keys: Vec<OwnKey> = keys.map(|key| (key.database, key.name.into())).collect();
    let sizes = keys.into_iter().map(|key| {
        let size = call.store.size_of(Key::new(key.0, &key.1)).unwrap_or(0);
        (size, key)
    });
    let mut sizes: Vec<_> = sizes.collect();
    sizes.sort_by_key(|(size, _)| Reverse(*size));
    sizes.truncate(NAMED);
    call.reply.array(2);
    call.reply.bulk_int(next.unwrap_or(0).into());
    call.reply.array(sizes.len());
    sizes.into_iter().for_each(|(size, key)| say(call, 0, size, &key));
    Ok(())
}

fn say(call: &mut Call, count: u64, size: usize, (database, name): &OwnKey) {
    let text = [format!("{count} {size} {database} ").as_bytes(), name].concat();
    call.reply.bulk(&text);
}
