//! Streams: adding, deleting and listing entries.

pub mod claims;
pub mod groups;
pub mod info;
pub mod read;

use rung_cache::stream::{BLOCK_ENTRIES, Fields, GroupMut, History, Log, Retain, Stream, StreamId};
use rung_cache::{Change, Collection, Key};

use crate::commands::{Call, Options};
use crate::protocol::{Outcome, Refusal, Reply, is};

const INVALID_ID: Refusal =
    Refusal::text("ERR Invalid stream ID specified as stream command argument");
/// The entries that approximate trimming removes at most, by default.
const TRIM_LIMIT: usize = 100 * BLOCK_ENTRIES;

fn id_part(text: &[u8]) -> Result<u64, Refusal> {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(INVALID_ID)
}

/// `MS-SEQ`, or `MS` with the given sequence number.
fn id_or(word: &[u8], seq: u64) -> Result<StreamId, Refusal> {
    Ok(match word.iter().position(|byte| *byte == b'-') {
        Some(dash) => StreamId { ms: id_part(&word[..dash])?, seq: id_part(&word[dash + 1..])? },
        None => StreamId { ms: id_part(word)?, seq },
    })
}

fn parse_id(word: &[u8]) -> Result<StreamId, Refusal> {
    id_or(word, 0)
}

/// The same, or `-` and `+` for the least and the greatest ID.
fn id_or_extreme(word: &[u8], seq: u64) -> Result<StreamId, Refusal> {
    match word {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => id_or(word, seq),
    }
}

/// The first ID of an interval. `(` excludes the one that follows it.
fn interval_start(word: &[u8]) -> Result<StreamId, Refusal> {
    let Some(word) = word.strip_prefix(b"(") else { return id_or_extreme(word, 0) };
    parse_id(word)?.successor().ok_or(Refusal::text("ERR invalid start ID for the interval"))
}

fn interval_end(word: &[u8]) -> Result<StreamId, Refusal> {
    let Some(word) = word.strip_prefix(b"(") else { return id_or_extreme(word, u64::MAX) };
    let end = id_or(word, u64::MAX)?.predecessor();
    end.ok_or(Refusal::text("ERR invalid end ID for the interval"))
}

fn write_id(reply: &mut Reply, id: StreamId) {
    reply.bulk(id.to_string().as_bytes());
}

fn write_entry(reply: &mut Reply, id: StreamId, fields: Fields) {
    reply.array(2);
    write_id(reply, id);
    reply.array(fields.count());
    fields.for_each(|word| reply.bulk(word));
}

fn write_entries<'a>(
    reply: &mut Reply,
    entries: impl Iterator<Item = (StreamId, Fields<'a>)> + Clone,
) {
    reply.array(entries.clone().count());
    entries.for_each(|(id, fields)| write_entry(reply, id, fields));
}

fn no_key_or_group(key: &[u8], group: &[u8], context: &str) -> Refusal {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    Refusal::Other(
        format!("NOGROUP No such key '{key}' or consumer group '{group}'{context}").into(),
    )
}

fn no_group(key: &[u8], group: &[u8]) -> Refusal {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    Refusal::Other(format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into())
}

fn has_group(call: &mut Call, key: Key, group: &[u8]) -> Result<bool, Refusal> {
    Ok(call.store.read::<Stream>(key)?.is_some_and(|stream| stream.group(group).is_some()))
}

/// Changes a group, if it exists.
fn edit_group<R>(
    call: &mut Call,
    key: Key,
    name: &[u8],
    change: impl FnOnce(&Log, &mut GroupMut, &mut Reply) -> R,
) -> Result<Option<R>, Refusal> {
    let result = call.store.edit(key, |stream: &mut Stream| {
        stream.edit_group(name, |log, group| change(log, group, call.reply))
    })?;
    Ok(result.flatten())
}

/// Records a keyspace event if `happened`.
fn event(call: &mut Call, key: Key, name: &'static str, happened: bool) {
    if happened {
        call.store.observed.record(key, Change::Named(name));
    }
}

