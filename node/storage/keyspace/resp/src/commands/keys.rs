//! Keys, whatever they have.

use rung_cache::{Collection, Expiry, Key, Kind, Object, Store, Value};

use crate::commands::{Call, subcommands};
use crate::protocol::{Outcome, Refusal, is, matches, number};

/// How many databases there are.
pub const DATABASES: u8 = 16;

pub fn del(call: &mut Call) -> Outcome {
    let removed = call.args.from(1).filter(|name| call.store.remove(call.key_of(name))).count();
    call.reply.count(removed);
    Ok(())
}

pub fn exists(call: &mut Call) -> Outcome {
    let mut there = 0;
    for name in call.args.from(1) {
        there += usize::from(call.store.get(call.key_of(name)).is_some());
    }
    call.reply.count(there);
    Ok(())
}

pub fn touch(call: &mut Call) -> Outcome {
    let there = call.args.from(1).filter(|name| call.store.touch_key(call.key_of(name))).count();
    call.reply.count(there);
    Ok(())
}

pub fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Text => "string",
        Kind::Hash => "hash",
        Kind::List => "list",
        Kind::Set => "set",
        Kind::SortedSet => "zset",
        Kind::Stream => "stream",
    }
}

pub fn kind(call: &mut Call) -> Outcome {
    let kind = call.store.peek(call.key(1)).map(Value::kind);
    call.reply.simple(kind.map_or("none", kind_name));
    Ok(())
}

pub fn expire(call: &mut Call) -> Outcome {
    expire_at(call, 1000, true)
}

pub fn pexpire(call: &mut Call) -> Outcome {
    expire_at(call, 1, true)
}

pub fn expireat(call: &mut Call) -> Outcome {
    expire_at(call, 1000, false)
}

pub fn pexpireat(call: &mut Call) -> Outcome {
    expire_at(call, 1, false)
}

fn expire_at(call: &mut Call, unit: i64, is_relative: bool) -> Outcome {
    let key = call.key(1);
    let (mut only_new, mut only_old, mut only_later, mut only_sooner) =
        (false, false, false, false);
    for option in call.args.from(3) {
        match option {
            it if is(it, "nx") => only_new = true,
            it if is(it, "xx") => only_old = true,
            it if is(it, "gt") => only_later = true,
            it if is(it, "lt") => only_sooner = true,
            other => {
                let text = format!("ERR Unsupported option {}", String::from_utf8_lossy(other));
                return Err(Refusal::Other(text.into()));
            }
        }
    }
    if only_new && (only_old || only_later || only_sooner) {
        let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
        return Err(Refusal::text(text));
    }
    if only_later && only_sooner {
        let text = "ERR GT and LT options at the same time are not compatible";
        return Err(Refusal::text(text));
    }
    let now = call.store.now();
    let since = if is_relative { now as i64 } else { 0 };
    let time = call.integer(2)?.checked_mul(unit).and_then(|time| time.checked_add(since));
    let time = time.ok_or_else(|| Refusal::ExpireTime(call.name()))?;
    let Some(old) = call.store.expires(key) else {
        call.reply.flag(false);
        return Ok(());
    };
    let old_time = if old == 0 { i64::MAX } else { old as i64 };
    let is_allowed = !(only_new && old != 0
        || only_old && old == 0
        || only_later && time <= old_time
        || only_sooner && time >= old_time);
    if is_allowed {
        match u64::try_from(time) {
            Ok(time) if time > now => _ = call.store.expire(key, time),
            _ => _ = call.store.remove(key),
        }
    }
    call.reply.flag(is_allowed);
    Ok(())
}

pub fn persist(call: &mut Call) -> Outcome {
    let key = call.key(1);
    let expires = call.store.expires(key).is_some_and(|time| time != 0);
    if expires {
        call.store.expire(key, 0);
    }
    call.reply.flag(expires);
    Ok(())
}

/// -2 without a key, -1 if it does not expire, or what the time is told as.
fn time_of(call: &mut Call, tell: impl Fn(u64, u64) -> u64) -> Outcome {
    let now = call.store.now();
    call.reply.int(match call.store.expires(call.key(1)) {
        None => -2,
        Some(0) => -1,
        Some(time) => tell(time, now) as i64,
    });
    Ok(())
}

pub fn ttl(call: &mut Call) -> Outcome {
    time_of(call, |time, now| (time - now + 500) / 1000)
}

pub fn pttl(call: &mut Call) -> Outcome {
    time_of(call, |time, now| time - now)
}

