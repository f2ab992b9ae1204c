//! Talks to a node: over the Unix socket in its data directory, or over TLS with a token.

mod dumps;
mod endpoint;
mod relay;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::File;
use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::header::{AUTHORIZATION, CONNECTION, HOST, HeaderValue, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use rung_api::endpoints::{self as api, Effect};
use rung_api::{BundleStored, Status};
use rung_proto::format::{FORMAT, FORMAT_HEADER};
use rung_proto::{Code, Failure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;

pub use self::endpoint::{Endpoint, parse_token, sha256};
use crate::lenient;
use crate::wire::{Payload, encode};

const SOCKET: &str = "admin.sock";

const CONNECT: Duration = Duration::from_secs(5);
/// Includes the DNS lookup and the TLS handshake.
const CONNECT_REMOTE: Duration = Duration::from_secs(10);
/// Longer than the node's own deadlines, so that it is the node which tells.
const QUESTION: Duration = Duration::from_secs(15);
const CHANGE: Duration = Duration::from_secs(45);
/// A database is copied whole.
const LONG_CHANGE: Duration = Duration::from_secs(2 * 3600);
/// Includes replication to other nodes. The node detects stalls.
const UPLOAD: Duration = Duration::from_secs(8 * 3600);

const MAX_ANSWER_BYTES: usize = 64 * 1024 * 1024;
const MAX_LINE_BYTES: usize = 4 * 1024 * 1024;

/// What a lost answer means.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Nothing can have happened, and it may be asked again.
    Question,
    /// It may have happened.
    Change,
    /// The same, and it may take long.
    LongChange,
    /// Storing a bundle changes nothing that runs.
    Upload,
    /// The node writes a whole backup before it responds.
    Download,
}

impl From<Effect> for Kind {
    fn from(effect: Effect) -> Self {
        match effect {
            Effect::Read => Self::Question,
            Effect::Change => Self::Change,
            Effect::LongChange => Self::LongChange,
        }
    }
}

/// One node.
#[derive(Clone, Debug)]
pub struct Client(Node);

#[derive(Clone, Debug)]
enum Node {
    /// By its data directory.
    Local(PathBuf),
    Remote(Arc<Endpoint>),
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Node::Local(data) => data.display().fmt(f),
            Node::Remote(endpoint) => endpoint.fmt(f),
        }
    }
}

impl Client {
    pub fn local(data: PathBuf) -> Self {
        Self(Node::Local(data))
    }

    pub fn remote(endpoint: Endpoint) -> Self {
        Self(Node::Remote(Arc::new(endpoint)))
    }

    /// Whether the node may be on another machine, with other files and loopback ports.
    pub fn is_remote(&self) -> bool {
        matches!(self.0, Node::Remote(_))
    }

    /// Sends a request that has no body.
    ///
    /// # Errors
    /// The node's refusal, or that it cannot be reached.
    pub fn fetch<E: api::Endpoint<Request = (), Response: DeserializeOwned>>(
        &self,
        endpoint: E,
    ) -> impl Future<Output = Result<E::Response, Failure>> {
        self.exchange(E::ROUTE.effect.into(), request_to(&endpoint, Payload::whole("")))
    }

    /// Sends a request with a body.
    ///
    /// # Errors
    /// As [`Client::fetch`], or [`Code::OutcomeUnknown`] if the response to a change is lost.
    pub fn call<E: api::Endpoint<Request: Serialize, Response: DeserializeOwned>>(
        &self,
        endpoint: E,
        body: &E::Request,
    ) -> impl Future<Output = Result<E::Response, Failure>> {
        let body = serde_json::to_vec(body).expect("the API's own types encode");
        self.exchange(E::ROUTE.effect.into(), request_to(&endpoint, Payload::whole(body)))
    }

    pub async fn status(&self) -> Result<Status, Failure> {
        self.fetch(api::GetStatus).await
    }

    /// Stores a bundle on the node.
    ///
    /// # Errors
    /// As [`Client::fetch`].
    pub async fn upload(&self, file: File, size: u64) -> Result<BundleStored, Failure> {
        self.exchange(Kind::Upload, request_to(&api::PutBundle, Payload::file(file, size))).await
    }

    /// Opens a stream of lines.
    ///
    /// # Errors
    /// As [`Client::fetch`].
    pub async fn lines<T>(
        &self,
        endpoint: impl api::Endpoint<Request = (), Response = T>,
    ) -> Result<Lines<T>, Failure> {
        let request = request_to(&endpoint, Payload::whole(""));
        let response = deadline(Kind::Question, self.send(Kind::Question, request)).await?;
        if !response.status().is_success() {
            return Err(refusal(Kind::Question, response).await);
        }
        Ok(Lines { body: response.into_body(), buffer: Vec::new(), ended: false, of: PhantomData })
    }

