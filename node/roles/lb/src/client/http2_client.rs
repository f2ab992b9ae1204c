//! An HTTP/2 client's stream during a request.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};

use crate::client::linger::{LONGEST, Linger};
use crate::client::request_body::RequestBody;
use crate::client::{ClientError, ResponseContext};
use crate::protocol::body::BadBody;
use crate::protocol::custom_pages::CustomPage;
use crate::protocol::date::http_date;
use crate::protocol::deadline::Deadline;
use crate::protocol::error_page::{ErrorPage, PageStyle};
use crate::protocol::grpc;
use crate::protocol::head::BodyLength;
use crate::protocol::request_id::RequestId;
use crate::protocol::response_head::ResponseHead;
use crate::protocol::rewrite::response_field_goes_on;

/// Most data handed to the connection at once.
const PIECE: usize = 32 * 1024;
const TOO_LONG: ClientError =
    ClientError::BadBody(BadBody("the body is longer than content-length"));
const TOO_SHORT: ClientError =
    ClientError::BadBody(BadBody("the body is shorter than content-length"));
const CUT_OFF: ErrorPage = ErrorPage::new(502, "The instance's response was truncated");

pub(crate) struct Http2Client {
    receive: RecvStream,
    respond: SendResponse<Bytes>,
    send: Option<SendStream<Bytes>>,
    /// The response has no body, so its head was its end.
    finished: bool,
    continue_due: bool,
    is_grpc: bool,
    pub trailers: Option<Box<HeaderMap>>,
    /// The client gave the stream up before it had the response.
    pub reset: bool,
}

impl Http2Client {
    pub fn new(
        receive: RecvStream,
        respond: SendResponse<Bytes>,
        expect_continue: bool,
        is_grpc: bool,
    ) -> Http2Client {
        Http2Client {
            receive,
            respond,
            send: None,
            finished: false,
            continue_due: expect_continue,
            is_grpc,
            trailers: None,
            reset: false,
        }
    }

    pub fn poll_body(
        &mut self,
        cx: &mut Context<'_>,
        body: &mut RequestBody,
        out: &mut Vec<u8>,
    ) -> Poll<Result<(), ClientError>> {
        match ready!(self.receive.poll_data(cx)) {
            Some(Ok(data)) => {
                // A body that comes without being asked for needs no permission.
                self.continue_due = false;
                if body.missing().is_some_and(|missing| missing < data.len() as u64) {
                    return Poll::Ready(Err(TOO_LONG));
                }
                body.take(&data, out);
                // The window opens again only as the instance takes the data:
                // the caller bounds `out`.
                self.receive
                    .flow_control()
                    .release_capacity(data.len())
                    .map_err(|_| ClientError::Gone)?;
            }
            Some(Err(_)) => return Poll::Ready(Err(ClientError::Gone)),
            None if body.missing().is_some_and(|missing| missing > 0) => {
                return Poll::Ready(Err(TOO_SHORT));
            }
            None => body.end(out),
        }
        Poll::Ready(Ok(()))
    }