/// The trimming options of XADD and XTRIM.
#[derive(Default)]
struct Trimming {
    retain: Option<Retain>,
    is_approximate: bool,
    limit: Option<usize>,
}

impl Trimming {
    /// Consumes the next option if it is one of these.
    fn take(&mut self, options: &mut Options) -> Result<bool, Refusal> {
        if options.left() < 2 {
            return Ok(false);
        }
        let not_negative = |value, error| usize::try_from(value).map_err(|_| Refusal::text(error));
        if options.take("limit") {
            let error = "ERR The LIMIT argument must be >= 0.";
            self.limit = Some(not_negative(options.integer()?, error)?);
            return Ok(true);
        }
        let by_length = options.take("maxlen");
        if !by_length && !options.take("minid") {
            return Ok(false);
        }
        if self.retain.is_some() {
            return Err(Refusal::text(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        self.is_approximate = options.left() >= 2 && options.take("~");
        if !self.is_approximate && options.left() >= 2 {
            options.take("=");
        }
        self.retain = Some(if by_length {
            let error = "ERR The MAXLEN argument must be >= 0.";
            Retain::Newest(not_negative(options.integer()?, error)?)
        } else {
            Retain::From(parse_id(options.value()?)?)
        });
        Ok(true)
    }

    fn check(&self, is_required: bool) -> Outcome {
        Err(Refusal::text(match (self.retain, self.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if is_required => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            (_, Some(_)) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }))
    }

    fn apply(&self, stream: &mut Stream) -> usize {
        let limit = self.limit.map_or(TRIM_LIMIT, |it| if it == 0 { usize::MAX } else { it });
        self.retain.map_or(0, |retain| stream.trim(retain, self.is_approximate.then_some(limit)))
    }
}

/// The ID argument of XADD.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewId {
    Automatic,
    AtTime(u64),
    Exact(StreamId),
}

impl NewId {
    fn parse(word: &[u8]) -> Result<Self, Refusal> {
        match word.strip_suffix(b"-*") {
            _ if word == b"*" => Ok(Self::Automatic),
            Some(ms) => id_part(ms).map(Self::AtTime),
            None => parse_id(word).map(Self::Exact),
        }
    }

    fn resolve(self, last: StreamId, now: u64) -> Result<StreamId, Refusal> {
        let next = last.successor().ok_or(Refusal::text(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ))?;
        let id = match self {
            Self::Automatic => next.max(StreamId { ms: now, seq: 0 }),
            Self::AtTime(ms) if ms == next.ms => next,
            Self::AtTime(ms) => StreamId { ms, seq: 0 },
            Self::Exact(id) => id,
        };
        (id > last).then_some(id).ok_or(Refusal::text(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ))
    }
}

pub fn xadd(call: &mut Call) -> Outcome {
    let (key, mut options) = (call.key(1), call.options(2));
    let (mut trimming, mut creates) = (Trimming::default(), true);
    loop {
        if options.take("nomkstream") {
            creates = false;
        } else if !trimming.take(&mut options)? {
            break;
        }
    }
    let wanted = options.next().map(NewId::parse).transpose()?;
    trimming.check(false)?;
    let words = call.args.from(call.args.len() - options.left());
    let wanted = wanted.filter(|_| words.len() > 0 && words.len().is_multiple_of(2));
    let wanted = wanted.ok_or_else(|| Refusal::Arity(call.name()))?;
    if wanted == NewId::Exact(StreamId::MIN) {
        return Err(Refusal::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let last = call.store.read::<Stream>(key)?.map(|stream| stream.log().history().last_id);
    if last.is_none() && !creates {
        call.reply.null();
        return Ok(());
    }
    let id = wanted.resolve(last.unwrap_or_default(), call.store.now())?;
    let trimmed = call.store.edit_or_create(key, |stream: &mut Stream| {
        stream.append(id, words);
        trimming.apply(stream)
    })?;
    event(call, key, "xadd", true);
    event(call, key, "xtrim", trimmed > 0);
    write_id(call.reply, id);
    Ok(())
}

pub fn xtrim(call: &mut Call) -> Outcome {
    let (key, mut options, mut trimming) = (call.key(1), call.options(2), Trimming::default());
    while trimming.take(&mut options)? {}
    options.end()?;
    trimming.check(true)?;
    let trimmed = call.store.edit(key, |stream: &mut Stream| trimming.apply(stream))?.unwrap_or(0);
    event(call, key, "xtrim", trimmed > 0);
    call.reply.count(trimmed);
    Ok(())
}

pub fn xdel(call: &mut Call) -> Outcome {
    let key = call.key(1);
    let ids: Result<Vec<_>, _> = call.args.from(2).map(parse_id).collect();
    let deleted = call.store.edit(key, |stream: &mut Stream| {
        ids.map(|ids| ids.into_iter().filter(|id| stream.delete(*id)).count())
    })?;
    let deleted = deleted.unwrap_or(Ok(0))?;
    event(call, key, "xdel", deleted > 0);
    call.reply.count(deleted);
    Ok(())
}

pub fn xlen(call: &mut Call) -> Outcome {
    let length = call.store.read::<Stream>(call.key(1))?.map_or(0, Stream::len);
    call.reply.count(length);
    Ok(())
}

pub fn xrange(call: &mut Call) -> Outcome {
    range(call, false)
}

pub fn xrevrange(call: &mut Call) -> Outcome {
    range(call, true)
}

fn range(call: &mut Call, is_reversed: bool) -> Outcome {
    let (start, end) = if is_reversed { (3, 2) } else { (2, 3) };
    let (first, last) = (interval_start(call.arg(start))?, interval_end(call.arg(end))?);
    let (mut options, mut count) = (call.options(4), usize::MAX);
    while options.take("count") {
        count = usize::try_from(options.integer()?).unwrap_or(0);
    }
    options.end()?;
    match call.store.read::<Stream>(call.key(1))?.map(|stream| stream.log().range(first, last)) {
        None => call.reply.array(0),
        Some(_) if count == 0 => call.reply.null_array(),
        Some(entries) if is_reversed => write_entries(call.reply, entries.rev().take(count)),
        Some(entries) => write_entries(call.reply, entries.take(count)),
    }
    Ok(())
}

pub fn xsetid(call: &mut Call) -> Outcome {
    let (key, last_id, mut options) = (call.key(1), parse_id(call.arg(2))?, call.options(3));
    let (mut added, mut deleted) = (None, StreamId::MIN);
    while let Some(option) = options.next() {
        if is(option, "entriesadded") {
            let count = u64::try_from(options.integer()?);
            added = Some(count.map_err(|_| Refusal::text("ERR entries_added must be positive"))?);
        } else if is(option, "maxdeletedid") {
            deleted = parse_id(options.value()?)?;
            if last_id < deleted {
                return Err(Refusal::text(
                    "ERR The ID specified in XSETID is smaller than the provided \
                     max_deleted_entry_id",
                ));
            }
        } else {
            return Err(Refusal::Syntax);
        }
    }
    let stream = call.store.read::<Stream>(key)?.ok_or(Refusal::NoKey)?;
    if stream.log().after(last_id).next().is_some() {
        let text = "ERR The ID specified in XSETID is smaller than the target stream top item";
        return Err(Refusal::text(text));
    }
    if added.is_some_and(|added| added < stream.len() as u64) {
        return Err(Refusal::text(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    let old = stream.log().history();
    let max_deleted_id = if deleted == StreamId::MIN { old.max_deleted_id } else { deleted };
    let entries_added = added.unwrap_or(old.entries_added);
    let history = History { last_id, max_deleted_id, entries_added };
    call.store.edit(key, |stream: &mut Stream| stream.set_history(history))?;
    event(call, key, "xsetid", true);
    call.reply.ok();
    Ok(())
}
