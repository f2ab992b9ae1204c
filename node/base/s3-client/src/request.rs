//! Signs, sends and retries requests.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use hyper::body::Incoming;
use md5::{Digest, Md5};
use rung_sigv4::{ALGORITHM, CanonicalRequest, SigningKey};
use rung_sigv4::{canonical_query, encode_path, sha256_hex};

use crate::connection::{Connection, RequestBody};
use crate::xml::ErrorResponse;
use crate::{Attributes, Client, ErrorKind, S3Error, Shared};

/// Larger bodies are hashed on a blocking thread, and may not fit into the socket's buffer.
const SMALL_BODY_BYTES: usize = 64 << 10;
const MAX_XML_BYTES: usize = 16 << 20;
/// A service may send whitespace for minutes while it completes a multipart upload.
const MAX_XML_TIME: Duration = Duration::from_secs(15 * 60);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

pub(crate) struct Request {
    method: Method,
    /// Empty for a request on the bucket.
    key: String,
    query: String,
    headers: Attributes,
    body: Bytes,
    payload_hash: String,
    pub md5: [u8; 16],
}

impl Request {
    pub fn bucket(method: Method) -> Self {
        Self {
            method,
            key: String::new(),
            query: String::new(),
            headers: Attributes::new(),
            body: Bytes::new(),
            payload_hash: sha256_hex(b""),
            md5: [0; 16],
        }
    }

    pub fn object(method: Method, key: &str) -> Result<Self, S3Error> {
        // Without a key, a DELETE would remove the bucket.
        if key.is_empty() {
            return Err(S3Error::new(ErrorKind::Config, "an object's key cannot be empty"));
        }
        Ok(Self { key: key.to_owned(), ..Self::bucket(method) })
    }

    pub fn query(self, parameters: &[(&str, &str)]) -> Self {
        Self { query: canonical_query(parameters.iter().copied()), ..self }
    }

    pub fn headers(mut self, headers: &Attributes) -> Self {
        self.headers.extend(headers.clone());
        self
    }

    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.insert(name.to_owned(), value.into());
        self
    }

    pub async fn body(self, body: Bytes) -> Result<Self, S3Error> {
        let bytes = body.clone();
        let hash = move || (sha256_hex(&bytes), <[u8; 16]>::from(Md5::digest(&bytes)));
        let (payload_hash, md5) = if body.len() <= SMALL_BODY_BYTES {
            hash()
        } else {
            let hashed = tokio::task::spawn_blocking(hash).await;
            hashed.map_err(|error| S3Error::new(ErrorKind::Source, error))?
        };
        let request = Self { body, payload_hash, md5, ..self };
        Ok(request.header("content-md5", &BASE64_STANDARD.encode(md5)))
    }

    fn sign(&self, client: &Shared) -> http::request::Builder {
        let Shared { config, endpoint, .. } = client;
        let path = match (self.key.as_str(), endpoint.base.as_str()) {
            ("", base) if !base.is_empty() => base.to_owned(),
            (key, base) => format!("{base}/{}", encode_path(key.as_bytes())),
        };
        let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let mut headers: Vec<(&str, &[u8])> = vec![
            ("host", endpoint.authority.as_bytes()),
            ("x-amz-content-sha256", self.payload_hash.as_bytes()),
            ("x-amz-date", time.as_bytes()),
        ];
        headers.extend(self.headers.iter().map(|(name, value)| (name.as_str(), value.as_slice())));
        headers
            .extend(config.session_token.iter().map(|it| ("x-amz-security-token", it.as_bytes())));
        headers.sort_unstable();
        let canonical = CanonicalRequest {
            method: self.method.as_str(),
            path: &path,
            query: &self.query,
            headers: &headers,
            payload_hash: &self.payload_hash,
        };
        let key = SigningKey::new(&config.secret_access_key, &time[..8], &endpoint.region);
        let authorization = format!(
            "{ALGORITHM} Credential={}/{}, SignedHeaders={}, Signature={}",
            config.access_key_id,
            key.scope(),
            canonical.signed_headers(),
            key.sign_request(&time, &canonical),
        );
        let separator = if self.query.is_empty() { "" } else { "?" };
        let mut builder = http::Request::builder()
            .method(&self.method)
            .uri(format!("{path}{separator}{}", self.query))
            .header("authorization", authorization)
            .header("user-agent", concat!("rung/", env!("CARGO_PKG_VERSION")));
        if matches!(self.method, Method::PUT | Method::POST) {
            builder = builder.header("content-length", self.body.len());
        }
        headers.iter().fold(builder, |builder, (name, value)| builder.header(*name, *value))
    }
}