    /// Ready when the client gave the stream up.
    pub fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let gone = match &mut self.send {
            Some(send) => send.poll_reset(cx).map(drop),
            None => self.respond.poll_reset(cx).map(drop),
        };
        self.reset |= gone.is_ready();
        gone
    }

    /// Asks for the body, if the client waits for that.
    pub fn proceed(&mut self) -> bool {
        let due = std::mem::take(&mut self.continue_due);
        if due {
            let mut proceed = Response::new(());
            *proceed.status_mut() = StatusCode::CONTINUE;
            // A client that is gone is noticed when its body is read.
            let _ = self.respond.send_informational(proceed);
        }
        due
    }

    pub fn interim(&mut self, response: &ResponseHead) {
        // An interim response is advice: one that cannot be sent is dropped.
        if let Some(interim) = translate(response, None) {
            let _ = self.respond.send_informational(interim);
        }
    }

    pub fn start_response(
        &mut self,
        response: &ResponseHead,
        context: &ResponseContext<'_>,
    ) -> Result<(), ClientError> {
        self.continue_due = false;
        self.finished = matches!(response.body(), BodyLength::Empty | BodyLength::Known(0));
        let head = translate(response, Some(context)).ok_or(ClientError::Gone)?;
        let send = self.respond.send_response(head, self.finished);
        self.send = Some(send.map_err(|_| ClientError::Gone)?);
        Ok(())
    }

    pub fn poll_write_body(
        &mut self,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<Result<usize, ClientError>> {
        let Some(send) = &mut self.send else { return Poll::Ready(Err(ClientError::Gone)) };
        send.reserve_capacity(data.len().min(PIECE));
        while send.capacity() == 0 {
            match ready!(send.poll_capacity(cx)) {
                Some(Ok(_)) => {}
                Some(Err(_)) | None => return Poll::Ready(Err(ClientError::Gone)),
            }
        }
        let count = send.capacity().min(data.len()).min(PIECE);
        send.send_data(Bytes::copy_from_slice(&data[..count]), false)
            .map_err(|_| ClientError::Gone)?;
        Poll::Ready(Ok(count))
    }

    pub fn finish_response(&mut self) -> Result<(), ClientError> {
        if self.finished {
            return Ok(());
        }
        self.finished = true;
        let Some(send) = &mut self.send else { return Err(ClientError::Gone) };
        let sent = match self.trailers.take() {
            Some(trailers) => send.send_trailers(*trailers),
            None => send.send_data(Bytes::new(), true),
        };
        sent.map_err(|_| ClientError::Gone)
    }

    /// The connection's own task writes; here is only seen whether the client
    /// still wants it.
    pub fn poll_flush(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        Poll::Ready(Ok(()))
    }

    pub fn abort_response(&mut self) {
        match &mut self.send {
            // Clients retry UNAVAILABLE, but report a reset as an internal error.
            Some(send) if self.is_grpc => _ = send.send_trailers(grpc::status(&CUT_OFF)),
            Some(send) => send.send_reset(Reason::INTERNAL_ERROR),
            None => self.respond.send_reset(Reason::INTERNAL_ERROR),
        }
    }

    /// Answers with a page of the balancer's own.
    pub fn send_page(
        &mut self,
        page: &ErrorPage,
        custom: Option<&CustomPage>,
        style: &PageStyle,
        id: &RequestId,
    ) {
        if self.is_grpc {
            return self.send_grpc_status(page, id);
        }
        let (content_type, body) = page.body(custom, style.json, id);
        let mut response = Response::builder()
            .status(page.status)
            .header("content-type", content_type)
            .header("cache-control", "no-store")
            .header("content-length", body.len())
            .header("date", &http_date()[..])
            .header("x-request-id", id.as_str());
        if let Some(seconds) = page.retry_after {
            response = response.header("retry-after", seconds);
        }
        if let Some(methods) = page.allow {
            response = response.header("allow", methods);
        }
        let Ok(response) = response.body(()) else { return };
        // A client that is gone needs no answer.
        if let Ok(mut send) = self.respond.send_response(response, style.head_only)
            && !style.head_only
        {
            let _ = send.send_data(body, true);
        }
        // Resetting the stream here would take the page back.
        self.finished = true;
    }

    /// Reports an error as a gRPC "trailers-only" response.
    fn send_grpc_status(&mut self, page: &ErrorPage, id: &RequestId) {
        let response = Response::builder()
            .header("content-type", "application/grpc")
            .header("cache-control", "no-store")
            .header("x-request-id", id.as_str());
        let Ok(mut response) = response.body(()) else { return };
        response.headers_mut().extend(grpc::status(page));
        // A client that is gone needs no response.
        let _ = self.respond.send_response(response, true);
        self.finished = true;
    }

    /// Reads what the client still sends behind its response. Dropping the stream tells it
    /// to stop, and clients such as curl then forget the response.
    pub async fn linger(&mut self, deadline: &mut Deadline) {
        if !self.finished || self.receive.is_end_stream() {
            return;
        }
        let mut linger = Linger::new(LONGEST);
        poll_fn(|cx| {
            loop {
                match self.receive.poll_data(cx) {
                    Poll::Ready(Some(Ok(data))) => {
                        let released = self.receive.flow_control().release_capacity(data.len());
                        if released.is_err() || linger.is_over() {
                            return Poll::Ready(());
                        }
                    }
                    Poll::Ready(_) => return Poll::Ready(()),
                    Poll::Pending => return deadline.poll_at(cx, linger.until()),
                }
            }
        })
        .await;
    }
}

/// The head of a response for HTTP/2 (RFC 9113, 8.2). `None` when a value
/// cannot be expressed, which strict reading makes impossible.
fn translate(
    response: &ResponseHead,
    context: Option<&ResponseContext<'_>>,
) -> Option<Response<()>> {
    let mut head = Response::new(());
    *head.status_mut() = StatusCode::from_u16(response.status).ok()?;
    let headers = head.headers_mut();
    headers.reserve(response.fields.len() + 2);
    for field in response.fields.iter().filter(|field| response_field_goes_on(field.kind)) {
        let name = HeaderName::from_bytes(response.bytes(field.name)).ok()?;
        headers.append(name, HeaderValue::from_bytes(response.bytes(field.value)).ok()?);
    }
    let Some(context) = context else { return Some(head) };
    if !headers.contains_key(http::header::DATE) {
        headers.insert(http::header::DATE, HeaderValue::from_bytes(&http_date()).ok()?);
    }
    if let Some(length) = response.content_length.filter(|_| response.status != 204) {
        headers.insert(http::header::CONTENT_LENGTH, length.into());
    }
    if let Some(cookie) = context.cookie {
        headers.append(http::header::SET_COOKIE, HeaderValue::from_str(cookie).ok()?);
    }
    if let Some(status) = context.cache_status {
        headers.append("cache-status", HeaderValue::from_static(status));
    }
    headers.insert("x-request-id", HeaderValue::from_bytes(context.id.as_bytes()).ok()?);
    Some(head)
}
