//! The HTTP/1.1 client. The caller drives the connection, so dropping it leaves no task behind.

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};

use http::{Request, Response, Uri};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;

use crate::{ConnectError, Connector};

type Cause = Box<dyn Error + Send + Sync>;
type Driver = Pin<Box<dyn Future<Output = ()> + Send>>;

/// More than the load balancer accepts from an app and adds to it.
const MAX_APP_HEADERS: usize = 1024;
/// What [`Uri`] refuses in a path or a query.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// Why a request to an app has no response.
#[derive(Debug, thiserror::Error)]
pub enum GetError {
    #[error("the request is invalid: {0}")]
    Request(#[from] http::Error),
    #[error("the connection closed without a response")]
    Closed,
    #[error("the response is not HTTP/1.1 ({0})")]
    NotHttp(hyper::Error),
    #[error("{}", .0.source().unwrap_or(.0))]
    Broken(hyper::Error),
}

impl From<hyper::Error> for GetError {
    fn from(error: hyper::Error) -> Self {
        match error {
            _ if error.is_parse() => Self::NotHttp(error),
            _ if error.is_incomplete_message() || error.is_canceled() => Self::Closed,
            _ => Self::Broken(error),
        }
    }
}

/// A connection for requests with bodies of type `B`.
pub struct HttpConnection<B> {
    sender: SendRequest<B>,
    /// `None` once the connection has closed.
    driver: Option<Driver>,
}

impl<B: Body<Data: Send, Error: Into<Cause>> + Send + 'static> HttpConnection<B> {
    /// Connects to the server of `url`. Without `tls`, the connection is direct and unencrypted.
    pub async fn open_url(url: &Uri, tls: Option<&Connector>) -> Result<Self, ConnectError> {
        let port = url.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
        Self::open(url.host().unwrap_or_default(), port, tls).await
    }

    /// Like [`Self::open_url`], for a host name or an IP address.
    pub async fn open(
        host: &str,
        port: u16,
        tls: Option<&Connector>,
    ) -> Result<Self, ConnectError> {
        let failed = |error| ConnectError::Network(io::Error::other(error));
        if let Some(tls) = tls {
            return Self::start(tls.connect(host, port).await?, &Builder::new())
                .await
                .map_err(failed);
        }
        let stream = TcpStream::connect((host.trim_matches(['[', ']']), port)).await;
        let stream = stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
        Self::start(stream.map_err(ConnectError::Network)?, &Builder::new()).await.map_err(failed)
    }

    async fn start(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        options: &Builder,
    ) -> hyper::Result<Self> {
        let (sender, connection) = options.handshake(TokioIo::new(stream)).await?;
        // The connection's errors also reach the response and its body.
        Ok(Self { sender, driver: Some(Box::pin(async move { drop(connection.await) })) })
    }

    /// Whether the connection can take another request.
    pub async fn is_ready(&mut self) -> bool {
        drive(&mut self.driver, self.sender.ready()).await.is_ok() && self.driver.is_some()
    }

    /// Sends a request. Read the response's body with [`Self::read`] or [`Self::collect`].
    pub async fn send(&mut self, request: Request<B>) -> hyper::Result<Response<Incoming>> {
        drive(&mut self.driver, self.sender.send_request(request)).await
    }

    /// The next bytes of a response, or `None` at its end.
    pub async fn read(&mut self, body: &mut Incoming) -> hyper::Result<Option<Bytes>> {
        let frame = drive(&mut self.driver, body.frame()).await.transpose()?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }

    /// The whole body of a response. Fails if it exceeds `max_bytes`.
    pub async fn collect(&mut self, body: Incoming, max_bytes: usize) -> Result<Bytes, Cause> {
        Ok(drive(&mut self.driver, Limited::new(body, max_bytes).collect()).await?.to_bytes())
    }
}

impl HttpConnection<Empty<Bytes>> {
    /// Sends the only request of a connection to an app, and accepts at least the responses that
    /// the load balancer accepts. Read the body with [`Self::read`].
    pub async fn get(
        stream: TcpStream,
        path: &str,
        headers: impl IntoIterator<Item = (&str, String)>,
    ) -> Result<(Self, Response<Incoming>), GetError> {
        let request = Request::get(utf8_percent_encode(path, ESCAPED).to_string());
        let request = headers.into_iter().fold(request, |it, (name, value)| it.header(name, value));
        let request =
            request.header("accept", "*/*").header("connection", "close").body(Empty::new())?;
        let mut options = Builder::new();
        options.title_case_headers(true).max_headers(MAX_APP_HEADERS);
        options.ignore_invalid_headers_in_responses(true);
        // hyper refuses a response that arrives before its request, so reads wait at a barrier.
        let ((reader, writer), (barrier, release)) = (stream.into_split(), tokio::io::duplex(1));
        let mut connection =
            Self::start(tokio::io::join(barrier.chain(reader), writer), &options).await?;
        let (response, ()) =
            tokio::join!(biased; connection.send(request), async { drop(release) });
        Ok((connection, response?))
    }
}

async fn drive<F: Future>(driver: &mut Option<Driver>, work: F) -> F::Output {
    let mut work = pin!(work);
    poll_fn(|context| {
        if driver.as_mut().is_some_and(|driver| driver.as_mut().poll(context).is_ready()) {
            *driver = None;
        }
        work.as_mut().poll(context)
    })
    .await
}
