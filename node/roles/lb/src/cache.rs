//! A cache that stands before the apps, as the balancer sees it. It is asked about requests
//! and shown responses; whoever starts the balancer brings one.

use std::fmt::Debug;
use std::fs::File;
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;

use crate::request_head::RequestHead;
use crate::response_head::ResponseHead;

/// A request that a cache is asked about.
#[derive(Clone, Copy, Debug)]
pub struct Asked<'a> {
    pub app: &'a str,
    /// The request is for the app's bucket, not for its site.
    pub is_bucket: bool,
    pub https: bool,
    /// That of the request, or the one that it gets where it has none.
    pub host: &'a [u8],
    pub head: &'a RequestHead,
}

/// What a cache answers: a whole head of HTTP/1.1, and the body behind it.
#[derive(Clone, Debug)]
pub struct CachedResponse {
    pub head: Vec<u8>,
    pub body: CachedBody,
}

/// Where the body of a stored response is.
#[derive(Clone, Debug)]
pub enum CachedBody {
    Memory(Bytes),
    /// These bytes of a file, read as the client takes them.
    File(Arc<File>, Range<u64>),
}

/// Ends when another request has fetched what this one wants.
pub type Turn = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What a cache says of a request.
pub enum Looked {
    /// It is the app's alone.
    Pass,
    Answer(CachedResponse),
    /// The answer is good for now; the app is asked for a new one.
    AnswerAndFetch(CachedResponse, Box<dyn Recorder>),
    /// Look again afterwards.
    Wait(Turn),
    /// The same for files that are being unpacked. The app does not have them, so it waits longer.
    Load(Turn),
    /// The app answers, and the cache sees it.
    Record(Box<dyn Recorder>),
    /// The app is asked for the cache alone; look again afterwards.
    Fetch(Box<dyn Recorder>),
}

/// A cache.
pub trait Cache: Debug + Send + Sync {
    fn look(&self, asked: &Asked<'_>) -> Looked;
}

/// Sees one response on its way from an app. Dropping it keeps nothing.
pub trait Recorder: Send {
    /// Fields for a request that is made for the cache alone.
    fn conditions(&self) -> Vec<(&'static str, Vec<u8>)>;

    /// The head of the response; whether the body is wanted as well.
    fn head(&mut self, request: &RequestHead, response: &ResponseHead) -> bool;

    /// More of the body; whether the rest is wanted.
    fn data(&mut self, data: &[u8]) -> bool;

    /// The response is complete.
    fn end(self: Box<Self>);

    /// There is no response.
    fn fail(self: Box<Self>);
}
