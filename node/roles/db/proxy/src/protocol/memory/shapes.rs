//! The parameter and result types that a client was told for its prepared statements.
//!
//! A driver decodes rows by them, so a statement that is parsed again on another session must have
//! the same. Otherwise it fails in a pool as it would have on the original session, and a
//! failover closes an unpooled session.

use std::hash::{DefaultHasher, Hasher};

use bytes::{Bytes, BytesMut};
use rung_postgres::wire::HEADER;

use super::{Memory, put, split};
use crate::protocol::classifier::Tie;

/// Drivers recognize the routine, and prepare the statement again.
const CHANGED: &[u8] = b"SERROR\0VERROR\0C0A000\0Mcached plan must not change result type\0\
                         RRevalidateCachedQuery\0\0";

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Shape {
    /// The body of ParameterDescription.
    parameters: Option<Bytes>,
    /// See [`hash_columns`].
    pub columns: Option<u64>,
}

impl Shape {
    /// Repeats a Parse message with the parameter types that the server inferred the first time.
    pub fn write_parse(&self, message: &[u8], out: &mut BytesMut) {
        let Some((body, types)) = message.get(HEADER..).zip(self.parameters.as_ref()) else {
            return out.extend_from_slice(message);
        };
        let given_types = split(split(body).1).1;
        put(out, b'P', &[&body[..body.len() - given_types.len()], types].concat());
    }
}

/// Hashes the names, types and type modifiers in a RowDescription.
pub(super) fn hash_columns(body: &[u8]) -> u64 {
    let (mut hasher, mut rest) = (DefaultHasher::new(), body.get(2..).unwrap_or_default());
    while let Some((field, next)) = split(rest).1.split_at_checked(18) {
        hasher.write(split(rest).0);
        hasher.write(&field[6..16]);
        rest = next;
    }
    hasher.finish()
}

pub(super) fn changed_error() -> BytesMut {
    let mut out = BytesMut::new();
    put(&mut out, b'E', CHANGED);
    out
}

impl Memory {
    /// Records a response to one of the client's Describe messages.
    pub(super) fn track_shapes(&mut self, kind: u8, body: &[u8]) {
        let Some(request) = self.asked.front_mut().or(self.next.as_mut()) else { return };
        let name = match kind {
            b't' => request.described.front().cloned(),
            b'T' | b'n' => request.described.pop_front(),
            _ => return,
        };
        let Some(name) = name.filter(|it| !it.is_empty() && self.statements.contains_key(it))
        else {
            return;
        };
        // With that tie, messages may have been skipped.
        if kind == b'n' || self.ties.contains(&Tie::Statement) {
            return;
        }
        let shape = self.shapes.entry(name).or_default();
        if kind == b'T' {
            shape.columns.get_or_insert_with(|| hash_columns(body));
        } else if shape.parameters.is_none() {
            self.kept += body.len();
            shape.parameters = Some(Bytes::copy_from_slice(body));
        }
    }

    /// A request that describes the statements whose columns the client knows.
    pub(crate) fn describe_statements(&self) -> Option<BytesMut> {
        let mut out = BytesMut::new();
        for (name, _) in self.shapes.iter().filter(|(_, shape)| shape.columns.is_some()) {
            put(&mut out, b'D', &[b"S", &name[..], b"\0"].concat());
        }
        put(&mut out, b'S', b"");
        (out.len() > HEADER).then_some(out)
    }

    /// Whether the response to that request has the same columns.
    pub(crate) fn has_columns(&self, descriptions: &[BytesMut]) -> bool {
        let told = self.shapes.values().filter_map(|shape| shape.columns);
        told.eq(descriptions.iter().map(|message| hash_columns(&message[HEADER..])))
    }

    pub(super) fn forget_shape(&mut self, name: &[u8]) {
        self.kept -= self.shapes.remove(name).and_then(|it| it.parameters).map_or(0, |it| it.len());
    }
}
