//! XREAD and XREADGROUP.

use rung_cache::stream::{GroupMut, Log, Stream, StreamId};
use rung_cache::{Key, Store};

use super::{edit_group, event, no_key_or_group, parse_id, write_entries, write_entry, write_id};
use crate::commands::Call;
use crate::protocol::{Args, Outcome, OwnArgs, Refusal, Reply, integer, is};

struct Request<'a> {
    count: usize,
    /// Milliseconds to block, 0 for no limit.
    timeout: Option<u64>,
    /// The names of the group and of the consumer.
    group: Option<(&'a [u8], &'a [u8])>,
    needs_ack: bool,
    /// The positions of the keys among the arguments. As many IDs follow them.
    keys: std::ops::Range<usize>,
}

fn timeout(word: &[u8]) -> Result<u64, Refusal> {
    let ms = integer(word).ok_or(Refusal::text("ERR timeout is not an integer or out of range"))?;
    u64::try_from(ms).map_err(|_| Refusal::text("ERR timeout is negative"))
}

fn only_with_group(option: &str) -> Refusal {
    let text = format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    );
    Refusal::Other(text.into())
}

impl<'a> Request<'a> {
    fn parse(args: Args<'a>) -> Result<Self, Refusal> {
        let has_group = is(args.at(0), "xreadgroup");
        let mut request =
            Self { count: usize::MAX, timeout: None, group: None, needs_ack: true, keys: 0..0 };
        let mut words = args.from(1);
        loop {
            let option = words.next().ok_or(Refusal::Syntax)?;
            if is(option, "streams") && words.len() > 0 {
                break;
            }
            let left = words.len();
            let mut value = || words.next().ok_or(Refusal::Syntax);
            if is(option, "block") {
                request.timeout = Some(timeout(value()?)?);
            } else if is(option, "count") {
                let count = integer(value()?).ok_or(Refusal::NotAnInteger)?;
                request.count = if count > 0 { count as usize } else { usize::MAX };
            } else if is(option, "group") && left >= 2 {
                if !has_group {
                    return Err(only_with_group("GROUP"));
                }
                request.group = Some((value()?, value()?));
            } else if is(option, "noack") {
                if !has_group {
                    return Err(only_with_group("NOACK"));
                }
                request.needs_ack = false;
            } else {
                return Err(Refusal::Syntax);
            }
        }
        if !words.len().is_multiple_of(2) {
            return Err(Refusal::text(
                "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be \
                 specified.",
            ));
        }
        if has_group && request.group.is_none() {
            return Err(Refusal::text("ERR Missing GROUP option for XREADGROUP"));
        }
        let first = args.len() - words.len();
        Ok(Self { keys: first..first + words.len() / 2, ..request })
    }
}

/// The positions of the keys among the arguments; none if those are malformed.
pub fn key_places(args: Args) -> std::ops::Range<usize> {
    Request::parse(args).map_or(0..0, |request| request.keys)
}

/// What a command reads from one stream.
#[derive(Clone, Copy)]
enum Source {
    /// The entries after an ID.
    After(StreamId),
    /// The entries that the group has not been given.
    Undelivered,
    /// The consumer's pending entries after an ID.
    Pending(StreamId),
}

/// What there is to read from the key at a position, if anything.
fn source(call: &mut Call, request: &Request, place: usize) -> Result<Option<Source>, Refusal> {
    let (key, id) = (call.key(place), call.arg(place + request.keys.len()));
    let stream = call.store.read::<Stream>(key)?;
    let has_after = |id| stream.is_some_and(|stream| stream.log().after(id).next().is_some());
    let Some((name, _)) = request.group else {
        return match id {
            b"$" => Ok(None),
            b">" => Err(Refusal::text(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                 <group> <consumer> option.",
            )),
            _ => parse_id(id).map(|id| has_after(id).then_some(Source::After(id))),
        };
    };
    let group = stream.and_then(|stream| stream.group(name));
    let context = " in XREADGROUP with GROUP option";
    let group = group.ok_or_else(|| no_key_or_group(key.name, name, context))?;
    match id {
        b"$" => Err(Refusal::text(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the \
             history of this consumer by specifying a proper ID, or use the > ID to get new \
             messages. The $ ID would just return an empty result set.",
        )),
        b">" => Ok(has_after(group.last_id()).then_some(Source::Undelivered)),
        _ => parse_id(id).map(|id| Some(Source::Pending(id))),
    }
}

