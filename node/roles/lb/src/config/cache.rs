//! A cache that stands before the apps, as the balancer sees it. It is asked about requests
//! and shown responses; whoever starts the balancer brings one.

use std::fmt::Debug;
use std::fs::File;
use std::future::Future;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;

use crate::protocol::request_head::RequestHead;
use crate::protocol::response_head::ResponseHead;

/// A request that a cache is asked about.
#[derive(Clone, Copy, Debug)]
pub struct Asked<'a> {
    pub app: &'a str,
    /// The request is for the app's bucket, not for its site.
    pub is_bucket: bool,
    /// See [`AppRoute::has_cdn`](crate::AppRoute::has_cdn).
    pub has_cdn: bool,
    pub https: bool,
    /// That of the request, or the one that it gets where it has none.
    pub host: &'a [u8],
    pub head: &'a RequestHead,
}

/// What a cache answers: a whole head of HTTP/1.1, and the body behind it.
#[derive(Debug)]
pub struct CachedResponse {
    pub head: Vec<u8>,
    pub body: CachedBody,
}

/// Where the body of a stored response is.
#[derive(Debug)]
pub enum CachedBody {
    Memory(Bytes),
    /// These bytes of a file, read as the client takes them.
    File(Arc<File>, Range<u64>),
    /// A body that is not all there yet.
    Stream(Box<dyn BodyStream>),
}

/// Yields a body piece by piece.
pub trait BodyStream: Debug + Send {
    /// Returns the next piece, which must not be a stream, or `None` at the end of the body.
    ///
    /// # Errors
    /// When the rest of the body is lost. The response is then aborted.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<CachedBody>>>;
}

/// Ends when another request has fetched what this one wants.
pub type Turn = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What a cache says of a request.
pub enum Looked {
    /// It is the app's alone.
    Pass,
    Answer(CachedResponse),
    /// A static file of the app. It does not count toward the app's rate limit.
    File(CachedResponse),
    /// The answer is stale, and an anonymous `GET` revalidates it in the background.
    AnswerAndFetch(CachedResponse, Box<dyn Recorder>),
    /// An anonymous `GET` fetches the URL in the background. Look again at once.
    Probe(Box<dyn Recorder>),
    /// Look again afterwards.
    Wait(Turn),
    /// The same for files that are being unpacked. The app does not have them, so it waits longer.
    Load(Turn),
    /// The request goes to the app, once and with its own method, and the cache sees the response.
    Record(Box<dyn Recorder>),
}

/// A cache.
pub trait Cache: Debug + Send + Sync {
    fn look(&self, asked: &Asked<'_>) -> Looked;
}

/// Changes to the header fields of a `GET` or `HEAD` request.
#[derive(Clone, Debug, Default)]
pub struct Rewrite {
    pub remove: &'static [&'static str],
    pub add: Vec<(&'static str, Vec<u8>)>,
}

/// What a cache does with a response of an app.
#[derive(Debug)]
pub enum Recorded {
    /// Nothing more. The client gets it from the app.
    Forward,
    /// The client gets this response instead, and the app's body is not needed.
    Replace(CachedResponse),
    /// The recorder takes the body at the app's pace, and the client gets this response.
    Consume(CachedResponse),
}

/// Sees one response on its way from an app. Dropping it keeps nothing.
pub trait Recorder: Send {
    /// How the request to the app differs from the client's.
    fn rewrite(&self) -> Option<Rewrite>;

    /// Whether a request header identifies the client, so that a background fetch omits it.
    fn is_credential(&self, name: &[u8]) -> bool;

    /// Takes the head of the response to `request`, as it was sent to the app.
    fn head(&mut self, request: &RequestHead, response: &ResponseHead) -> Recorded;

    /// Ready when it can take more of the body.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// More of the body; whether the rest is wanted.
    fn data(&mut self, data: &[u8]) -> bool;

    /// The response is complete.
    fn end(self: Box<Self>);

    /// Whether [`Self::fail`] would return a stale response.
    fn has_stale(&self) -> bool {
        false
    }

    /// The app has failed. Returns a stale response that may be served instead.
    fn fail(self: Box<Self>) -> Option<CachedResponse>;
}
