//! A finished span.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::protobuf::{Message, Value};

const STATUS_ERROR: u64 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpanKind {
    Internal = 1,
    Server = 2,
}

#[derive(Clone, Copy, Debug)]
pub struct Span<'a> {
    pub trace_id: u128,
    pub span_id: u64,
    pub parent_id: Option<u64>,
    pub name: &'a str,
    pub kind: SpanKind,
    pub start: SystemTime,
    pub duration: Duration,
    pub attributes: &'a [(&'a str, Value<'a>)],
    /// Marks the span as failed, with a description that may be empty.
    pub error: Option<&'a str>,
}

impl<'a> Span<'a> {
    /// The only span of a new trace.
    pub fn operation(name: &'a str, start: SystemTime, duration: Duration) -> Self {
        Self {
            trace_id: rand::random::<u128>().max(1),
            span_id: rand::random::<u64>().max(1),
            parent_id: None,
            name,
            kind: SpanKind::Internal,
            start,
            duration,
            attributes: &[],
            error: None,
        }
    }

    /// Encodes `opentelemetry.proto.trace.v1.Span`.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut span = Message(Vec::with_capacity(640));
        span.bytes(1, &self.trace_id.to_be_bytes());
        span.bytes(2, &self.span_id.to_be_bytes());
        if let Some(parent) = self.parent_id {
            span.bytes(4, &parent.to_be_bytes());
        }
        span.string(5, self.name);
        span.integer(6, self.kind as u64);
        span.fixed64(7, unix_nanos(self.start));
        span.fixed64(8, unix_nanos(self.start + self.duration));
        for (key, value) in self.attributes {
            span.attribute(9, key, *value);
        }
        if let Some(description) = self.error {
            span.message(15, |status| {
                status.string(2, description);
                status.integer(3, STATUS_ERROR);
            });
        }
        span.0
    }
}

pub(crate) fn unix_nanos(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
