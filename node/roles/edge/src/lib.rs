//! The cache of the role `cdn` in the path of the role `lb`: neither knows the other.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};

use rung_cdn::{Body, Cache, Field, Fill, Look, Policy, Reader, Request, Response, Verdict};
use rung_lb::head::BodyLength;
use rung_lb::request_head::RequestHead;
use rung_lb::response_head::ResponseHead;
use rung_lb::{Asked, BodyStream, CachedBody, CachedResponse, Looked, Recorded, Recorder, Rewrite};
use rung_system::now_ms;

/// Answers requests for files of apps; `None` where there is none.
type FindFile = Box<dyn Fn(&Request<'_>) -> Option<Looked> + Send + Sync>;

/// What balancers ask: the files of apps, then the cache.
pub struct Edge {
    cache: Arc<Cache>,
    find_file: FindFile,
}

impl Edge {
    pub fn new(
        cache: &Arc<Cache>,
        find_file: impl Fn(&Request<'_>) -> Option<Looked> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self { cache: Arc::clone(cache), find_file: Box::new(find_file) })
    }
}

impl fmt::Debug for Edge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Edge")
    }
}

impl rung_lb::Cache for Edge {
    fn look(&self, asked: &Asked<'_>) -> Looked {
        let fields: Vec<Field<'_>> = asked.head.named_fields().collect();
        let request = Request {
            app: asked.app,
            policy: Policy::of(asked.has_cdn),
            https: asked.https,
            host: asked.host,
            path: asked.head.path(),
            method: asked.head.bytes(asked.head.method_name),
            fields: &fields,
        };
        if !asked.is_bucket
            && let Some(found) = (self.find_file)(&request)
        {
            return found;
        }
        match self.cache.look(&request, now_ms()) {
            Look::Pass => Looked::Pass,
            Look::Answer(answer) => Looked::Answer(response(answer)),
            Look::AnswerAndFetch(answer, fill) => {
                Looked::AnswerAndFetch(response(answer), Box::new(Recording(fill)))
            }
            Look::Probe(fill) => Looked::Probe(Box::new(Recording(fill))),
            Look::Wait(turn) => Looked::Wait(Box::pin(turn.over())),
            Look::Record(fill) => Looked::Record(Box::new(Recording(fill))),
        }
    }
}

fn response(answer: rung_cdn::Answer) -> CachedResponse {
    CachedResponse { head: answer.head, body: body(answer.body) }
}

fn body(body: Body) -> CachedBody {
    match body {
        Body::Memory(bytes) => CachedBody::Memory(bytes),
        Body::File(file, range) => CachedBody::File(file, range),
        Body::Stream(reader) => CachedBody::Stream(Box::new(Stream(reader))),
    }
}

#[derive(Debug)]
struct Stream(Reader);

impl BodyStream for Stream {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<CachedBody>>> {
        self.0.poll_next(cx).map_ok(|piece| piece.map(body))
    }
}

struct Recording(Fill);

impl Recorder for Recording {
    fn rewrite(&self) -> Option<Rewrite> {
        self.0.rewrite().map(|rung_cdn::Rewrite { remove, add }| Rewrite { remove, add })
    }

    fn is_credential(&self, name: &[u8]) -> bool {
        rung_cdn::is_credential(name)
    }

    fn head(&mut self, request: &RequestHead, head: &ResponseHead) -> Recorded {
        let request: Vec<Field<'_>> = request.named_fields().collect();
        let mut fields: Vec<Field<'_>> = head.forwarded().collect();
        // Whether such a body came to its end, or its app to its own, nobody can tell.
        if head.body() == BodyLength::UntilClose {
            fields.push((b"cache-control", b"no-store"));
            fields.push((b"cdn-cache-control", b"no-store"));
        }
        let received = Response {
            status: head.status,
            reason: head.bytes(head.reason),
            fields: &fields,
            length: if head.status == 204 { Some(0) } else { head.content_length },
        };
        match self.0.head(&request, &received, now_ms()) {
            Verdict::Forward => Recorded::Forward,
            Verdict::Replace(answer) => Recorded::Replace(response(answer)),
            Verdict::Consume(answer) => Recorded::Consume(response(answer)),
        }
    }

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.poll_ready(cx)
    }

    fn data(&mut self, data: &[u8]) -> bool {
        self.0.data(data)
    }

    fn end(self: Box<Self>) {
        self.0.end(now_ms());
    }

    fn has_stale(&self) -> bool {
        self.0.has_stale(now_ms())
    }

    fn fail(mut self: Box<Self>) -> Option<CachedResponse> {
        self.0.fail(now_ms()).map(response)
    }
}