/// XREAD and XREADGROUP. Neither changes anything when it blocks.
pub fn xread(call: &mut Call) -> Outcome {
    let request = Request::parse(call.args)?;
    // All arguments are checked before the first entry is delivered.
    request.keys.clone().try_for_each(|place| source(call, &request, place).map(drop))?;
    let (start, is_map, mut streams) = (call.reply.out.len(), call.reply.protocol == 3, 0);
    for place in request.keys.clone() {
        // A key can be named twice, or be evicted by the delivery from an earlier one.
        let Ok(Some(source)) = source(call, &request, place) else { continue };
        let key = call.key(place);
        if !is_map {
            call.reply.array(2);
        }
        call.reply.bulk(key.name);
        read(call, &request, key, source)?;
        streams += 1;
    }
    let mut head = Reply::new(call.reply.protocol);
    match (streams, request.timeout) {
        (0, Some(timeout)) => return Err(Refusal::Waits(timeout)),
        (0, None) => head.null_array(),
        _ if is_map => head.map(streams),
        _ => head.array(streams),
    }
    call.reply.out.splice(start..start, head.out);
    Ok(())
}

/// Writes the entries of a stream that exists.
fn read(call: &mut Call, request: &Request, key: Key, source: Source) -> Outcome {
    if let Source::After(id) = source {
        let stream = call.store.read::<Stream>(key)?.ok_or(Refusal::NoKey)?;
        write_entries(call.reply, stream.log().after(id).take(request.count));
        return Ok(());
    }
    let ((name, consumer), now) = (request.group.unwrap_or_default(), call.store.now());
    let created = edit_group(call, key, name, |log, group, reply| {
        let created = group.touch_consumer(consumer, now);
        if let Source::Pending(after) = source {
            redeliver(log, group, reply, consumer, after, request.count, now);
            return created;
        }
        let entries = log.after(group.last_id()).take(request.count);
        write_entries(reply, entries.clone());
        for (id, _) in entries {
            group.advance(log, id);
            if request.needs_ack {
                group.assign(id, consumer, now, 1);
            }
        }
        created
    })?;
    event(call, key, "xgroup-createconsumer", created.ok_or(Refusal::NoKey)?);
    Ok(())
}

fn redeliver(
    log: &Log,
    group: &mut GroupMut,
    reply: &mut Reply,
    consumer: &[u8],
    after: StreamId,
    count: usize,
    now: u64,
) {
    let ids = group.consumer(consumer).into_iter().flat_map(|it| it.pending(after, StreamId::MAX));
    let ids: Vec<_> = ids.filter(|id| *id > after).take(count).collect();
    reply.array(ids.len());
    for id in ids {
        if let Some(fields) = log.get(id) {
            write_entry(reply, id, fields);
            let deliveries = group.pending_entry(id).map_or(0, |pending| pending.deliveries);
            group.assign(id, consumer, now, deliveries.saturating_add(1));
        } else {
            reply.array(2);
            write_id(reply, id);
            reply.null_array();
        }
    }
}

/// The arguments of a blocking XREAD, with each `$` replaced by the stream's current last ID.
pub fn pin_ids(store: &mut Store, database: u8, args: Args) -> OwnArgs {
    let (keys, mut pinned) = (key_places(args), OwnArgs::default());
    for (place, word) in args.from(0).enumerate() {
        if word != b"$" || place < keys.end {
            pinned.push(word);
            continue;
        }
        let stream = store.read::<Stream>(Key::new(database, args.at(place - keys.len())));
        let last = stream.ok().flatten().map(|stream| stream.log().history().last_id);
        pinned.push(last.unwrap_or_default().to_string().as_bytes());
    }
    pinned
}
