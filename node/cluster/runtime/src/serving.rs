//! Actors whose requests may wait for something, such as a quorum or a disk.
//!
//! They are worked on beside each other, so that a slow one holds up nobody, but
//! only so many at once: what comes then waits in the inbox, and what does not
//! fit there is refused.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rung_proto::{Code, Failure};
use rung_transport::PeerIdentity;
use tokio::task::JoinSet;

use crate::actor::{Actor, Context, TaskResult};
use crate::inbox::Inbox;
use crate::router::Request;
use crate::supervisor::ChildSpec;

/// How an actor works on its requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Serving {
    /// Requests that are worked on at once, at least 1.
    pub at_once: usize,
    /// One that has less time left when its turn comes is refused instead of
    /// begun: its caller would give up half way and not know what was done.
    pub least_time: Duration,
    /// How long what has begun may go on once the actor shall end. What is cut
    /// off then has an unknown outcome.
    pub finish: Duration,
}

/// An actor that gives each request of `inbox` to `handle`. A panic in `handle` ends that request
/// with an unknown outcome and affects no other.
pub fn request_server<Req, Resp, F>(
    name: &str,
    inbox: &Inbox<Request<Req, Resp>>,
    serving: Serving,
    handle: impl Fn(Req, PeerIdentity) -> F + Send + Sync + 'static,
) -> ChildSpec
where
    Req: Send + 'static,
    Resp: Send + 'static,
    F: Future<Output = Result<Resp, Failure>> + Send + 'static,
{
    let handle: Handler<Req, Resp> = Arc::new(move |request, from| handle(request, from).boxed());
    ChildSpec::actor_with_inbox(name, inbox, move |_| RequestServer {
        serving,
        handle: Arc::clone(&handle),
        running: JoinSet::new(),
    })
}

type Handler<Req, Resp> =
    Arc<dyn Fn(Req, PeerIdentity) -> BoxFuture<'static, Result<Resp, Failure>> + Send + Sync>;

struct RequestServer<Req, Resp> {
    serving: Serving,
    handle: Handler<Req, Resp>,
    running: JoinSet<()>,
}

impl<Req: Send + 'static, Resp: Send + 'static> Actor for RequestServer<Req, Resp> {
    type Message = Request<Req, Resp>;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, request: Self::Message, _: &Context<Self::Message>) -> TaskResult {
        if let Some(request) = worth_beginning(request, self.serving.least_time) {
            let (message, from, reply) = request.into_parts();
            let response = (self.handle)(message, from);
            self.running.spawn(async move {
                // The caller may have stopped waiting.
                let _ = reply.send(response.await);
            });
        }
        while self.running.try_join_next().is_some() {}
        // The next request stays in the inbox until there is capacity for it.
        if self.running.len() >= self.serving.at_once {
            self.running.join_next().await;
        }
        Ok(())
    }

    fn reject(&mut self, request: Self::Message) {
        request.answer(Err(stopping()));
    }

    async fn stopping(&mut self, _: &Context<Self::Message>) {
        let finished = async { while self.running.join_next().await.is_some() {} };
        // The rest is aborted when the actor is dropped.
        let _ = tokio::time::timeout(self.serving.finish, finished).await;
    }
}

/// The request, unless nobody waits for it any more or its time has nearly run
/// out; nothing was done then.
fn worth_beginning<Req, Resp>(
    request: Request<Req, Resp>,
    least_time: Duration,
) -> Option<Request<Req, Resp>> {
    if request.is_abandoned() {
        return None;
    }
    if request.deadline.saturating_duration_since(Instant::now()) < least_time {
        request.answer(Err(waited_too_long()));
        return None;
    }
    Some(request)
}

fn waited_too_long() -> Failure {
    Failure::new(Code::Overloaded, "the request timed out in the queue; nothing was done")
        .next("try again in a moment")
}

fn stopping() -> Failure {
    Failure::new(Code::Unreachable, "the node is stopping; nothing was done")
        .next("try again; another node will handle the request")
}

#[cfg(test)]
mod tests;
