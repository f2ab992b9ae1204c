//! Passes a response to a cache while it is received.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::client::Client;
use crate::config::cache::{CachedResponse, Recorded, Recorder};
use crate::protocol::request_head::RequestHead;
use crate::protocol::response_head::ResponseHead;
use crate::request::Record;
use crate::state::instance::Instance;

/// A body up to this size is read completely before the client gets its first byte.
const SMALL_BODY: u64 = 16 * 1024;

/// The client, on its way back to the request's task.
pub(crate) struct Handoff {
    pub client: Client,
    pub response: CachedResponse,
    pub cookie: Option<String>,
    pub served_by: ServedBy,
}

/// The fields of a [`Record`] that describe the current attempt.
#[derive(Default)]
pub(crate) struct ServedBy {
    pub instance: Option<Arc<Instance>>,
    pub attempts: u32,
    pub queued: Duration,
    pub compared: bool,
    pub route: u32,
}

/// A [`Recorder`] within an exchange.
pub(crate) struct Recording {
    recorder: Box<dyn Recorder>,
    handoff: Option<oneshot::Sender<Handoff>>,
    served_by: ServedBy,
    /// The exchange yields once after its first data, so that the client gets it at once.
    yields: bool,
    has_data: bool,
}

impl Recording {
    pub fn new(
        recorder: Box<dyn Recorder>,
        handoff: Option<oneshot::Sender<Handoff>>,
    ) -> Recording {
        Recording {
            recorder,
            handoff,
            served_by: ServedBy::default(),
            yields: false,
            has_data: false,
        }
    }

    /// Notes the current attempt for the access log.
    pub fn for_attempt(self, record: &Record) -> Recording {
        let Record { attempts, queued, compared, route, .. } = *record;
        let served_by =
            ServedBy { instance: record.instance.clone(), attempts, queued, compared, route };
        Recording { served_by, ..self }
    }

    /// Returns whether the cache wants the body. If the cache responds to the client, `client`
    /// becomes [`Client::Cache`].
    pub fn head(
        &mut self,
        request: &RequestHead,
        head: &ResponseHead,
        client: &mut Client,
        cookie: Option<&str>,
    ) -> bool {
        let (response, wants_body) = match self.recorder.head(request, head) {
            Recorded::Forward => return false,
            Recorded::Replace(response) => (response, false),
            Recorded::Consume(response) => (response, true),
        };
        if let Some(handoff) = self.handoff.take() {
            self.yields = head.content_length.is_none_or(|length| length > SMALL_BODY);
            // The receiver's task is the one that polls this exchange.
            let _ = handoff.send(Handoff {
                client: std::mem::replace(client, Client::Cache),
                response,
                cookie: cookie.map(str::to_owned),
                served_by: std::mem::take(&mut self.served_by),
            });
        }
        wants_body
    }

    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.has_data && std::mem::take(&mut self.yields) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.recorder.poll_ready(cx)
    }

    pub fn data(&mut self, data: &[u8]) -> bool {
        self.has_data = true;
        self.recorder.data(data)
    }

    pub fn has_stale(&self) -> bool {
        self.recorder.has_stale()
    }

    /// Returns the stale response that may be served instead.
    pub fn fail(self) -> Option<CachedResponse> {
        self.recorder.fail()
    }

    pub fn end(self) {
        self.recorder.end();
    }
}