    /// Switches a new connection to another protocol.
    ///
    /// # Errors
    /// As [`Client::fetch`].
    pub async fn upgrade(
        &self,
        endpoint: impl api::Endpoint<Response = api::Raw>,
        protocol: &'static str,
    ) -> Result<TokioIo<Upgraded>, Failure> {
        let mut request = request_to(&endpoint, Payload::whole(""));
        request.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
        request.headers_mut().insert(UPGRADE, HeaderValue::from_static(protocol));
        deadline(Kind::Question, async {
            let response = self.send(Kind::Question, request).await?;
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                return Err(refusal(Kind::Question, response).await);
            }
            let upgraded = hyper::upgrade::on(response).await;
            upgraded.map(TokioIo::new).map_err(|error| lost(Kind::Question, &error.to_string()))
        })
        .await
    }

    async fn exchange<T: DeserializeOwned>(
        &self,
        kind: Kind,
        request: Request<Payload>,
    ) -> Result<T, Failure> {
        deadline(kind, async {
            let response = self.send(kind, request).await?;
            if !response.status().is_success() {
                return Err(refusal(kind, response).await);
            }
            let bytes = whole_body(kind, response).await?;
            lenient::parse(&bytes).map_err(|error| {
                Failure::new(Code::Internal, "cannot decode the node's response")
                    .because(error)
                    .next("use the ctl version that matches the node")
            })
        })
        .await
    }

    async fn send(
        &self,
        kind: Kind,
        mut request: Request<Payload>,
    ) -> Result<Response<Incoming>, Failure> {
        let timed_out = |limit: Duration, next: &str| {
            Failure::new(Code::Unreachable, "the node is not accepting connections")
                .because(format!("waited {} s", limit.as_secs()))
                .next(next)
        };
        match &self.0 {
            Node::Local(data) => {
                let stream = tokio::time::timeout(CONNECT, connect(data))
                    .await
                    .map_err(|_| {
                        timed_out(CONNECT, "check whether the node is stopped or overloaded")
                    })?
                    .map_err(|error| not_connected(data, &error))?;
                send_on(Box::new(stream), kind, request).await
            }
            Node::Remote(endpoint) => {
                let next = format!("check that no firewall blocks {}", endpoint.authority());
                let stream = tokio::time::timeout(CONNECT_REMOTE, Box::pin(endpoint.connect()))
                    .await
                    .map_err(|_| timed_out(CONNECT_REMOTE, &next))??;
                let bearer = format!("Bearer {}", endpoint.token);
                for (name, value) in [(HOST, endpoint.authority()), (AUTHORIZATION, bearer)] {
                    let value = value.try_into().expect("an authority and a token are ASCII");
                    request.headers_mut().insert(name, value);
                }
                send_on(Box::new(stream), kind, request).await
            }
        }
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

async fn send_on(
    stream: Box<dyn Stream>,
    kind: Kind,
    request: Request<Payload>,
) -> Result<Response<Incoming>, Failure> {
    // Nothing is sent before the request, so an error up to here is certain.
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|error| {
            Failure::new(Code::Unreachable, "the connection to the node failed").because(error)
        })?;
    tokio::spawn(connection.with_upgrades());
    sender.send_request(request).await.map_err(|error| lost(kind, &error.to_string()))
}

/// Lines of a stream that goes on.
pub struct Lines<T> {
    body: Incoming,
    buffer: Vec<u8>,
    ended: bool,
    of: PhantomData<T>,
}

impl<T: DeserializeOwned> Lines<T> {
    /// The next line, or nothing at the proper end. It may be dropped while it
    /// waits without losing anything.
    ///
    /// # Errors
    /// [`Code::Unreachable`] when the stream breaks off.
    pub async fn next(&mut self) -> Result<Option<T>, Failure> {
        loop {
            if let Some(line) = self.take_line() {
                return lenient::parse(&line).map(Some).map_err(|error| {
                    Failure::new(Code::Internal, "cannot decode a line of the node's response")
                        .because(error)
                        .next("use the ctl version that matches the node")
                });
            }
            if self.ended {
                return Ok(None);
            }
            match self.body.frame().await {
                None => self.ended = true,
                Some(Ok(frame)) => {
                    if let Ok(bytes) = frame.into_data() {
                        self.buffer.extend_from_slice(&bytes);
                    }
                }
                Some(Err(error)) => return Err(lost(Kind::Question, &error.to_string())),
            }
            if self.buffer.len() > MAX_LINE_BYTES {
                return Err(Failure::new(
                    Code::Internal,
                    "a line of the node's response is too long",
                ));
            }
        }
    }