/// A response whose body has yet to be read.
pub(crate) struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    body: Incoming,
    pub connection: Connection,
}

impl Response {
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, S3Error> {
        self.connection.read(&mut self.body).await
    }

    async fn collect(&mut self) -> Result<Vec<u8>, S3Error> {
        let (mut body, start) = (Vec::new(), tokio::time::Instant::now());
        while let Some(chunk) = self.chunk().await? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_XML_BYTES || start.elapsed() > MAX_XML_TIME {
                return Err(S3Error::new(ErrorKind::Protocol, "the response is too long"));
            }
        }
        Ok(body)
    }
}

/// Counts the consecutive failures of one request.
#[derive(Default)]
pub(crate) struct Retries {
    failures: u32,
    /// Whether an attempt ended without a response.
    disconnected: bool,
}

impl Retries {
    /// Waits before the next attempt, or returns the error if there is none.
    pub async fn wait(&mut self, client: &Client, error: S3Error) -> Result<(), S3Error> {
        let limits = &client.0.config.limits;
        // A timeout has already taken long, so it counts twice.
        self.failures += if error.kind == ErrorKind::Timeout { 2 } else { 1 };
        if !error.kind.is_transient() || self.failures >= limits.attempts {
            return Err(error);
        }
        if matches!(error.kind, ErrorKind::Connection | ErrorKind::Timeout) {
            self.disconnected = true;
            client.0.pool.clear();
        }
        tracing::debug!(%error, failures = self.failures, "retrying an S3 request");
        let delay = limits.backoff.saturating_mul(1 << (self.failures - 1).min(16));
        tokio::time::sleep(delay.min(MAX_BACKOFF).mul_f64(rand::random_range(0.5..1.0))).await;
        Ok(())
    }
}

impl Client {
    /// Sends a request, with retries, and returns the headers and body of its response.
    pub(crate) async fn call(&self, request: &Request) -> Result<(HeaderMap, Vec<u8>), S3Error> {
        let mut retries = Retries::default();
        loop {
            match Box::pin(self.call_once(request, &retries)).await {
                Ok(response) => return Ok(response),
                Err(error) => retries.wait(self, error).await?,
            }
        }
    }

    async fn call_once(
        &self,
        request: &Request,
        retries: &Retries,
    ) -> Result<(HeaderMap, Vec<u8>), S3Error> {
        let mut response = self.send(request, retries).await?;
        let body = response.collect().await?;
        // A service that has sent its status early reports a failure in the body of a 200.
        if ErrorResponse::parse(&body).is_some() {
            return Err(self.error_of(&response, &body));
        }
        self.0.pool.put(response.connection);
        Ok((response.headers, body))
    }

    /// Makes one attempt. A response is returned only if its status is 2xx.
    pub(crate) async fn send(
        &self,
        request: &Request,
        retries: &Retries,
    ) -> Result<Response, S3Error> {
        let Shared { config, endpoint, pool } = &*self.0;
        let mut connection = pool.get(endpoint, &config.limits).await?;
        let (mut builder, mut delay) = (request.sign(&self.0), None);
        // A service that refuses a large body may reset the connection before its response is
        // read. Holding the body back reveals the reason.
        if retries.disconnected && request.body.len() > SMALL_BODY_BYTES {
            builder = builder.header("expect", "100-continue");
            delay = Some(config.limits.idle_timeout / 30);
        }
        let message = builder.body(RequestBody::new(request.body.clone(), delay));
        let message = message.map_err(|error| S3Error::new(ErrorKind::Config, error))?;
        let (head, body) = connection.send(message).await?.into_parts();
        let mut response =
            Response { status: head.status, headers: head.headers, body, connection };
        if response.status.is_success() {
            return Ok(response);
        }
        let error = response.collect().await.map(|body| self.error_of(&response, &body))?;
        if request.body.is_empty() && !error.kind.is_transient() {
            pool.put(response.connection);
        }
        Err(error)
    }

    fn error_of(&self, response: &Response, body: &[u8]) -> S3Error {
        S3Error::of_response(response.status, &response.headers, body, &self.0.endpoint.region)
    }
}
