//! Copies hashes and streams by ordinary commands, because new servers keep adding encodings for
//! them. A value is built under a temporary name, so that it appears complete or not at all.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use crate::Error;
use crate::connection::{Connection, Pipeline};
use crate::copy::{Entry, Outcome, outcome};
use crate::reply::Reply;

/// Removes the temporary key of an interrupted copy.
const TEMPORARY_SECONDS: &[u8] = b"86400";

pub fn temporary_key() -> &'static [u8] {
    static KEY: LazyLock<String> =
        LazyLock::new(|| format!("rung-copy:{:x}", RandomState::new().hash_one(0)));
    KEY.as_bytes()
}

/// The commands that build a key's value, or the outcome if there are none.
pub async fn read(source: &mut Connection, key: &[u8]) -> Result<Result<Pipeline, Outcome>, Error> {
    let kind = source.call(&[b"TYPE", key]).await?;
    let mut pipeline = Pipeline::default();
    match source.require(kind.bytes())? {
        b"none" => Ok(Err(Outcome::Expired)),
        b"stream" => {
            pipeline.push(&[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"]);
            source.send(pipeline);
            match source.reply().await? {
                Reply::Error(message) if message == "ERR no such key" => Ok(Err(Outcome::Expired)),
                Reply::Error(message) => Ok(Err(Outcome::Refused(message))),
                info => source.require(stream(temporary_key(), &info)).map(Ok),
            }
        }
        b"hash" => {
            let hash = source.call(&[b"HGETALL", key]).await?;
            let (words, mut queries) = (source.require(hash.strings())?, Pipeline::default());
            for (index, [field, value]) in words.as_chunks().0.iter().enumerate() {
                queries.push(&[b"HPTTL", key, b"FIELDS", b"1", field]);
                pipeline.push(&[b"HSET", temporary_key(), field, value]);
                if index == 0 {
                    pipeline.push(&[b"EXPIRE", temporary_key(), TEMPORARY_SECONDS]);
                }
            }
            let mut result = if words.is_empty() { Err(Outcome::Expired) } else { Ok(pipeline) };
            for _ in 0..source.send(queries) {
                if !matches!(source.success().await?.strings().as_deref(), Some([b"-1"])) {
                    result = Err(Outcome::Refused("TTLs of hash fields are not supported".into()));
                }
            }
            Ok(result)
        }
        kind => {
            let why = format!("the type {} or its encoding is not supported", kind.escape_ascii());
            Ok(Err(Outcome::Refused(why)))
        }
    }
}

/// The commands that build the stream that `XINFO STREAM FULL` describes.
pub fn stream(key: &[u8], info: &Reply) -> Option<Pipeline> {
    let (groups, mut entries) = (info.field("groups")?.array()?, BTreeMap::new());
    // A deleted entry can be pending, but cannot be claimed. A placeholder stands in for it.
    for group in groups {
        for pending in group.field("pending")?.array()? {
            let id = pending.array()?.first()?.bytes()?;
            entries.insert(parse_id(id)?, (id, None));
        }
    }
    for entry in info.field("entries")?.array()? {
        let [id, fields] = entry.array()? else { return None };
        entries.insert(parse_id(id.bytes()?)?, (id.bytes()?, Some(fields.strings()?)));
    }
    let mut out = Pipeline::default();
    // Only a group creates an empty stream.
    out.push(&[b"XGROUP", b"CREATE", key, b"-", b"0", b"MKSTREAM"]);
    out.push(&[b"EXPIRE", key, TEMPORARY_SECONDS]);
    out.push(&[b"XGROUP", b"DESTROY", key, b"-"]);
    for (id, fields) in entries.values() {
        out.push(&[&[b"XADD", key, id], fields.as_deref().unwrap_or(&[b"", b""])].concat());
    }
    for group in groups {
        add_group(key, group, &mut out)?;
    }
    let value = |name| info.field(name)?.bytes();
    // Unlike XDEL, trimming leaves the highest deleted ID at 0, which XSETID cannot restore.
    let retained = entries.values().skip_while(|(_, fields)| fields.is_none()).count();
    out.push(&[b"XTRIM", key, b"MAXLEN", retained.to_string().as_bytes()]);
    for (id, _) in entries.values().filter(|(_, fields)| fields.is_none()) {
        out.push(&[b"XDEL", key, id]);
    }
    let (last, added) = (value("last-generated-id")?, value("entries-added")?);
    let deleted = value("max-deleted-entry-id")?;
    out.push(&[b"XSETID", key, last, b"ENTRIESADDED", added, b"MAXDELETEDID", deleted]);
    Some(out)
}

fn add_group(key: &[u8], group: &Reply, out: &mut Pipeline) -> Option<()> {
    let (name, last) = (group.field("name")?.bytes()?, group.field("last-delivered-id")?.bytes()?);
    let read = group.field("entries-read")?.bytes().unwrap_or(b"-1");
    out.push(&[b"XGROUP", b"CREATE", key, name, last, b"ENTRIESREAD", read]);
    for consumer in group.field("consumers")?.array()? {
        out.push(&[b"XGROUP", b"CREATECONSUMER", key, name, consumer.field("name")?.bytes()?]);
    }
    for pending in group.field("pending")?.array()? {
        let [id, consumer, time, count, ..] = pending.strings()?[..] else { return None };
        let options: [&[u8]; _] = [b"TIME", time, b"RETRYCOUNT", count, b"FORCE", b"JUSTID"];
        out.push(&[[b"XCLAIM", key, name, consumer, b"0", id], options].concat());
    }
    Some(())
}

fn parse_id(id: &[u8]) -> Option<(u64, u64)> {
    let (time, sequence) = str::from_utf8(id).ok()?.split_once('-')?;
    time.parse().ok().zip(sequence.parse().ok())
}

pub async fn write(
    destination: &mut Connection,
    entry: &Entry,
    commands: Pipeline,
    replace: bool,
) -> Result<Outcome, Error> {
    let (temporary, mut error) = (temporary_key(), None);
    for _ in 0..destination.send(commands) {
        if let reply @ Reply::Error(_) = destination.reply().await? {
            error.get_or_insert(reply);
        }
    }
    let (None, Some(ttl)) = (&error, entry.ttl()) else {
        destination.call(&[b"DEL", temporary]).await?;
        return error.map_or(Ok(Outcome::Expired), |reply| outcome(destination, reply));
    };
    let mut finish = Pipeline::default();
    match ttl {
        0 => finish.push(&[b"PERSIST", temporary]),
        _ => finish.push(&[b"PEXPIRE", temporary, ttl.to_string().as_bytes()]),
    }
    finish.push(&[if replace { b"RENAME" } else { b"RENAMENX" }, temporary, &entry.key]);
    finish.push(&[b"DEL", temporary]);
    destination.send(finish);
    destination.success().await?;
    let renamed = destination.reply().await?;
    destination.success().await?;
    match renamed {
        Reply::Error(_) if entry.ttl().is_none() => Ok(Outcome::Expired),
        reply if reply.integer() == Some(0) => Ok(Outcome::Exists),
        reply => outcome(destination, reply),
    }
}
