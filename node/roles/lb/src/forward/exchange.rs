//! One request and its response, between a client and one connection to an
//! instance: both directions at once, until the instance has said everything.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use rung_budget::Tenant;

use crate::client::delivery::Delivery;
use crate::client::request_body::RequestBody;
use crate::client::{Client, ClientError, Departure, ResponseContext};
use crate::protocol::body::BodyDecoder;
use crate::protocol::compress::{self, Compressor};
use crate::protocol::deadline::Deadline;
use crate::protocol::fields::list_elements;
use crate::protocol::head::{BodyLength, HeadLimits, HeadScanner};
use crate::protocol::request_head::RequestHead;
use crate::protocol::request_id::RequestId;
use crate::protocol::response_head::ResponseHead;
use crate::request::recording::Recording;
use crate::state::overload::SLOW_MS;
use crate::state::upstream::{Connection, Failure, nothing_was_forwarded};

/// Request body that waits for the instance to take it.
const WAITING: usize = 64 * 1024;
/// Interim responses before the final one.
const MAX_INTERIM: u32 = 16;
/// An instance that was not told of `Expect`, or does not care, says nothing. Then the
/// balancer asks the client for its body, after as long as curl waits.
const EXPECT_PATIENCE: Duration = Duration::from_secs(1);
/// How often a request that waits looks whether its node is suspected.
const SUSPICION_TICK: Duration = Duration::from_millis(200);
/// Otherwise, a request that waits for its response head wakes after these times.
const FIRST_TICK: Duration = Duration::from_millis(SLOW_MS);
const TICK: Duration = Duration::from_secs(1);

/// How an exchange ended well.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Finish {
    /// The whole response is here; whether the connection to the instance may be used
    /// again.
    Response { reusable: bool },
    /// The instance changed the protocol.
    Tunnel,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Sending {
    Going,
    Done,
    /// The instance takes no more, but may have answered.
    Broken,
}

enum Phase {
    Head(HeadScanner),
    Body(BodyDecoder),
}

/// What came of a look at the instance.
enum Step {
    On,
    Wait,
    End(Finish),
}

/// What an exchange needs to know and does not change.
pub(crate) struct ExchangeContext<'a> {
    pub request: &'a RequestHead,
    pub id: &'a RequestId,
    pub cookie: Option<&'a str>,
    pub cache_status: Option<&'static str>,
    pub stopping: &'a AtomicBool,
    pub limits: &'a HeadLimits,
    /// How long nothing may pass.
    pub idle: Duration,
    /// How long the head of the response may take once the request was sent.
    pub first_byte: Duration,
    /// The client waits to be asked for its body, and the instance was told.
    pub expects: bool,
    pub compress: bool,
    pub tenant: Tenant,
    /// A 404 ends the exchange without a response to the client.
    pub hides_not_found: bool,
    /// Set when the instance's node is suspected, and the request may go
    /// elsewhere.
    pub suspected: Option<&'a AtomicBool>,
    pub started: Instant,
}

pub(crate) struct Exchange<'a, 'b> {
    context: ExchangeContext<'a>,
    client: &'a mut Client,
    connection: &'a mut Connection,
    body: &'a mut RequestBody<'b>,
    delivery: &'a mut Delivery<'b>,
    response: &'a mut ResponseHead,
    deadline: &'a mut Deadline,
    sending: Sending,
    /// The send side waits for the client rather than for the instance.
    wants_client: bool,
    phase: Phase,
    /// Between the connection and its input, while the body is compressed.
    compressor: Option<Box<Compressor>>,
    interims: u32,
    /// Data of the response at the start of the connection's input.
    pending: usize,
    /// The size of the last read from the instance.
    last_read: usize,
    polled: bool,
    progress: bool,
    /// When data last moved.
    pub last: Instant,
    tick: Instant,
    /// How long it had waited for the response head at the latest tick.
    pub waited: Duration,
    watches_client: bool,
    /// An HTTP/1 client has closed its connection while it waited for the response head.
    pub has_left: bool,
    /// When the balancer itself asks the client for its body.
    ask_at: Option<Instant>,
    /// Sees the response for a cache; gone once it wants no more.
    pub recorder: Option<Recording>,
    /// The client was sent something of the final response.
    pub responding: bool,
    /// Bytes of the response's body.
    pub sent: u64,
    pub first_byte_at: Option<Instant>,
}

