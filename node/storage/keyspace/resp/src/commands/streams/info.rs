//! XINFO.

use rung_cache::Collection;
use rung_cache::stream::{BLOCK_ENTRIES, Group, Log, Stream, StreamId};

use super::{no_group, write_entries, write_entry, write_id};
use crate::commands::{Call, keys};
use crate::protocol::{Outcome, Refusal, Reply, is};

/// The entries and pending entries that FULL lists by default.
const FULL_COUNT: usize = 10;

pub fn xinfo(call: &mut Call) -> Outcome {
    let (part, args, now, mut options) =
        (call.arg(1), call.args, call.store.now(), call.options(3));
    if is(part, "help") {
        return keys::help(call);
    }
    let stream = call.store.read::<Stream>(call.key(2))?.ok_or(Refusal::NoKey)?;
    let reply = &mut *call.reply;
    if is(part, "consumers") {
        let group = stream.group(args.at(3)).ok_or_else(|| no_group(args.at(2), args.at(3)))?;
        consumers(group, now, reply);
    } else if is(part, "groups") {
        groups(stream, reply);
    } else if options.is_done() {
        summary(stream, reply);
    } else if options.take("full") && options.is_done() {
        full(stream, FULL_COUNT, reply);
    } else if options.left() == 2 && args.len() == 6 && options.take("count") {
        let count = usize::try_from(options.integer()?).unwrap_or(FULL_COUNT);
        full(stream, if count == 0 { usize::MAX } else { count }, reply);
    } else {
        return Err(Refusal::subcommand(args));
    }
    Ok(())
}

/// Writes the name of a field, whose value comes next.
fn field<'a>(reply: &'a mut Reply, name: &str) -> &'a mut Reply {
    reply.bulk(name.as_bytes());
    reply
}

fn consumers(group: &Group, now: u64, reply: &mut Reply) {
    reply.array(group.consumers().len());
    for (name, consumer) in group.consumers() {
        reply.map(3);
        field(reply, "name").bulk(name);
        field(reply, "pending").count(consumer.pending_count());
        field(reply, "idle").int(now.saturating_sub(consumer.seen_at) as i64);
    }
}

fn groups(stream: &Stream, reply: &mut Reply) {
    reply.array(stream.groups().len());
    for (name, group) in stream.groups() {
        reply.map(6);
        field(reply, "name").bulk(name);
        field(reply, "consumers").count(group.consumers().len());
        field(reply, "pending").count(group.pending_count());
        position(stream.log(), group, reply);
    }
}

/// Three fields.
fn position(log: &Log, group: &Group, reply: &mut Reply) {
    write_id(field(reply, "last-delivered-id"), group.last_id());
    let entries_read = group.entries_read().map(|read| read as i64);
    for (name, value) in [("entries-read", entries_read), ("lag", group.lag(log))] {
        match value {
            Some(value) => field(reply, name).int(value),
            None => field(reply, name).null(),
        }
    }
}

/// Seven fields.
fn totals(stream: &Stream, reply: &mut Reply) {
    let (history, blocks) = (stream.log().history(), stream.len().div_ceil(BLOCK_ENTRIES));
    field(reply, "length").count(stream.len());
    // There is no radix tree, but clients expect these fields.
    field(reply, "radix-tree-keys").count(blocks);
    field(reply, "radix-tree-nodes").count(blocks + 1);
    write_id(field(reply, "last-generated-id"), history.last_id);
    write_id(field(reply, "max-deleted-entry-id"), history.max_deleted_id);
    field(reply, "entries-added").int(history.entries_added as i64);
    write_id(field(reply, "recorded-first-entry-id"), stream.log().first_id());
}

fn summary(stream: &Stream, reply: &mut Reply) {
    reply.map(10);
    totals(stream, reply);
    field(reply, "groups").count(stream.groups().len());
    let (first, last) = (stream.log().iter().next(), stream.log().iter().next_back());
    for (name, entry) in [("first-entry", first), ("last-entry", last)] {
        match entry {
            Some((id, fields)) => write_entry(field(reply, name), id, fields),
            None => field(reply, name).null(),
        }
    }
}

fn full(stream: &Stream, count: usize, reply: &mut Reply) {
    reply.map(9);
    totals(stream, reply);
    write_entries(field(reply, "entries"), stream.log().iter().take(count));
    field(reply, "groups").array(stream.groups().len());
    for (name, group) in stream.groups() {
        reply.map(7);
        field(reply, "name").bulk(name);
        position(stream.log(), group, reply);
        field(reply, "pel-count").count(group.pending_count());
        field(reply, "pending").array(group.pending_count().min(count));
        for (id, pending) in group.pending(StreamId::MIN, StreamId::MAX).take(count) {
            reply.array(4);
            write_id(reply, id);
            reply.bulk(&pending.consumer);
            reply.int(pending.delivered_at as i64);
            reply.int(pending.deliveries as i64);
        }
        full_consumers(group, count, field(reply, "consumers"));
    }
}

fn full_consumers(group: &Group, count: usize, reply: &mut Reply) {
    reply.array(group.consumers().len());
    for (name, consumer) in group.consumers() {
        reply.map(4);
        field(reply, "name").bulk(name);
        field(reply, "seen-time").int(consumer.seen_at as i64);
        field(reply, "pel-count").count(consumer.pending_count());
        let ids = consumer.pending(StreamId::MIN, StreamId::MAX).take(count);
        let entries: Vec<_> = ids.filter_map(|id| Some((id, group.pending_entry(id)?))).collect();
        field(reply, "pending").array(entries.len());
        for (id, pending) in entries {
            reply.array(3);
            write_id(reply, id);
            reply.int(pending.delivered_at as i64);
            reply.int(pending.deliveries as i64);
        }
    }
}
