//! Consumer groups: XGROUP, XACK and XPENDING.

use rung_cache::stream::{Group, Pending, Stream, StreamId};

use super::{
    edit_group, event, has_group, id_or_extreme, interval_end, interval_start, no_group,
    no_key_or_group, parse_id, write_id,
};
use crate::commands::{Call, keys};
use crate::protocol::{Outcome, Refusal, Reply, is};

/// The options of XGROUP CREATE and SETID: MKSTREAM and ENTRIESREAD.
fn position_options(call: &Call, is_create: bool) -> Result<(bool, Option<u64>), Refusal> {
    let (mut options, mut creates, mut entries_read) = (call.options(5), false, None);
    while !options.is_done() {
        if is_create && options.take("mkstream") {
            creates = true;
        } else if options.left() >= 2 && options.take("entriesread") {
            entries_read = match options.integer()? {
                -1 => None,
                ..0 => {
                    return Err(Refusal::text("ERR value for ENTRIESREAD must be positive or -1"));
                }
                count => Some(count as u64),
            };
        } else {
            return Err(Refusal::subcommand(call.args));
        }
    }
    Ok((creates, entries_read))
}

pub fn xgroup(call: &mut Call) -> Outcome {
    let part = call.arg(1).to_ascii_lowercase();
    if part == b"help" {
        return keys::help(call);
    }
    let (key, name, now) = (call.key(2), call.arg(3), call.store.now());
    let (creates, entries_read) = position_options(call, part == b"create")?;
    let stream = call.store.read::<Stream>(key)?;
    if stream.is_none() && !creates {
        return Err(Refusal::text(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may \
             want to use the MKSTREAM option to create an empty stream automatically.",
        ));
    }
    let last_id = stream.map(|stream| stream.log().history().last_id).unwrap_or_default();
    let exists = stream.is_some_and(|stream| stream.group(name).is_some());
    match &*part {
        b"create" => {
            let id = if call.arg(4) == b"$" { last_id } else { parse_id(call.arg(4))? };
            if exists {
                return Err(Refusal::text("BUSYGROUP Consumer Group name already exists"));
            }
            call.store
                .edit_or_create(key, |it: &mut Stream| it.add_group(name, id, entries_read))?;
            event(call, key, "xgroup-create", true);
            call.reply.ok();
        }
        b"destroy" => {
            call.store.edit(key, |stream: &mut Stream| stream.remove_group(name))?;
            event(call, key, "xgroup-destroy", exists);
            call.reply.flag(exists);
        }
        _ if !exists => return Err(no_group(key.name, name)),
        b"setid" => {
            let id = if call.arg(4) == b"$" { last_id } else { id_or_extreme(call.arg(4), 0)? };
            edit_group(call, key, name, |_, group, _| group.set_position(id, entries_read))?;
            event(call, key, "xgroup-setid", true);
            call.reply.ok();
        }
        b"createconsumer" => {
            let consumer = call.arg(4);
            let created = edit_group(call, key, name, |_, group, _| {
                group.consumer(consumer).is_none() && group.touch_consumer(consumer, now)
            })?;
            event(call, key, "xgroup-createconsumer", created == Some(true));
            call.reply.flag(created == Some(true));
        }
        _ => {
            let consumer = call.arg(4);
            let pending = edit_group(call, key, name, |_, it, _| it.remove_consumer(consumer))?;
            event(call, key, "xgroup-delconsumer", pending.flatten().is_some());
            call.reply.count(pending.flatten().unwrap_or(0));
        }
    }
    Ok(())
}

pub fn xack(call: &mut Call) -> Outcome {
    let (key, name) = (call.key(1), call.arg(2));
    if !has_group(call, key, name)? {
        call.reply.count(0);
        return Ok(());
    }
    let ids = call.args.from(3).map(parse_id).collect::<Result<Vec<_>, _>>()?;
    let acknowledged = edit_group(call, key, name, |_, group, _| {
        ids.into_iter().filter(|id| group.acknowledge(*id)).count()
    })?;
    call.reply.count(acknowledged.unwrap_or(0));
    Ok(())
}

/// The arguments of XPENDING's extended form.
struct Filter<'a> {
    min_idle: i64,
    first: StreamId,
    last: StreamId,
    count: usize,
    consumer: Option<&'a [u8]>,
}

fn filter<'a>(call: &Call<'a>) -> Result<Option<Filter<'a>>, Refusal> {
    match call.args.len() {
        3 => return Ok(None),
        6..=9 => {}
        _ => return Err(Refusal::Syntax),
    }
    let (min_idle, at) = if is(call.arg(3), "idle") { (call.integer(4)?, 5) } else { (0, 3) };
    if call.args.len() < at + 3 {
        return Err(Refusal::Syntax);
    }
    let count = usize::try_from(call.integer(at + 2)?).unwrap_or(0);
    let (first, last) = (interval_start(call.arg(at))?, interval_end(call.arg(at + 1))?);
    Ok(Some(Filter { min_idle, first, last, count, consumer: call.args.get(at + 3) }))
}

pub fn xpending(call: &mut Call) -> Outcome {
    let (key, name, now, filter) = (call.key(1), call.arg(2), call.store.now(), filter(call)?);
    let group = call.store.read::<Stream>(key)?.and_then(|stream| stream.group(name));
    let group = group.ok_or_else(|| no_key_or_group(key.name, name, ""))?;
    let Some(Filter { min_idle, first, last, count, consumer }) = filter else {
        summarize(group, call.reply);
        return Ok(());
    };
    let idle = |pending: &Pending| now.saturating_sub(pending.delivered_at) as i64;
    let is_wanted = |(_, pending): &(StreamId, &Pending)| idle(pending) >= min_idle;
    let found: Vec<_> = match consumer {
        None => group.pending(first, last).filter(is_wanted).take(count).collect(),
        Some(name) => {
            let ids = group.consumer(name).into_iter().flat_map(|it| it.pending(first, last));
            let entries = ids.filter_map(|id| Some((id, group.pending_entry(id)?)));
            entries.filter(is_wanted).take(count).collect()
        }
    };
    call.reply.array(found.len());
    for (id, pending) in found {
        call.reply.array(4);
        write_id(call.reply, id);
        call.reply.bulk(&pending.consumer);
        call.reply.int(idle(pending));
        call.reply.int(pending.deliveries as i64);
    }
    Ok(())
}

fn summarize(group: &Group, reply: &mut Reply) {
    reply.array(4);
    reply.count(group.pending_count());
    let mut ids = group.pending(StreamId::MIN, StreamId::MAX).map(|(id, _)| id);
    let Some(first) = ids.next() else {
        reply.null();
        reply.null();
        return reply.null_array();
    };
    write_id(reply, first);
    write_id(reply, ids.next_back().unwrap_or(first));
    let busy = group.consumers().filter(|(_, consumer)| consumer.pending_count() > 0);
    reply.array(busy.clone().count());
    for (name, consumer) in busy {
        reply.array(2);
        reply.bulk(name);
        reply.bulk_int(consumer.pending_count() as i64);
    }
}