impl<'a, 'b> Exchange<'a, 'b> {
    /// `connection.output` holds the head of the request.
    pub fn new(
        context: ExchangeContext<'a>,
        client: &'a mut Client,
        connection: &'a mut Connection,
        body: &'a mut RequestBody<'b>,
        delivery: &'a mut Delivery<'b>,
        response: &'a mut ResponseHead,
        deadline: &'a mut Deadline,
    ) -> Exchange<'a, 'b> {
        let started = context.started;
        let ask_at = context.expects.then_some(started + EXPECT_PATIENCE);
        Exchange {
            context,
            client,
            connection,
            body,
            delivery,
            response,
            deadline,
            sending: Sending::Going,
            wants_client: false,
            phase: Phase::Head(HeadScanner::for_response()),
            compressor: None,
            interims: 0,
            pending: 0,
            last_read: 0,
            polled: false,
            progress: false,
            last: started,
            tick: started + FIRST_TICK,
            waited: Duration::ZERO,
            watches_client: true,
            has_left: false,
            ask_at,
            recorder: None,
            responding: false,
            sent: 0,
            first_byte_at: None,
        }
    }

    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Finish, Failure>> {
        self.progress = false;
        let passed = self.delivery.passed;
        if self.client.poll_gone(cx).is_ready() {
            return Poll::Ready(Err(Failure::Client(ClientError::Gone)));
        }
        if self.sending == Sending::Going {
            self.send(cx)?;
        }
        if let Some(finish) = self.receive(cx)? {
            return Poll::Ready(Ok(finish));
        }
        // The clock was read just before the first poll.
        if (self.progress || self.delivery.passed > passed) && self.polled {
            self.last = Instant::now();
        }
        self.polled = true;
        let is_first_tick = self.waited.is_zero();
        let polled = self.poll_deadline(cx);
        if !self.waited.is_zero() && !self.responding && self.sending == Sending::Done {
            self.watch_client(cx, is_first_tick);
        }
        polled
    }

    /// A client that half-closes does so right after its request, and still waits.
    fn watch_client(&mut self, cx: &mut Context<'_>, is_first_tick: bool) {
        if self.watches_client
            && let Poll::Ready(departure) = self.client.poll_departure(cx)
        {
            self.watches_client = false;
            self.has_left = departure == Departure::Reset || !is_first_tick;
        }
    }

    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<Result<Finish, Failure>> {
        let idle = self.context.idle;
        let (limit, failure) = match (&self.phase, self.sending) {
            (Phase::Head(_), Sending::Going) if self.wants_client => (idle, Failure::ClientSlow),
            (Phase::Head(_), Sending::Going) => (idle, Failure::Stalled),
            (Phase::Head(_), _) => (self.context.first_byte, Failure::NoResponse),
            (Phase::Body(_), _) if self.pending > 0 => (idle, Failure::ClientSlow),
            (Phase::Body(_), _) => (idle, Failure::CutOff),
        };
        let end = self.last + limit;
        let waits_for_head = matches!(self.phase, Phase::Head(_)) && !self.responding;
        let suspected = self.context.suspected.filter(|_| waits_for_head);
        let look_at = self.ask_at.or(self.delivery.begin_at);
        if !waits_for_head && look_at.is_none() {
            return self.deadline.poll_at(cx, end).map(|()| Err(failure));
        }
        loop {
            if suspected.is_some_and(|suspected| suspected.load(Relaxed)) {
                return Poll::Ready(Err(Failure::Suspected));
            }
            let tick = if waits_for_head { self.tick } else { end };
            let soonest = end.min(tick).min(look_at.unwrap_or(end));
            if self.deadline.poll_at(cx, soonest).is_pending() {
                return Poll::Pending;
            }
            let now = Instant::now();
            if now >= end {
                return Poll::Ready(Err(failure));
            }
            if look_at.is_some_and(|at| now >= at) {
                if self.ask_at.is_some() {
                    self.ask_for_body();
                }
                // Both are done by looking at client and instance again.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            self.tick = now + if suspected.is_some() { SUSPICION_TICK } else { TICK };
            self.waited = now - self.context.started;
        }
    }

    fn ask_for_body(&mut self) {
        self.ask_at = None;
        self.client.proceed();
    }

    /// Client to instance.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), Failure> {
        loop {
            let waits = !self.fill_output(cx)?;
            let waiting = self.connection.output.len();
            match self.connection.poll_flush(cx) {
                Poll::Ready(Ok(())) => self.progress |= waiting > 0,
                Poll::Ready(Err(error)) => return self.sending_broke(&error),
                Poll::Pending => {
                    self.progress |= self.connection.output.len() < waiting;
                    self.wants_client = false;
                    return Ok(());
                }
            }
            if self.body.has_ended() && !self.body.is_replaying() {
                self.sending = Sending::Done;
                return Ok(());
            }
            if waits {
                return Ok(());
            }
        }
    }

