//! Gives a request the load balancer's own span.

use std::time::Duration;

use crate::config::tracer::{RequestSpan, TraceParent, Tracer};
use crate::protocol::fields::{Field, FieldKind, Span};
use crate::protocol::random::Random;
use crate::protocol::request_head::RequestHead;
use crate::protocol::request_id::RequestId;
use crate::request::Record;
use crate::request::session::Session;

const TRACEPARENT: &[u8] = b"traceparent";

/// A request with the load balancer's own trace context.
pub(crate) struct Traced {
    /// The request to forward.
    pub request: RequestHead,
    context: TraceParent,
    parent_id: Option<u64>,
}

impl Traced {
    /// Continues the client's trace or starts one. A request that is not sampled gets a
    /// `traceparent` too, so that the app does not record a trace that lacks its root.
    pub fn start(tracer: &dyn Tracer, request: &RequestHead, random: &mut Random) -> Box<Self> {
        let parent = request.named(TRACEPARENT).and_then(TraceParent::parse);
        let mut new_id = || u128::from(random.next()) << 64 | u128::from(random.next());
        let trace_id = parent.map_or_else(&mut new_id, |parent| parent.trace_id);
        let is_sampled = tracer.is_sampled(trace_id, parent.map(|parent| parent.is_sampled));
        let context = TraceParent { trace_id, span_id: random.next(), is_sampled };
        let mut request = request.clone();
        if !is_traceparent_signed(&request) {
            set_traceparent(&mut request, context, parent.is_some());
        }
        Box::new(Self { request, context, parent_id: parent.map(|parent| parent.span_id) })
    }

    pub fn finish(
        &self,
        tracer: &dyn Tracer,
        session: &Session,
        id: &RequestId,
        record: &Record,
        took: Duration,
    ) {
        if !self.context.is_sampled {
            return;
        }
        let request = &self.request;
        let text = |bytes| std::str::from_utf8(bytes).unwrap_or_default();
        tracer.record(&RequestSpan {
            trace_id: self.context.trace_id,
            span_id: self.context.span_id,
            parent_id: self.parent_id,
            took,
            method: text(request.bytes(request.method_name)),
            host: text(request.bytes(request.host)),
            path: text(without_query(request.path())),
            is_https: session.forwarded.https,
            client: session.client.to_canonical(),
            user_agent: text(request.named(b"user-agent").unwrap_or_default()),
            request_id: id.as_str(),
            status: record.status,
            app: record.app.as_ref().map_or("", |app| &app.name),
            instance: record.instance.as_ref().map(|it| it.id.0).filter(|id| *id != 0),
            attempts: record.attempts,
            problem: record.problem,
        });
    }
}

pub(crate) fn without_query(target: &[u8]) -> &[u8] {
    memchr::memchr(b'?', target).map_or(target, |at| &target[..at])
}

/// Whether an S3 client has signed the header, so that a change would break the signature.
fn is_traceparent_signed(request: &RequestHead) -> bool {
    request.named(b"authorization").is_some_and(|value| {
        value.starts_with(b"AWS4-") && memchr::memmem::find(value, TRACEPARENT).is_some()
    })
}

fn set_traceparent(request: &mut RequestHead, context: TraceParent, has_parent: bool) {
    let RequestHead { raw, fields, .. } = request;
    fields.retain(|field| {
        let is = |name: &[u8]| field.name.get(raw).eq_ignore_ascii_case(name);
        // `tracestate` belongs to the client's trace.
        !is(TRACEPARENT) && (has_parent || !is(b"tracestate"))
    });
    let mut append = |bytes: &[u8]| {
        let start = raw.len() as u32;
        raw.extend_from_slice(bytes);
        Span { start, end: raw.len() as u32 }
    };
    let (name, value) = (append(TRACEPARENT), append(context.to_header().as_bytes()));
    fields.push(Field { name, value, kind: FieldKind::Other });
}
