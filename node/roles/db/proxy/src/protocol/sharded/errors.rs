//! Restores the names in errors from shards, and the fields that Citus does not forward.

use std::ops::Range;

use crate::protocol::catalog::Catalog;

const FIRST_SHARD_ID: u64 = 102_008;
/// SQLSTATE prefixes of errors whose messages quote only names, and no values.
const NAMING_CODES: [&[u8]; 5] = [b"23", b"42501", b"44", b"54", b"55P03"];
const COMMIT_HINT: &str = "In a sharded database with row-level security, a procedure cannot \
    commit while the session has custom settings. Commit from the client, or run RESET ALL first.";

pub(super) fn field(body: &[u8], kind: u8) -> &[u8] {
    body.split(|byte| *byte == 0).find_map(|it| it.strip_prefix(&[kind])).unwrap_or_default()
}

pub(super) fn is_remote(body: &[u8]) -> bool {
    matches!(field(body, b'R'), b"ReportResultError" | b"ReportCopyError")
}

/// The SQLSTATE, which Citus drops from a shard's error during `COPY`.
fn code(body: &[u8]) -> &[u8] {
    let violations = [
        ("violates not-null", "23502"),
        ("violates foreign key", "23503"),
        ("violates unique", "23505"),
        ("violates check", "23514"),
        ("no partition of", "23514"),
        ("violates exclusion", "23P01"),
    ];
    let message = String::from_utf8_lossy(field(body, b'M'));
    match violations.iter().find(|it| message.contains(it.0)) {
        Some((_, code)) if field(body, b'R') == b"ReportCopyError" => code.as_bytes(),
        _ => field(body, b'C'),
    }
}

fn split_suffix(name: &[u8]) -> Option<(&[u8], &[u8])> {
    memchr::memrchr(b'_', name).map(|at| (&name[..at], &name[at + 1..]))
}

/// The app's name for an object of a shard.
fn original<'a>(name: &'a [u8], catalog: &'a Catalog, is_remote: bool) -> Option<&'a [u8]> {
    let (base, id) = split_suffix(name).filter(|_| !catalog.owners.contains_key(name))?;
    str::from_utf8(id).ok()?.parse::<u64>().ok().filter(|id| *id >= FIRST_SHARD_ID)?;
    let long = split_suffix(base)
        .and_then(|(start, hash)| catalog.hashes.get(hash).filter(|it| it.starts_with(start)));
    long.map(Vec::as_slice).or((is_remote || catalog.owners.contains_key(base)).then_some(base))
}

/// Returns the body of the client's ErrorResponse. `inserted` has the positions of the characters
/// that were added to its query.
pub(super) fn rewrite(body: &[u8], catalog: &Catalog, inserted: &[Range<usize>]) -> Vec<u8> {
    let (code, is_remote) = (code(body), is_remote(body));
    let has_names = NAMING_CODES.iter().any(|it| code.starts_with(it));
    let restore = |name| original(name, catalog, is_remote).unwrap_or(name);
    let parts = |kind| field(body, kind).split(|byte| *byte == b'"');
    let message = Vec::from_iter(parts(b'M').map(restore));
    let mut out = Vec::new();
    let mut add = |kind: u8, value: &[u8]| out.extend([&[kind], value, b"\0"].concat());
    for (&kind, value) in body.split(|byte| *byte == 0).filter_map(<[u8]>::split_first) {
        match kind {
            b'S' | b'V' if value == b"WARNING" => add(kind, b"ERROR"),
            b'C' if code == b"2D000" && catalog.has_policies && field(body, b'H').is_empty() => {
                add(kind, code);
                add(b'H', COMMIT_HINT.as_bytes());
            }
            b'C' => add(kind, code),
            b'M' if has_names => add(kind, &message.join(&b'"')),
            b'n' | b't' => add(kind, restore(value)),
            b'D' if code == b"23503" => {
                let mut detail = Vec::from_iter(parts(kind));
                if let [.., table, _] = &mut detail[..] {
                    *table = restore(*table);
                }
                add(kind, &detail.join(&b'"'));
            }
            b'P' if let Ok(at) = String::from_utf8_lossy(value).parse::<usize>() => {
                let added = inserted.iter().filter(|it| it.end < at).map(Range::len).sum();
                add(kind, at.saturating_sub(added).to_string().as_bytes());
            }
            _ => add(kind, value),
        }
    }
    if is_remote && code.starts_with(b"23") {
        let after =
            |word: &[u8]| message.windows(2).rfind(|it| it[0].ends_with(word)).map(|it| it[1]);
        let owner = |name: Option<&[u8]>, at: usize| Some(&catalog.owners.get(name?)?[at][..]);
        let constraint = after(b"constraint ").or(after(b"index "));
        let table = after(b"relation ").or(after(b"table ")).or(owner(constraint, 0));
        let values = [owner(table, 1), table, after(b"column "), constraint];
        for (kind, value) in b"stcn".iter().zip(values) {
            value.into_iter().filter(|it| !it.is_empty()).for_each(|it| add(*kind, it));
        }
    }
    out.push(0);
    out
}
