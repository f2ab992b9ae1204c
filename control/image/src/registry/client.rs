//! A blocking HTTP client for GET requests, with one connection per request.

use std::error::Error;
use std::io::{self, Read};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, HOST, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;

use super::{RegistryError, RegistryOptions};
use crate::ImageError;

/// The deadline for a whole pull, however steadily bytes arrive.
const MAX_PULL: Duration = Duration::from_secs(2 * 3600);
const MEDIA_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.docker.distribution.manifest.v2+json, */*";

type Cause = Box<dyn Error + Send + Sync>;

pub(super) struct Client {
    driver: Rc<Driver>,
    tls: TlsConnector,
}

/// Runs futures to completion within the timeouts.
struct Driver {
    runtime: Runtime,
    timeout: Duration,
    deadline: Instant,
}

/// A response whose body is read through [`Read`].
pub(super) struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    host: String,
    body: Incoming,
    chunk: Bytes,
    driver: Rc<Driver>,
}

impl Client {
    pub fn new(options: &RegistryOptions) -> Result<Self, RegistryError> {
        let failed =
            |source: Cause| RegistryError::Connection { host: "the registry".into(), source };
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| failed(error.into()))?
            .with_root_certificates(roots(options.ca_file.as_deref())?)
            .with_no_client_auth();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| failed(error.into()))?;
        let driver =
            Driver { runtime, timeout: options.timeout, deadline: Instant::now() + MAX_PULL };
        Ok(Self { driver: Rc::new(driver), tls: TlsConnector::from(Arc::new(config)) })
    }

    pub fn get(&self, url: &Uri, auth: Option<&HeaderValue>) -> Result<Response, RegistryError> {
        let name = url.host().unwrap_or_default();
        let host = url.port().map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"));
        let response = self.driver.run(&host, async {
            let mut request = Request::get(url.path_and_query().map_or("/", |path| path.as_str()))
                .header(HOST, &host)
                .header(ACCEPT, MEDIA_TYPES)
                .header(USER_AGENT, concat!("rung/", env!("CARGO_PKG_VERSION")))
                .body(Empty::new())?;
            request.headers_mut().extend(auth.map(|value| (AUTHORIZATION, value.clone())));
            let name = name.trim_matches(['[', ']']);
            if url.scheme_str() == Some("http") {
                let stream = TcpStream::connect((name, url.port_u16().unwrap_or(80))).await?;
                return send(stream, request).await;
            }
            let stream = TcpStream::connect((name, url.port_u16().unwrap_or(443))).await?;
            let stream = self.tls.connect(ServerName::try_from(name.to_owned())?, stream).await?;
            send(stream, request).await
        })?;
        let (http::response::Parts { status, headers, .. }, body) = response.into_parts();
        let driver = Rc::clone(&self.driver);
        Ok(Response { status, headers, host, body, chunk: Bytes::new(), driver })
    }
}

async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Empty<Bytes>>,
) -> Result<http::Response<Incoming>, Cause> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The connection's errors also reach the response and its body.
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}

fn roots(ca_file: Option<&Path>) -> Result<RootCertStore, RegistryError> {
    let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    let Some(path) = ca_file else { return Ok(roots) };
    let unusable = |why: String| RegistryError::File { path: path.to_owned(), why };
    let certificates = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| unusable(error.to_string()))?;
    match roots.add_parsable_certificates(certificates) {
        (0, _) => Err(unusable("it contains no certificate".to_owned())),
        _ => Ok(roots),
    }
}

impl Driver {
    fn run<T>(
        &self,
        host: &str,
        work: impl Future<Output = Result<T, Cause>>,
    ) -> Result<T, RegistryError> {
        let timeout = self.timeout.min(self.deadline.saturating_duration_since(Instant::now()));
        match self.runtime.block_on(async { tokio::time::timeout(timeout, work).await }) {
            Ok(Ok(value)) if !timeout.is_zero() => Ok(value),
            Ok(Err(source)) => Err(RegistryError::Connection { host: host.to_owned(), source }),
            _ => Err(RegistryError::Timeout(host.to_owned())),
        }
    }
}

impl Read for Response {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = async { Ok(self.body.frame().await.transpose()?) };
            match self.driver.run(&self.host, next) {
                Ok(Some(frame)) => self.chunk = frame.into_data().unwrap_or_default(),
                Ok(None) => return Ok(0),
                Err(error) => return Err(io::Error::other(ImageError::from(error))),
            }
        }
        let count = buffer.len().min(self.chunk.len());
        buffer[..count].copy_from_slice(&self.chunk.split_to(count));
        Ok(count)
    }
}