pub fn expiretime(call: &mut Call) -> Outcome {
    time_of(call, |time, _| (time + 500) / 1000)
}

pub fn pexpiretime(call: &mut Call) -> Outcome {
    time_of(call, |time, _| time)
}

pub fn rename(call: &mut Call) -> Outcome {
    if !call.store.rename(call.key(1), call.key(2)) {
        return Err(Refusal::NoKey);
    }
    call.reply.ok();
    Ok(())
}

pub fn renamenx(call: &mut Call) -> Outcome {
    let (from, to) = (call.key(1), call.key(2));
    if call.store.peek(from).is_none() {
        return Err(Refusal::NoKey);
    }
    call.reply.flag(call.store.peek(to).is_none() && call.store.rename(from, to));
    Ok(())
}

fn database(word: &[u8]) -> Result<u8, Refusal> {
    let number = number::integer(word).ok_or(Refusal::NotAnInteger)?;
    let number = u8::try_from(number).ok().filter(|number| *number < DATABASES);
    number.ok_or(Refusal::text("ERR DB index is out of range"))
}

pub fn move_to(call: &mut Call) -> Outcome {
    let from = call.key(1);
    let to = Key::new(database(call.arg(2))?, from.name);
    if from == to {
        return Err(Refusal::text("ERR source and destination objects are the same"));
    }
    call.reply.flag(call.store.peek(to).is_none() && call.store.rename(from, to));
    Ok(())
}

pub fn copy(call: &mut Call) -> Outcome {
    let (from, mut to) = (call.key(1), call.key(2));
    let mut options = call.options(3);
    let mut replaces = false;
    while !options.is_done() {
        if options.take("replace") {
            replaces = true;
        } else if options.take("db") {
            to.database = database(options.value()?)?;
        } else {
            return Err(Refusal::Syntax);
        }
    }
    if from == to {
        return Err(Refusal::text("ERR source and destination objects are the same"));
    }
    let copied = (replaces || call.store.peek(to).is_none()) && copy_value(call.store, from, to);
    call.reply.flag(copied);
    Ok(())
}

fn copy_value(store: &mut Store, from: Key, to: Key) -> bool {
    let expiry = match store.expires(from) {
        None => return false,
        Some(0) => Expiry::Never,
        Some(time) => Expiry::At(time),
    };
    let flags = store.flags(from);
    let object = match store.peek(from) {
        Some(Value::Object(object)) => object.clone(),
        Some(Value::Text(text)) => Object::Text(rung_cache::Text { bytes: text.to_vec(), flags }),
        None => return false,
    };
    store.put_back(to, object, expiry);
    true
}

/// Keys that a scan looks at in one go when all are wanted.
const AT_ONCE: usize = 0;

pub fn keys(call: &mut Call) -> Outcome {
    let pattern = call.arg(1);
    let mut found = Vec::new();
    let mut from = Some(0);
    while let Some(tag) = from {
        let (keys, next) = call.store.scan_in(Some(call.database), tag, AT_ONCE);
        let keys = keys.filter(|key| matches(pattern, key.name));
        found.extend(keys.map(|key| Box::<[u8]>::from(key.name)));
        from = next;
    }
    call.reply.array(found.len());
    found.iter().for_each(|name| call.reply.bulk(name));
    Ok(())
}

pub fn scan(call: &mut Call) -> Outcome {
    let no_cursor = Refusal::text("ERR invalid cursor");
    let cursor: u64 =
        std::str::from_utf8(call.arg(1)).ok().and_then(|it| it.parse().ok()).ok_or(no_cursor)?;
    let mut options = call.options(2);
    let (mut pattern, mut count, mut kind) = (None, 10, None);
    while !options.is_done() {
        if options.take("match") {
            pattern = Some(options.value()?);
        } else if options.take("count") {
            count = usize::try_from(options.integer()?)
                .ok()
                .filter(|it| *it > 0)
                .ok_or(Refusal::Syntax)?;
        } else if options.take("type") {
            kind = Some(options.value()?);
        } else {
            return Err(Refusal::Syntax);
        }
    }
    let cursor = call.partition.map_or(cursor, |it| it.scan_position(cursor));
    let Ok(tag) = u32::try_from(cursor) else {
        call.reply.array(2);
        call.reply.bulk(b"0");
        call.reply.array(0);
        return Ok(());
    };
    let (keys, next) = call.store.scan_in(Some(call.database), tag, count);
    let is_wanted = |key: &Key| pattern.is_none_or(|pattern| matches(pattern, key.name));
    let mut found: Vec<Box<[u8]>> = keys.filter(is_wanted).map(|key| key.name.into()).collect();
    if let Some(kind) = kind {
        found.retain(|name| {
            let value = call.store.peek(Key::new(call.database, name));
            value.is_some_and(|value| is(kind, kind_name(value.kind())))
        });
    }
    call.reply.array(2);
    let next = call.partition.map_or(next.unwrap_or(0).into(), |it| it.scan_cursor(next));
    call.reply.bulk_int(next as i64);
    call.reply.array(found.len());
    found.iter().for_each(|name| call.reply.bulk(name));
    Ok(())
}

