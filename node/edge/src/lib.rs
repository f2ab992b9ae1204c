//! The cache of the role `cdn` in the path of the role `lb`: neither knows the other.

use std::fmt;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rung_cdn::{Cache, Field, Fill, Look, Request, Response};
use rung_lb::head::BodyLength;
use rung_lb::request_head::RequestHead;
use rung_lb::response_head::ResponseHead;
use rung_lb::{Asked, CachedBody, CachedResponse, Looked, Recorder};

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

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

impl rung_lb::Cache for Edge {
    fn look(&self, asked: &Asked<'_>) -> Looked {
        let fields: Vec<Field<'_>> = asked.head.named_fields().collect();
        let request = Request {
            app: asked.app,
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
            Look::Wait(turn) => Looked::Wait(Box::pin(turn.over())),
            Look::Record(fill) => Looked::Record(Box::new(Recording(fill))),
            Look::Fetch(fill) => Looked::Fetch(Box::new(Recording(fill))),
        }
    }
}

fn response(answer: rung_cdn::Answer) -> CachedResponse {
    CachedResponse { head: answer.head, body: CachedBody::Memory(answer.body) }
}

struct Recording(Fill);

impl Recorder for Recording {
    fn conditions(&self) -> Vec<(&'static str, Vec<u8>)> {
        self.0.conditions()
    }

    fn head(&mut self, request: &RequestHead, response: &ResponseHead) -> bool {
        let request: Vec<Field<'_>> = request.named_fields().collect();
        let mut fields: Vec<Field<'_>> = response.forwarded().collect();
        // Whether such a body came to its end, or its app to its own, nobody can tell.
        if response.body() == BodyLength::UntilClose {
            fields.push((b"cache-control", b"no-store"));
            fields.push((b"cdn-cache-control", b"no-store"));
        }
        let response = Response {
            status: response.status,
            reason: response.bytes(response.reason),
            fields: &fields,
            length: response.content_length,
        };
        self.0.head(&request, &response, now_ms())
    }

    fn data(&mut self, data: &[u8]) -> bool {
        self.0.data(data)
    }

    fn end(self: Box<Self>) {
        self.0.end(now_ms());
    }

    fn fail(mut self: Box<Self>) {
        self.0.fail(now_ms());
    }
}
