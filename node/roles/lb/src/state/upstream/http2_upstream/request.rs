//! Translates the HTTP/1.1 request that the load balancer has written into an HTTP/2 stream.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::SendStream;
use http::{HeaderName, HeaderValue, Request, Uri};

use crate::protocol::body::BodyDecoder;
use crate::protocol::head::{BodyLength, HeadScanner, parse_length};

pub(super) struct Head {
    pub request: Request<()>,
    pub body: BodyDecoder,
    /// Its length as HTTP/1.1.
    pub length: usize,
}

/// Returns `None` if the path or the host has a character that HTTP/2 URIs cannot hold.
pub(super) fn parse_head(bytes: &[u8]) -> Option<Head> {
    let length = HeadScanner::default().find_end(bytes).ok()??;
    let lines = memchr::memchr_iter(b'\n', &bytes[..length]).count();
    let mut fields = vec![httparse::EMPTY_HEADER; lines];
    let mut parsed = httparse::Request::new(&mut fields);
    parsed.parse(&bytes[..length]).ok()?;
    let mut request = Request::builder().method(parsed.method?).body(()).ok()?;
    let mut uri = Uri::builder().scheme("http").path_and_query(parsed.path?);
    let mut body = BodyLength::Empty;
    for field in parsed.headers.iter() {
        let name = HeaderName::from_bytes(field.name.as_bytes()).ok()?;
        if name == http::header::CONTENT_LENGTH {
            body = BodyLength::Known(parse_length(field.value).ok()?);
        }
        match name.as_str() {
            "host" => uri = uri.authority(field.value),
            "transfer-encoding" => body = BodyLength::Chunked,
            // HTTP/2 has no upgrades; the instance gets an ordinary request.
            "connection" | "upgrade" => {}
            _ => _ = request.headers_mut().append(name, HeaderValue::from_bytes(field.value).ok()?),
        }
    }
    // gRPC servers require it, to detect proxies that drop trailers.
    request.headers_mut().insert(http::header::TE, HeaderValue::from_static("trailers"));
    *request.uri_mut() = uri.build().ok()?;
    Some(Head { request, body: BodyDecoder::new(body), length })
}

/// Sends a request's body as the instance's flow control window allows.
pub(super) struct RequestSender {
    stream: SendStream<Bytes>,
    decoder: BodyDecoder,
}

impl RequestSender {
    /// Returns `None` if there is no body.
    pub fn new(stream: SendStream<Bytes>, decoder: BodyDecoder) -> Option<Self> {
        (!decoder.is_done()).then_some(Self { stream, decoder })
    }

    pub fn is_done(&self) -> bool {
        self.decoder.is_done()
    }

    /// Returns how many bytes it consumed, or `None` if the stream is closed.
    pub fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Option<usize>> {
        // Chunk framing, including the last chunk, needs no window.
        let Ok(next) = self.decoder.clone().decode(bytes) else { return Poll::Ready(None) };
        if next.data > 0 {
            self.stream.reserve_capacity(bytes.len());
            while self.stream.capacity() == 0 {
                if !matches!(ready!(self.stream.poll_capacity(cx)), Some(Ok(_))) {
                    return Poll::Ready(None);
                }
            }
        }
        Poll::Ready(self.send(bytes))
    }

    /// Joins as many chunks as the window allows into one piece of data.
    fn send(&mut self, bytes: &[u8]) -> Option<usize> {
        let (mut data, mut consumed) = (Vec::new(), 0);
        let window = self.stream.capacity();
        while consumed < bytes.len() && !self.decoder.is_done() {
            let rest = &bytes[consumed..];
            let next = self.decoder.clone().decode(rest).ok()?;
            let length = next.data.min(window - data.len());
            if length == 0 && next.data > 0 {
                break;
            }
            self.decoder.decode(&rest[..next.skip + length]).ok()?;
            data.extend_from_slice(&rest[next.skip..next.skip + length]);
            consumed += next.skip + length;
        }
        if !data.is_empty() || self.decoder.is_done() {
            self.stream.send_data(data.into(), self.decoder.is_done()).ok()?;
        }
        Some(consumed)
    }
}
