//! A blocking HTTP client for GET requests, with one connection per request.

use std::error::Error;
use std::io::{self, Read};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, HOST, RANGE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri};
use http_body_util::Empty;
use hyper::body::Incoming;
use rung_outbound::{Connector, Environment, HttpConnection, Trust};
use tokio::runtime::Runtime;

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
    tls: Connector,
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
    connection: HttpConnection<Empty<Bytes>>,
    body: Incoming,
    chunk: Bytes,
    driver: Rc<Driver>,
}

impl Client {
    pub fn new(options: &RegistryOptions) -> Result<Self, RegistryError> {
        let failed =
            |source: Cause| RegistryError::Connection { host: "the registry".into(), source };
        let ca_file = options.ca_file.as_deref();
        let trust = ca_file.map_or(Trust::System, Trust::SystemAnd);
        let tls =
            Connector::new(trust, &Environment::of_process()).map_err(|error| match ca_file {
                Some(path) => RegistryError::File { path: path.to_owned(), why: error.to_string() },
                None => failed(error.into()),
            })?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| failed(error.into()))?;
        let driver =
            Driver { runtime, timeout: options.timeout, deadline: Instant::now() + MAX_PULL };
        Ok(Self { driver: Rc::new(driver), tls })
    }

    /// Requests the body from `offset` on. The server may send all of it instead.
    pub fn get(
        &self,
        url: &Uri,
        auth: Option<&HeaderValue>,
        offset: u64,
    ) -> Result<Response, RegistryError> {
        let name = url.host().unwrap_or_default();
        let host = url.port().map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"));
        let (response, connection) = self.driver.run(&host, async {
            let mut request = Request::get(url.path_and_query().map_or("/", |path| path.as_str()))
                .header(HOST, &host)
                .header(ACCEPT, MEDIA_TYPES)
                .header(USER_AGENT, concat!("rung/", env!("CARGO_PKG_VERSION")))
                .body(Empty::new())?;
            request.headers_mut().extend(auth.map(|value| (AUTHORIZATION, value.clone())));
            if offset > 0 {
                request.headers_mut().insert(RANGE, format!("bytes={offset}-").parse()?);
            }
            let tls = (url.scheme_str() != Some("http")).then_some(&self.tls);
            let mut connection = HttpConnection::open_url(url, tls).await?;
            Ok((connection.send(request).await?, connection))
        })?;
        let (http::response::Parts { status, headers, .. }, body) = response.into_parts();
        let driver = Rc::clone(&self.driver);
        Ok(Response { status, headers, host, connection, body, chunk: Bytes::new(), driver })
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
            let next = async { Ok(self.connection.read(&mut self.body).await?) };
            match self.driver.run(&self.host, next) {
                Ok(Some(chunk)) => self.chunk = chunk,
                Ok(None) => return Ok(0),
                Err(error) => return Err(io::Error::other(ImageError::from(error))),
            }
        }
        let count = buffer.len().min(self.chunk.len());
        buffer[..count].copy_from_slice(&self.chunk.split_to(count));
        Ok(count)
    }
}