pub fn randomkey(call: &mut Call) -> Outcome {
    // The second pass finds the keys before the random cursor.
    for start in [call.store.random() as u32, 0] {
        let mut from = Some(start);
        while let Some(tag) = from {
            let (mut keys, next) = call.store.scan_in(Some(call.database), tag, 16);
            if let Some(key) = keys.next() {
                call.reply.bulk(key.name);
                return Ok(());
            }
            from = next;
        }
    }
    call.reply.null();
    Ok(())
}

pub fn dbsize(call: &mut Call) -> Outcome {
    call.reply.count(call.store.len(call.database));
    Ok(())
}

fn flush_options(call: &Call) -> Outcome {
    match call.args.get(1) {
        None => Ok(()),
        Some(word) if call.args.len() == 2 && (is(word, "async") || is(word, "sync")) => Ok(()),
        Some(_) => Err(Refusal::Syntax),
    }
}

pub fn flushdb(call: &mut Call) -> Outcome {
    flush_options(call)?;
    call.store.clear(call.database);
    call.reply.ok();
    Ok(())
}

pub fn flushall(call: &mut Call) -> Outcome {
    flush_options(call)?;
    call.store.clear_all();
    call.reply.ok();
    Ok(())
}

/// Up to that many members, a sorted set, a hash or a set of numbers is kept as a list by Redis.
const LISTED: usize = 128;
const LISTED_FIELDS: usize = 512;
const LISTED_BYTES: usize = 64;

fn encoding(value: Value) -> &'static str {
    let short = |text: &[u8]| text.len() <= LISTED_BYTES;
    match value {
        Value::Text(text) if number::integer(text).is_some() => "int",
        Value::Text(text) if text.len() <= 44 => "embstr",
        Value::Text(_) | Value::Object(Object::Text(_)) => "raw",
        Value::Object(Object::List(_)) => "quicklist",
        Value::Object(Object::Stream(_)) => "stream",
        Value::Object(Object::Hash(hash)) => {
            let is_small =
                hash.len() <= LISTED_FIELDS && hash.iter().all(|(a, b)| short(a) && short(b));
            if is_small { "listpack" } else { "hashtable" }
        }
        Value::Object(Object::Set(set)) => {
            let is_small =
                set.len() <= LISTED_FIELDS && set.iter().all(|it| number::integer(it).is_some());
            if is_small { "intset" } else { "hashtable" }
        }
        Value::Object(Object::SortedSet(set)) => {
            let is_small = set.len() <= LISTED && set.iter().all(|(name, _)| short(name));
            if is_small { "listpack" } else { "skiplist" }
        }
    }
}

pub fn object(call: &mut Call) -> Outcome {
    let word = call.arg(1);
    if is(word, "help") {
        return help(call);
    }
    let key = call.key(2);
    let Some(value) = call.store.peek(key) else {
        call.reply.null();
        return Ok(());
    };
    if is(word, "encoding") {
        call.reply.bulk(encoding(value).as_bytes());
    } else if is(word, "refcount") {
        call.reply.int(1);
    } else {
        let (idle, uses) = call.store.usage(key).unwrap_or_default();
        call.reply.int(if is(word, "freq") { uses.into() } else { (idle / 1000) as i64 });
    }
    Ok(())
}

pub fn memory(call: &mut Call) -> Outcome {
    if is(call.arg(1), "help") {
        return help(call);
    }
    let mut options = call.options(3);
    if options.take("samples") {
        options.integer()?;
    }
    options.end()?;
    match call.store.size_of(call.key(2)) {
        Some(bytes) => call.reply.count(bytes),
        None => call.reply.null(),
    }
    Ok(())
}

pub fn help(call: &mut Call) -> Outcome {
    subcommands::help(call.args, call.reply);
    Ok(())
}
