//! The HTTP/1.1 client. The caller drives the connection, so dropping it leaves no task behind.

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};

use http::{Request, Response, Uri};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::{ConnectError, Connector};

type Cause = Box<dyn Error + Send + Sync>;
type Driver = Pin<Box<dyn Future<Output = ()> + Send>>;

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
        if let Some(tls) = tls {
            return Self::start(tls.connect(host, port).await?).await;
        }
        let stream = TcpStream::connect((host.trim_matches(['[', ']']), port)).await;
        let stream = stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
        Self::start(stream.map_err(ConnectError::Network)?).await
    }

    async fn start(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Self, ConnectError> {
        let failed = |error| ConnectError::Network(io::Error::other(error));
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(failed)?;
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
