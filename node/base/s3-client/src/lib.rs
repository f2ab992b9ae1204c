//! A client for S3 services.
//!
//! It uses only what all providers implement: signed payloads with `Content-MD5`, and no
//! `aws-chunked` encoding. Requests are retried after throttling, server errors and broken
//! connections. A transfer may take any time while bytes keep moving.

mod connection;
mod download;
mod endpoint;
mod error;
mod list;
mod request;
mod upload;
pub mod xml;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::{HeaderMap, Method};

use self::connection::Pool;
pub use self::download::Download;
use self::endpoint::Endpoint;
pub use self::error::{ErrorKind, S3Error};
pub use self::list::{ListRequest, Listing};
use self::request::Request;
pub use self::upload::{ReaderSource, Source};
pub use self::xml::{ListedObject, Page};

/// The location of a bucket and the keys for it. Not `Debug`, because it holds a secret.
#[derive(Clone, Default)]
pub struct Config {
    pub bucket: String,
    /// The URL of the service. The default is the AWS endpoint of the region.
    pub endpoint: Option<String>,
    /// The default is `us-east-1`.
    pub region: Option<String>,
    pub access_key_id: String,
    pub secret_access_key: String,
    /// Only temporary credentials have one.
    pub session_token: Option<String>,
    pub limits: Limits,
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub connect_timeout: Duration,
    /// The longest time in which no byte moves.
    pub idle_timeout: Duration,
    /// Attempts for each request, including the first.
    pub attempts: u32,
    /// The delay before the first retry. It doubles with each further one.
    pub backoff: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(30),
            attempts: 6,
            backoff: Duration::from_millis(200),
        }
    }
}

/// The headers that are stored with an object, by lower-case name: its content type, cache
/// control and the like, and user metadata (`x-amz-meta-*`).
pub type Attributes = BTreeMap<String, Vec<u8>>;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObjectInfo {
    pub size: Option<u64>,
    /// With its quotes.
    pub etag: Option<String>,
    pub attributes: Attributes,
    /// The server's clock at the response, rounded down to seconds.
    pub date: Option<SystemTime>,
    /// Whether it has a private ACL. Only Rung reports that; see [`Client::is_public_read`].
    pub is_private: bool,
}

impl ObjectInfo {
    fn from_headers(headers: &HeaderMap) -> Self {
        const STORED: [&str; 6] = [
            "cache-control",
            "content-disposition",
            "content-encoding",
            "content-language",
            "content-type",
            "expires",
        ];
        let text = |name: &str| headers.get(name)?.to_str().ok();
        let attributes = headers
            .iter()
            .map(|(name, value)| (name.as_str().to_owned(), value.as_bytes().to_vec()))
            .filter(|(name, _)| STORED.contains(&name.as_str()) || name.starts_with("x-amz-meta-"))
            .collect();
        Self {
            size: text("content-length").and_then(|length| length.parse().ok()),
            etag: text("etag").map(str::to_owned),
            attributes,
            date: text("date").and_then(|date| httpdate::parse_http_date(date).ok()),
            is_private: text("x-rung-acl") == Some("private"),
        }
    }
}

/// A client for one bucket. Clones share their connections.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    config: Config,
    endpoint: Endpoint,
    pool: Pool,
}

impl Client {
    /// Validates the configuration. Connects only on the first request.
    pub fn new(config: Config) -> Result<Self, S3Error> {
        let endpoint = Endpoint::new(&config)?;
        Ok(Self(Arc::new(Shared { config, endpoint, pool: Pool::default() })))
    }

    /// Stores an object with one request. See [`Client::upload`] for large ones.
    pub async fn put(
        &self,
        key: &str,
        attributes: &Attributes,
        body: Bytes,
    ) -> Result<(), S3Error> {
        let request = Request::object(Method::PUT, key)?.headers(attributes).body(body).await?;
        self.call(&request).await.map(drop)
    }

    pub async fn head(&self, key: &str) -> Result<ObjectInfo, S3Error> {
        let (headers, _) = self.call(&Request::object(Method::HEAD, key)?).await?;
        Ok(ObjectInfo::from_headers(&headers))
    }

    /// Whether an object's ACL lets everyone read it.
    pub async fn is_public_read(&self, key: &str) -> Result<bool, S3Error> {
        let request = Request::object(Method::GET, key)?.query(&[("acl", "")]);
        xml::is_public_read(&self.call(&request).await?.1)
    }

    /// Succeeds also if there is no such object.
    pub async fn delete(&self, key: &str) -> Result<(), S3Error> {
        match self.call(&Request::object(Method::DELETE, key)?).await {
            Err(error) if error.kind != ErrorKind::NoSuchKey => Err(error),
            _ => Ok(()),
        }
    }
}
