//! XCLAIM and XAUTOCLAIM: a consumer takes over the pending entries of others.

use rung_cache::stream::{Group, GroupMut, Log, StreamId};

use super::{
    edit_group, event, has_group, interval_start, no_key_or_group, parse_id, write_entry, write_id,
};
use crate::commands::{Call, Options};
use crate::protocol::{Outcome, Refusal, Reply, integer, is};

/// XAUTOCLAIM examines this many pending entries for each one that it may return.
const ATTEMPTS_PER_ENTRY: usize = 10;

struct Claim<'a> {
    consumer: &'a [u8],
    now: u64,
    min_idle: i64,
    delivered_at: u64,
    /// Replaces the delivery count.
    deliveries: Option<u64>,
    /// Entries that are not pending are claimed too.
    is_forced: bool,
    returns_ids: bool,
    created_consumer: bool,
}

fn number(word: &[u8], what: &str, command: &str) -> Result<i64, Refusal> {
    let invalid = || Refusal::Other(format!("ERR Invalid {what} argument for {command}").into());
    integer(word).ok_or_else(invalid)
}

impl<'a> Claim<'a> {
    fn new(call: &Call<'a>, command: &str) -> Result<Self, Refusal> {
        let now = call.store.now();
        Ok(Self {
            consumer: call.arg(3),
            now,
            min_idle: number(call.arg(4), "min-idle-time", command)?,
            delivered_at: now,
            deliveries: None,
            is_forced: false,
            returns_ids: false,
            created_consumer: false,
        })
    }

    /// Reads the options of XCLAIM, and returns LASTID.
    fn read_options(&mut self, mut options: Options) -> Result<StreamId, Refusal> {
        let (mut last_id, now) = (StreamId::MIN, self.now as i64);
        let mut time = now;
        while let Some(option) = options.next() {
            let has_value = !options.is_done();
            if is(option, "force") {
                self.is_forced = true;
            } else if is(option, "justid") {
                self.returns_ids = true;
            } else if is(option, "idle") && has_value {
                time = now.saturating_sub(number(options.value()?, "IDLE option", "XCLAIM")?);
            } else if is(option, "time") && has_value {
                time = number(options.value()?, "TIME option", "XCLAIM")?;
            } else if is(option, "retrycount") && has_value {
                let count = number(options.value()?, "RETRYCOUNT option", "XCLAIM")?;
                self.deliveries = u64::try_from(count).ok();
            } else if is(option, "lastid") && has_value {
                last_id = parse_id(options.value()?)?;
            } else {
                let option = String::from_utf8_lossy(option);
                let text = format!("ERR Unrecognized XCLAIM option '{option}'");
                return Err(Refusal::Other(text.into()));
            }
        }
        self.delivered_at = u64::try_from(time).map_or(self.now, |time| time.min(self.now));
        Ok(last_id)
    }

    /// Claims an entry of the stream if it has been idle long enough.
    fn take(&mut self, group: &mut GroupMut, id: StreamId) -> bool {
        let before = match group.pending_entry(id) {
            Some(it) if (self.now.saturating_sub(it.delivered_at) as i64) < self.min_idle => {
                return false;
            }
            Some(pending) => pending.deliveries,
            None if self.is_forced => 1,
            None => return false,
        };
        let counted = before.saturating_add(u64::from(!self.returns_ids));
        self.created_consumer |= group.touch_consumer(self.consumer, self.now);
        group.assign(id, self.consumer, self.delivered_at, self.deliveries.unwrap_or(counted));
        true
    }

    fn write(&self, log: &Log, ids: &[StreamId], reply: &mut Reply) {
        reply.array(ids.len());
        for id in ids {
            match log.get(*id).filter(|_| !self.returns_ids) {
                Some(fields) => write_entry(reply, *id, fields),
                None => write_id(reply, *id),
            }
        }
    }
}

pub fn xclaim(call: &mut Call) -> Outcome {
    let (key, name) = (call.key(1), call.arg(2));
    if !has_group(call, key, name)? {
        return Err(no_key_or_group(key.name, name, ""));
    }
    let mut claim = Claim::new(call, "XCLAIM")?;
    let mut ids: Vec<_> = call.args.from(5).map_while(|word| parse_id(word).ok()).collect();
    let last_id = claim.read_options(call.options(5 + ids.len()))?;
    edit_group(call, key, name, |log, group, reply| {
        if last_id > group.last_id() {
            group.set_position(last_id, group.entries_read());
        }
        ids.retain(|id| {
            if log.get(*id).is_none() {
                group.acknowledge(*id);
                return false;
            }
            claim.take(group, *id)
        });
        claim.write(log, &ids, reply);
    })?;
    event(call, key, "xgroup-createconsumer", claim.created_consumer);
    Ok(())
}

pub fn xautoclaim(call: &mut Call) -> Outcome {
    let (key, name) = (call.key(1), call.arg(2));
    let (mut claim, start) = (Claim::new(call, "XAUTOCLAIM")?, interval_start(call.arg(5))?);
    let (mut options, mut count) = (call.options(6), 100);
    while !options.is_done() {
        if options.take("count") {
            let wanted = integer(options.value()?).filter(|it| (1..=i64::MAX / 16).contains(it));
            count = wanted.ok_or(Refusal::text("ERR COUNT must be > 0"))? as usize;
        } else if options.take("justid") {
            claim.returns_ids = true;
        } else {
            return Err(Refusal::Syntax);
        }
    }
    let done = edit_group(call, key, name, |log, group, reply| {
        let first = |group: &Group, from| group.pending(from, StreamId::MAX).next().map(|it| it.0);
        let (mut claimed, mut deleted, mut next) = (Vec::new(), Vec::new(), first(group, start));
        for _ in 0..count * ATTEMPTS_PER_ENTRY {
            let Some(id) = next.filter(|_| claimed.len() + deleted.len() < count) else { break };
            if log.get(id).is_none() {
                group.acknowledge(id);
                deleted.push(id);
            } else if claim.take(group, id) {
                claimed.push(id);
            }
            next = id.successor().and_then(|from| first(group, from));
        }
        reply.array(3);
        write_id(reply, next.unwrap_or_default());
        claim.write(log, &claimed, reply);
        claim.write(log, &deleted, reply);
    })?;
    event(call, key, "xgroup-createconsumer", claim.created_consumer);
    done.ok_or_else(|| no_key_or_group(key.name, name, ""))
}
