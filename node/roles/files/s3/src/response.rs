//! Responses and their bodies.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::StreamExt;
use http::header::IntoHeaderName;
use http::{HeaderValue, StatusCode};
use hyper::body::{Frame, SizeHint};
use rung_bucket::{Body, BucketError};

pub type Response = http::Response<ResponseBody>;

#[derive(Default)]
pub struct ResponseBody {
    first: Option<Bytes>,
    rest: Option<Body<'static>>,
    remaining: u64,
}

impl ResponseBody {
    /// Reads the first piece, so that a failure there can still become an error response.
    pub async fn stream(mut body: Body<'static>, length: u64) -> Result<Self, BucketError> {
        let first = body.next().await.unwrap_or_else(|| Err(ended_early()))?;
        Ok(Self { first: Some(first), rest: Some(body), remaining: length })
    }

    pub fn remaining(&self) -> u64 {
        self.remaining
    }
}

fn ended_early() -> BucketError {
    BucketError::Damaged("the content is shorter than the object".to_owned())
}

impl From<String> for ResponseBody {
    fn from(text: String) -> Self {
        Self { remaining: text.len() as u64, first: Some(text.into()), rest: None }
    }
}

impl hyper::body::Body for ResponseBody {
    type Data = Bytes;
    type Error = BucketError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BucketError>>> {
        let this = self.get_mut();
        let piece = match (this.first.take(), &mut this.rest) {
            (Some(first), _) => Ok(first),
            (None, Some(rest)) if this.remaining > 0 => {
                ready!(rest.poll_next_unpin(context)).unwrap_or_else(|| Err(ended_early()))
            }
            (None, _) => return Poll::Ready(None),
        };
        match &piece {
            Ok(piece) => this.remaining = this.remaining.saturating_sub(piece.len() as u64),
            Err(error) => tracing::warn!(role = "files", %error, "a download was aborted"),
        }
        Poll::Ready(Some(piece.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}

pub fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

pub trait SetHeader {
    /// Omits a value that a header cannot have.
    fn set(&mut self, name: impl IntoHeaderName, value: &str);

    fn set_static(&mut self, name: impl IntoHeaderName, value: &'static str);
}

impl SetHeader for Response {
    fn set(&mut self, name: impl IntoHeaderName, value: &str) {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers_mut().insert(name, value);
        }
    }

    fn set_static(&mut self, name: impl IntoHeaderName, value: &'static str) {
        self.headers_mut().insert(name, HeaderValue::from_static(value));
    }
}

pub fn quoted(etag: &str) -> String {
    format!("\"{etag}\"")
}

/// Rounds down to the precision of HTTP dates, and to the latest time that they can express.
pub fn http_time(ms: u64) -> SystemTime {
    const END_OF_YEAR_9999: u64 = 253_402_300_799;
    UNIX_EPOCH + Duration::from_secs((ms / 1000).min(END_OF_YEAR_9999))
}
