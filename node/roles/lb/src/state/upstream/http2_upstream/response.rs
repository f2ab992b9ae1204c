//! Translates an HTTP/2 response into the HTTP/1.1 bytes that an exchange reads.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use h2::RecvStream;
use h2::client::ResponseFuture;
use http::{HeaderMap, StatusCode};
use tokio::io::ReadBuf;

use crate::protocol::body::BodyFraming;
use crate::protocol::head::parse_length;
use crate::protocol::rewrite::{write_field, write_status};

enum Phase {
    Head(ResponseFuture),
    Body(RecvStream),
    Ended,
}

pub(super) struct ResponseReader {
    phase: Phase,
    is_head_request: bool,
    /// Translated bytes, of which `read` have been returned.
    pending: Vec<u8>,
    read: usize,
    /// The bytes of the body that are still to come; `None` if it is chunked.
    remaining: Option<u64>,
    pub trailers: Option<HeaderMap>,
}

impl ResponseReader {
    pub fn new(response: ResponseFuture, is_head_request: bool) -> Self {
        let (pending, read, remaining, trailers) = Default::default();
        Self { phase: Phase::Head(response), is_head_request, pending, read, remaining, trailers }
    }

    pub fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Ended) && self.read == self.pending.len()
    }

    pub fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<(), h2::Error>> {
        // The last byte of a body with a length ends the exchange, so it waits for the trailers.
        while !matches!(self.phase, Phase::Ended)
            && (self.pending.is_empty() || self.remaining == Some(0))
        {
            ready!(self.poll_next(cx))?;
        }
        let count = buffer.remaining().min(self.pending.len() - self.read);
        buffer.put_slice(&self.pending[self.read..self.read + count]);
        self.read += count;
        if self.read == self.pending.len() {
            self.pending.clear();
            self.read = 0;
        }
        Poll::Ready(Ok(()))
    }

    /// Translates the next frame.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        let framing = self.remaining.map_or(BodyFraming::Chunked, |_| BodyFraming::Plain);
        match &mut self.phase {
            Phase::Head(response) => {
                if let Some(interim) = ready!(response.poll_informational(cx)).transpose()? {
                    write_head(interim.status(), interim.headers(), &mut self.pending);
                    return Poll::Ready(Ok(()));
                }
                let (head, body) = ready!(Pin::new(response).poll(cx))?.into_parts();
                self.start_body(head.status, head.headers, body);
            }
            Phase::Body(body) => match ready!(body.poll_data(cx)).transpose()? {
                Some(data) => {
                    body.flow_control().release_capacity(data.len())?;
                    // h2 checks `content-length`, but lets a 204 or 304 without one have data.
                    if self.remaining != Some(0) {
                        framing.write(&data, &mut self.pending);
                    }
                    self.remaining = self.remaining.map(|it| it.saturating_sub(data.len() as u64));
                }
                None => {
                    self.trailers = ready!(body.poll_trailers(cx))?;
                    framing.finish(&mut self.pending);
                    self.phase = Phase::Ended;
                }
            },
            Phase::Ended => {}
        }
        Poll::Ready(Ok(()))
    }

    fn start_body(&mut self, status: StatusCode, mut headers: HeaderMap, body: RecvStream) {
        use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
        let length = headers.get(CONTENT_LENGTH).and_then(|it| parse_length(it.as_bytes()).ok());
        self.remaining = match length {
            _ if self.is_head_request || matches!(status.as_u16(), 204 | 304) => Some(0),
            Some(1..) => length,
            // The client gets these headers with END_STREAM, as gRPC's "trailers-only" requires.
            _ if body.is_end_stream() => {
                headers.insert(CONTENT_LENGTH, 0.into());
                Some(0)
            }
            _ => {
                headers.remove(CONTENT_LENGTH);
                headers.insert(TRANSFER_ENCODING, http::HeaderValue::from_static("chunked"));
                None
            }
        };
        write_head(status, &headers, &mut self.pending);
        self.phase = Phase::Body(body);
    }
}

fn write_head(status: StatusCode, headers: &HeaderMap, out: &mut Vec<u8>) {
    write_status(status.as_u16(), status.canonical_reason().unwrap_or_default().as_bytes(), out);
    for (name, value) in headers {
        write_field(name.as_str().as_bytes(), value.as_bytes(), out);
    }
    out.extend_from_slice(b"\r\n");
}