    /// Gets more of the request's body for the instance: what is kept of it, then what the
    /// client sends. False when there is nothing yet.
    fn fill_output(&mut self, cx: &mut Context<'_>) -> Result<bool, Failure> {
        self.wants_client = false;
        while self.connection.output.len() < WAITING {
            let out = self.connection.output.tail();
            if self.body.is_replaying() {
                match self.body.poll_replay(cx, out) {
                    Poll::Ready(result) => result.map_err(|_| Failure::BodyLost)?,
                    Poll::Pending => return Ok(false),
                }
                continue;
            }
            if self.body.has_ended() {
                break;
            }
            match self.client.poll_body(cx, self.body, out) {
                Poll::Ready(result) => result.map_err(Failure::Client)?,
                Poll::Pending => {
                    self.wants_client = true;
                    return Ok(false);
                }
            }
            self.ask_at = None;
            self.progress = true;
        }
        Ok(true)
    }

    fn sending_broke(&mut self, error: &io::Error) -> Result<(), Failure> {
        if let Some(why) = nothing_was_forwarded(error) {
            return Err(Failure::NotForwarded(why));
        }
        self.sending = Sending::Broken;
        Ok(())
    }

    /// Instance to client. `None`: it waits.
    fn receive(&mut self, cx: &mut Context<'_>) -> Result<Option<Finish>, Failure> {
        loop {
            let step = match &self.phase {
                Phase::Head(_) => self.receive_head(cx)?,
                Phase::Body(_) => self.receive_body(cx)?,
            };
            match step {
                Step::On => self.progress = true,
                Step::Wait => return Ok(None),
                Step::End(finish) => return Ok(Some(finish)),
            }
        }
    }

    /// Reads more from the instance.
    fn fill(&mut self, cx: &mut Context<'_>) -> Result<Step, Failure> {
        let Connection { input, stream, .. } = &mut *self.connection;
        let filled = match &mut self.compressor {
            Some(compressor) => compressor.poll_fill(cx, stream, input),
            None => input.poll_fill(cx, stream),
        };
        match filled {
            Poll::Ready(Ok(0)) => self.ended(None),
            Poll::Ready(Ok(count)) => {
                self.last_read = count;
                Ok(Step::On)
            }
            Poll::Ready(Err(error)) => self.ended(Some(&error)),
            Poll::Pending => {
                // The client should not wait for what is here.
                match self.delivery.poll_flush(cx, self.client) {
                    Poll::Ready(Err(error)) => Err(Failure::Client(error)),
                    _ => Ok(Step::Wait),
                }
            }
        }
    }

    /// The connection ended, with an error or without.
    fn ended(&mut self, error: Option<&io::Error>) -> Result<Step, Failure> {
        match &self.phase {
            Phase::Body(decoder) if error.is_none() && decoder.may_end_by_close() => {
                Ok(Step::End(Finish::Response { reusable: false }))
            }
            Phase::Body(_) => Err(Failure::CutOff),
            Phase::Head(_) => {
                if let Some(why) = error.and_then(nothing_was_forwarded) {
                    return Err(Failure::NotForwarded(why));
                }
                if let Some(failure) =
                    error.and_then(crate::state::upstream::http2_upstream::failure_of)
                {
                    return Err(failure);
                }
                if self.connection.input.is_empty() && self.interims == 0 {
                    return Err(Failure::Closed);
                }
                Err(Failure::BadResponse(
                    "the connection closed before the end of the response headers",
                ))
            }
        }
    }

    fn receive_head(&mut self, cx: &mut Context<'_>) -> Result<Step, Failure> {
        let Phase::Head(scanner) = &mut self.phase else { return Ok(Step::On) };
        let input = self.connection.input.filled();
        let end = scanner.find_end(input).map_err(|bad| Failure::BadResponse(bad.reason))?;
        let Some(end) = end else {
            if input.len() > self.context.limits.head_bytes {
                return Err(Failure::BadResponse("the response headers are too large"));
            }
            return self.fill(cx);
        };
        self.response
            .read(&input[..end], self.context.request.method, self.context.limits)
            .map_err(|bad| Failure::BadResponse(bad.reason))?;
        self.connection.input.consume(end);
        if self.response.is_interim() {
            return self.interim();
        }
        if self.context.hides_not_found && self.response.status == 404 {
            return Ok(Step::End(Finish::Response { reusable: self.skip_body() }));
        }
        self.first_byte_at = Some(if self.polled { Instant::now() } else { self.context.started });
        if self.response.status == 101 {
            self.check_upgrade()?;
        }
        if self.context.compress {
            let input = &mut self.connection.input;
            self.compressor =
                compress::start(self.context.request, self.response, input, self.context.tenant);
        }
        let cache_status = self.show_to_cache()?;
        let context = ResponseContext {
            request: self.context.request,
            id: self.context.id,
            cookie: self.context.cookie,
            cache_status,
            request_ended: self.body.has_ended(),
            stopping: self.context.stopping.load(Relaxed),
        };
        self.responding = true;
        self.ask_at = None;
        self.client.start_response(self.response, &context).map_err(Failure::Client)?;
        if self.response.status == 101 {
            return Ok(Step::End(Finish::Tunnel));
        }
        if self.sending == Sending::Done {
            // Nothing is repeated behind the first byte of a response.
            self.body.forget();
        }
        self.phase = Phase::Body(BodyDecoder::new(self.response.body()));
        Ok(Step::On)
    }

