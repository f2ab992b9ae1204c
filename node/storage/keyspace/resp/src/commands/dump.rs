//! DUMP and RESTORE.

use rung_cache::Expiry;

use crate::commands::Call;
use crate::protocol::{Outcome, Refusal};
use crate::rdb::{self, DecodeError};

pub fn dump(call: &mut Call) -> Outcome {
    let payload = call.store.get(call.key(1)).map(rdb::dump);
    call.reply.bulk_or_null(payload.as_deref());
    Ok(())
}

pub fn restore(call: &mut Call) -> Outcome {
    let (key, mut options, now) = (call.key(1), call.options(4), call.store.now());
    let (mut replaces, mut since, mut has_idle_time, mut has_frequency) =
        (false, now, false, false);
    while !options.is_done() {
        if options.take("replace") {
            replaces = true;
        } else if options.take("absttl") {
            since = 0;
        } else if !has_frequency && options.take("idletime") {
            has_idle_time = true;
            if options.integer()? < 0 {
                return Err(Refusal::text("ERR Invalid IDLETIME value, must be >= 0"));
            }
        } else if !has_idle_time && options.take("freq") {
            has_frequency = true;
            if u8::try_from(options.integer()?).is_err() {
                return Err(Refusal::text("ERR Invalid FREQ value, must be >= 0 and <= 255"));
            }
        } else {
            return Err(Refusal::Syntax);
        }
    }
    if !replaces && call.store.peek(key).is_some() {
        return Err(Refusal::text("BUSYKEY Target key name already exists."));
    }
    let ttl = u64::try_from(call.integer(2)?);
    let ttl = ttl.map_err(|_| Refusal::text("ERR Invalid TTL value, must be >= 0"))?;
    let object = rdb::restore(call.arg(3), call.store.longest()).map_err(|error| match error {
        DecodeError::Checksum => Refusal::text("ERR DUMP payload version or checksum are wrong"),
        DecodeError::Malformed => Refusal::text("ERR Bad data format"),
        DecodeError::TooLarge => Refusal::NoMemory,
    })?;
    match ttl.saturating_add(since) {
        _ if ttl == 0 => call.store.put_back(key, object, Expiry::Never),
        time if time > now => call.store.put_back(key, object, Expiry::At(time)),
        _ => _ = call.store.remove(key),
    }
    call.reply.ok();
    Ok(())
}
