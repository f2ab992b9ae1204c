//! Clients that are slower than instances: an instance is taken when a short request has
//! come completely, and is free again when it has said everything.

use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::client::ClientError;
use crate::client::delivery::Delivery;
use crate::client::request_body::RequestBody;
use crate::protocol::head::BodyLength;
use crate::request::Forwarding;
use crate::state::snapshot::App;
use crate::state::upstream::Failure;

impl Forwarding<'_> {
    /// Reads the body of the request before an instance is chosen, if it may be kept.
    pub(crate) async fn gather(
        &mut self,
        app: &App,
        body: &mut RequestBody<'_>,
    ) -> Result<(), Failure> {
        let BodyLength::Known(length) = self.request.body() else { return Ok(()) };
        if body.has_ended() || length > app.buffer {
            return Ok(());
        }
        let idle = self.idle_timeout(app);
        let (client, deadline) = (&mut *self.client, &mut self.session.deadline);
        // The clock is read only for a body that is not here yet.
        let mut last: Option<Instant> = None;
        // Gathering writes nothing there.
        let mut nowhere = Vec::new();
        body.gather();
        poll_fn(|cx| {
            if client.poll_gone(cx).is_ready() {
                return Poll::Ready(Err(Failure::Client(ClientError::Gone)));
            }
            let before = body.received;
            while !body.has_ended() {
                match body.poll_room(cx) {
                    Poll::Ready(true) => {}
                    // The rest is passed on as it comes.
                    Poll::Ready(false) => return Poll::Ready(Ok(())),
                    Poll::Pending => break,
                }
                match client.poll_body(cx, body, &mut nowhere) {
                    Poll::Ready(Ok(())) => {}
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(Failure::Client(error))),
                    Poll::Pending if client.proceed() => {}
                    Poll::Pending => break,
                }
            }
            if body.has_ended() {
                return Poll::Ready(Ok(()));
            }
            let last = match &mut last {
                Some(last) if body.received == before => *last,
                last => *last.insert(Instant::now()),
            };
            deadline.poll_at(cx, last + idle).map(|()| Err(Failure::ClientSlow))
        })
        .await?;
        if last.is_some() {
            // The instance's time begins now.
            self.started = Instant::now();
        }
        Ok(())
    }

    /// Gives the client what it has not taken of a response that is here.
    pub(crate) async fn deliver(
        &mut self,
        delivery: &mut Delivery<'_>,
        idle: Duration,
    ) -> Result<(), Failure> {
        let (client, deadline) = (&mut *self.client, &mut self.session.deadline);
        let mut last: Option<(Instant, u64)> = None;
        poll_fn(|cx| {
            if client.poll_gone(cx).is_ready() {
                return Poll::Ready(Err(Failure::Client(ClientError::Gone)));
            }
            if let Poll::Ready(result) = delivery.poll_finish(cx, client) {
                return Poll::Ready(result.map_err(Failure::Client));
            }
            let passed = delivery.passed.wrapping_sub(client.unsent() as u64);
            let last = match &mut last {
                Some((last, before)) if *before == passed => *last,
                last => last.insert((Instant::now(), passed)).0,
            };
            deadline.poll_at(cx, last + idle).map(|()| Err(Failure::ClientSlow))
        })
        .await
    }

    pub(crate) fn idle_timeout(&self, app: &App) -> Duration {
        app.idle_timeout.unwrap_or(self.worker.shared.config.timeouts.idle)
    }
}