    fn take_line(&mut self) -> Option<Vec<u8>> {
        loop {
            let end = match self.buffer.iter().position(|byte| *byte == b'\n') {
                Some(end) => end + 1,
                None if self.ended && !self.buffer.is_empty() => self.buffer.len(),
                None => return None,
            };
            let line: Vec<u8> = self.buffer.drain(..end).collect();
            if !line.trim_ascii().is_empty() {
                return Some(line);
            }
        }
    }
}

fn request_to<E: api::Endpoint>(endpoint: &E, body: Payload) -> Request<Payload> {
    request(E::ROUTE.method, &target(&endpoint.segments(), &endpoint.query()), body)
}

fn target(segments: &[String], query: &str) -> String {
    let path = Vec::from_iter(segments.iter().map(|segment| encode(segment))).join("/");
    format!("{}{path}{}{query}", api::PREFIX, if query.is_empty() { "" } else { "?" })
}

fn request(method: &str, path: &str, body: Payload) -> Request<Payload> {
    Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, "node")
        .header(FORMAT_HEADER, FORMAT)
        .body(body)
        .expect("paths are encoded by their makers")
}

/// Connects through the opened directory, as the path may be longer than the
/// address of a socket.
#[cfg(target_os = "linux")]
async fn connect(data: &Path) -> io::Result<UnixStream> {
    use std::os::fd::AsRawFd;

    use rustix::fs::{Mode, OFlags};

    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = rustix::fs::open(data, flags, Mode::empty())?;
    UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd())).await
}

#[cfg(not(target_os = "linux"))]
async fn connect(data: &Path) -> io::Result<UnixStream> {
    UnixStream::connect(data.join(SOCKET)).await
}

fn not_connected(data: &Path, error: &io::Error) -> Failure {
    let shown = data.display();
    match error.kind() {
        io::ErrorKind::NotFound if !data.exists() => {
            Failure::new(Code::Unreachable, format!("there is no node in {shown}"))
                .because("the directory does not exist")
                .next(format!(
                    "start a node with `rungd --data {shown}`, or specify another directory with \
                     --data"
                ))
        }
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
            Failure::new(Code::Unreachable, format!("the node in {shown} is not running"))
                .because("no process is listening on its admin socket")
                .next(format!("start it with `rungd --data {shown}`"))
        }
        io::ErrorKind::PermissionDenied => Failure::new(
            Code::IdentityRefused,
            format!("permission denied for the node in {shown}"),
        )
        .because("its admin socket belongs to another user")
        .next("run ctl as the user that runs rungd"),
        _ => Failure::new(Code::Unreachable, format!("the node in {shown} cannot be reached"))
            .because(error),
    }
}

/// The answer was lost after the request may have been read.
fn lost(kind: Kind, why: &str) -> Failure {
    match kind {
        Kind::Question | Kind::Download => {
            Failure::new(Code::Unreachable, "the connection to the node was lost").because(why)
        }
        Kind::Upload => Failure::new(Code::Unreachable, "the bundle was not stored")
            .because(why)
            .next("nothing was changed; try again"),
        Kind::Change | Kind::LongChange => {
            Failure::new(Code::OutcomeUnknown, "it is not known whether the change was made")
                .because(why)
                .next("see `ctl op ls` and `ctl status` before you try again")
        }
    }
}

async fn deadline<T>(
    kind: Kind,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let limit = match kind {
        Kind::Question => QUESTION,
        Kind::Change => CHANGE,
        Kind::LongChange | Kind::Download => LONG_CHANGE,
        Kind::Upload => UPLOAD,
    };
    tokio::time::timeout(limit, work)
        .await
        .unwrap_or_else(|_| Err(lost(kind, &format!("no response within {} s", limit.as_secs()))))
}

async fn whole_body(kind: Kind, response: Response<Incoming>) -> Result<Vec<u8>, Failure> {
    let body = Limited::new(response.into_body(), MAX_ANSWER_BYTES);
    let collected = body.collect().await.map_err(|error| lost(kind, &error.to_string()))?;
    Ok(collected.to_bytes().to_vec())
}

async fn refusal(kind: Kind, response: Response<Incoming>) -> Failure {
    let status = response.status();
    match whole_body(kind, response).await {
        Ok(bytes) => lenient::parse(&bytes).unwrap_or_else(|_| {
            Failure::new(Code::Internal, "the node rejected the request without an error message")
                .because(format!("it responded with {status}"))
        }),
        Err(failure) => failure,
    }
}
