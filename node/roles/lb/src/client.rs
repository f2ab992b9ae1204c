//! The client's side of an exchange, HTTP/1 or HTTP/2.

pub(crate) mod delivery;
pub(crate) mod http1_client;
pub(crate) mod http2_client;
pub(crate) mod linger;
pub(crate) mod request_body;
pub(crate) mod spool;

use std::task::{Context, Poll};

use http::HeaderMap;

use crate::client::http1_client::Http1Client;
use crate::client::http2_client::Http2Client;
use crate::client::request_body::RequestBody;
use crate::protocol::body::BadBody;
use crate::protocol::fields::{classify, list_elements};
use crate::protocol::request_head::RequestHead;
use crate::protocol::request_id::RequestId;
use crate::protocol::response_head::ResponseHead;
use crate::protocol::rewrite::response_field_goes_on;

/// What went wrong on the client's side.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClientError {
    /// It closed or reset the connection or stream.
    Gone,
    /// Its request body breaks its framing.
    BadBody(BadBody),
}

/// How a client ended its side while its request was queued.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Departure {
    Reset,
    /// It has closed the connection, or only half-closed it.
    EndOfStream,
}

/// What a response to the client carries beyond the instance's own.
pub(crate) struct ResponseContext<'a> {
    pub request: &'a RequestHead,
    pub id: &'a RequestId,
    pub cookie: Option<&'a str>,
    /// What a cache had to do with it (RFC 9211), if there is one before the app.
    pub cache_status: Option<&'static str>,
    /// The request body has come completely, so that the connection may go on.
    pub request_ended: bool,
    /// The balancer is being stopped.
    pub stopping: bool,
}

pub(crate) enum Client {
    Http1(Http1Client),
    Http2(Box<Http2Client>),
    /// Nobody, but a cache that sees the response on its way.
    Cache,
}

impl Client {
    /// Moves request body that has come to `out`, framed for the instance.
    /// Ready with some progress, or with the end in `body`.
    pub fn poll_body(
        &mut self,
        cx: &mut Context<'_>,
        body: &mut RequestBody,
        out: &mut Vec<u8>,
    ) -> Poll<Result<(), ClientError>> {
        match self {
            Client::Http1(client) => client.poll_body(cx, body, out),
            Client::Http2(client) => client.poll_body(cx, body, out),
            // It sends none.
            Client::Cache => Poll::Pending,
        }
    }

    /// Ready when the client gave the request up, as far as its protocol shows that. Who does
    /// so often is noted.
    pub fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Client::Http1(_) | Client::Cache => Poll::Pending,
            Client::Http2(client) => client.poll_gone(cx),
        }
    }

    /// Like [`Self::poll_gone`], but also watches an HTTP/1 connection.
    pub fn poll_departure(&mut self, cx: &mut Context<'_>) -> Poll<Departure> {
        match self {
            Client::Http1(client) => client.poll_departure(cx),
            _ => self.poll_gone(cx).map(|()| Departure::Reset),
        }
    }

    /// Bytes of a response that wait to be written here.
    pub fn unsent(&self) -> usize {
        match self {
            Client::Http1(client) => client.output.len(),
            // Its connection writes by itself.
            Client::Http2(_) | Client::Cache => 0,
        }
    }

    /// Asks for the body of the request, if the client waits for that.
    /// Whether it did.
    pub fn proceed(&mut self) -> bool {
        match self {
            Client::Http1(client) => client.proceed(),
            Client::Http2(client) => client.proceed(),
            Client::Cache => false,
        }
    }

    /// Passes an interim response on where the client understands it.
    pub fn interim(&mut self, response: &ResponseHead, request: &RequestHead) {
        match self {
            Client::Http1(client) if !request.http10 => client.interim(response),
            Client::Http1(_) | Client::Cache => {}
            Client::Http2(client) => client.interim(response),
        }
    }

    /// Begins the response.
    pub fn start_response(
        &mut self,
        response: &ResponseHead,
        context: &ResponseContext<'_>,
    ) -> Result<(), ClientError> {
        match self {
            Client::Http1(client) => client.start_response(response, context),
            Client::Http2(client) => client.start_response(response, context)?,
            Client::Cache => {}
        }
        Ok(())
    }

    /// Takes the beginning of `data` as body of the response; the number of
    /// bytes taken is zero only for empty `data`.
    pub fn poll_write_body(
        &mut self,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<Result<usize, ClientError>> {
        match self {
            Client::Http1(client) => client.poll_write_body(cx, data),
            Client::Http2(client) => client.poll_write_body(cx, data),
            Client::Cache => Poll::Ready(Ok(data.len())),
        }
    }

    /// Sets the trailers that end the response. An HTTP/1.1 client gets them only if it sent
    /// `TE: trailers`, and only after a chunked body.
    pub fn set_trailers(&mut self, trailers: &HeaderMap, request: &RequestHead) {
        let forwarded = trailers
            .iter()
            .filter(|(name, _)| response_field_goes_on(classify(name.as_str().as_bytes())));
        let trailers = forwarded.map(|(name, value)| (name.clone(), value.clone())).collect();
        let mut accepted = list_elements(request.named(b"te").unwrap_or_default());
        match self {
            Client::Http1(client) if accepted.any(|it| it.eq_ignore_ascii_case(b"trailers")) => {
                client.trailers = Some(Box::new(trailers));
            }
            Client::Http2(client) => client.trailers = Some(Box::new(trailers)),
            _ => {}
        }
    }

    /// Ends the body of the response.
    pub fn finish_response(&mut self) -> Result<(), ClientError> {
        match self {
            Client::Http1(client) => client.finish_response(),
            Client::Http2(client) => client.finish_response()?,
            Client::Cache => {}
        }
        Ok(())
    }

    /// Sends what is buffered.
    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ClientError>> {
        match self {
            Client::Http1(client) => client.poll_flush(cx),
            Client::Http2(client) => client.poll_flush(cx),
            Client::Cache => Poll::Ready(Ok(())),
        }
    }

    /// Shows the client that the response it is getting is cut off.
    pub fn abort_response(&mut self) {
        match self {
            Client::Http1(client) => client.abort_response(),
            Client::Http2(client) => client.abort_response(),
            Client::Cache => {}
        }
    }

    pub fn protocol(&self) -> &'static str {
        match self {
            Client::Http1(_) => "h1",
            Client::Http2(_) => "h2",
            Client::Cache => "cache",
        }
    }
}