    /// Discards the body if all of it is here. Returns whether the connection can be reused.
    fn skip_body(&mut self) -> bool {
        let buffered = self.connection.input.filled().len();
        let is_complete = match self.response.body() {
            BodyLength::Empty => buffered == 0,
            BodyLength::Known(length) => length == buffered as u64,
            BodyLength::Chunked | BodyLength::UntilClose => false,
        };
        self.connection.input.consume(buffered);
        is_complete && self.sending == Sending::Done && self.response.keep_alive
    }

    /// Shows the head of the response to the cache. What the client is told of that.
    fn show_to_cache(&mut self) -> Result<Option<&'static str>, Failure> {
        let Some(recorder) = &mut self.recorder else { return Ok(self.context.cache_status) };
        if !recorder.head(self.context.request, self.response, self.client, self.context.cookie) {
            self.recorder = None;
            self.end_without_reader()?;
        }
        Ok(Some("rung; fwd=uri-miss"))
    }

    /// Nobody reads the rest of a response that was fetched for the cache alone.
    fn end_without_reader(&self) -> Result<(), Failure> {
        match (&*self.client, self.response.body()) {
            (Client::Cache, BodyLength::Empty) | (Client::Http1(_) | Client::Http2(_), _) => Ok(()),
            (Client::Cache, _) => Err(Failure::Client(ClientError::Gone)),
        }
    }

    fn interim(&mut self) -> Result<Step, Failure> {
        self.interims += 1;
        if self.interims > MAX_INTERIM {
            return Err(Failure::BadResponse("too many interim responses"));
        }
        if self.response.status == 100 {
            self.ask_for_body();
        } else {
            self.client.interim(self.response, self.context.request);
        }
        self.phase = Phase::Head(HeadScanner::for_response());
        Ok(Step::On)
    }

    /// An instance may only change to a protocol that the client asked for.
    fn check_upgrade(&self) -> Result<(), Failure> {
        let asked = self.context.request.upgrade.map(|span| self.context.request.bytes(span));
        let (Some(asked), Some(given)) = (asked, self.response.upgrade) else {
            return Err(Failure::BadResponse("status 101 for a request without an upgrade"));
        };
        let given = self.response.bytes(given);
        let known = |token: &[u8]| list_elements(asked).any(|one| one.eq_ignore_ascii_case(token));
        if given.is_empty() || !list_elements(given).all(known) || self.sending != Sending::Done {
            return Err(Failure::BadResponse("status 101 for a protocol that was not requested"));
        }
        Ok(())
    }

    fn receive_body(&mut self, cx: &mut Context<'_>) -> Result<Step, Failure> {
        let Phase::Body(decoder) = &mut self.phase else { return Ok(Step::On) };
        if self.pending > 0 {
            let data = &self.connection.input.filled()[..self.pending];
            return match self.delivery.poll_write(cx, self.client, data) {
                Poll::Ready(Ok(count)) => {
                    self.connection.input.consume(count);
                    self.pending -= count;
                    self.sent += count as u64;
                    Ok(Step::On)
                }
                Poll::Ready(Err(error)) => Err(Failure::Client(error)),
                Poll::Pending => Ok(Step::Wait),
            };
        }
        if self.recorder.as_mut().is_some_and(|recorder| recorder.poll_ready(cx).is_pending()) {
            return Ok(Step::Wait);
        }
        let step = decoder
            .decode(self.connection.input.filled())
            .map_err(|bad| Failure::BadResponse(bad.0))?;
        self.connection.input.consume(step.skip);
        self.pending = step.data;
        if step.data > 0 {
            if let Some(recorder) = &mut self.recorder
                && !recorder.data(&self.connection.input.filled()[..step.data])
            {
                self.recorder = None;
                self.end_without_reader()?;
            }
            return Ok(Step::On);
        }
        if !step.done {
            if step.skip > 0 {
                return Ok(Step::On);
            }
            // A stream of small events keeps its small buffer.
            if self.last_read > 4096 {
                self.connection.input.expect_much();
            }
            return self.fill(cx);
        }
        let reusable = self.sending == Sending::Done
            && self.response.keep_alive
            && self.connection.input.is_empty();
        Ok(Step::End(Finish::Response { reusable }))
    }
}
