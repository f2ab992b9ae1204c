//! Connects to servers outside the cluster, with the trust store and proxy of the system.
//!
//! The ACME, S3, registry, webhook and OTLP clients share it, and health checks use its HTTP client.
//! Callers set the deadlines.

mod client;
mod proxy;
#[cfg(test)]
mod tests;
mod trust;

use std::path::PathBuf;
use std::sync::Arc;
use std::{env, io};

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub use crate::client::{GetError, HttpConnection};
use crate::proxy::Proxy;
pub use crate::proxy::ProxyError;
pub use crate::trust::{Trust, TrustError, system_certificates};

/// The environment variables that configure outbound connections.
#[derive(Clone, Default)]
pub struct Environment {
    /// `SSL_CERT_FILE`, which replaces the distribution's CA bundle.
    pub cert_file: Option<PathBuf>,
    /// `SSL_CERT_DIR`.
    pub cert_dirs: Vec<PathBuf>,
    /// `HTTPS_PROXY` or `https_proxy`. It may contain a password.
    pub https_proxy: Option<String>,
    /// `NO_PROXY` or `no_proxy`.
    pub no_proxy: Option<String>,
}

impl Environment {
    /// Reads the variables of this process. An empty one counts as unset.
    pub fn of_process() -> Self {
        let value = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
        let either_case = |name: &str| {
            let found = value(name).or_else(|| value(&name.to_ascii_lowercase()));
            found.map(|value| value.to_string_lossy().trim().to_owned())
        };
        Self {
            cert_file: value("SSL_CERT_FILE").map(PathBuf::from),
            cert_dirs: value("SSL_CERT_DIR").iter().flat_map(env::split_paths).collect(),
            https_proxy: either_case("HTTPS_PROXY"),
            no_proxy: either_case("NO_PROXY"),
        }
    }
}

/// Why there is no TLS connection.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("{0:?} is not a valid host name")]
    InvalidHost(String),
    #[error(transparent)]
    Network(io::Error),
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    /// The handshake failed, usually because the server's certificate is not trusted.
    #[error(transparent)]
    Tls(io::Error),
}

/// Opens TLS connections, directly or through the proxy.
#[derive(Clone)]
pub struct Connector {
    tls: TlsConnector,
    proxy: Option<Arc<Proxy>>,
}

impl Connector {
    /// Loads the trusted CAs. It reads files, so call it on a thread that may block.
    ///
    /// # Errors
    /// When the certificates that `trust` specifies cannot be used.
    pub fn new(trust: Trust<'_>, environment: &Environment) -> Result<Self, TrustError> {
        #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds quickly")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(trust.roots(environment)?)
            .with_no_client_auth();
        let proxy = Proxy::of(environment).map(Arc::new);
        Ok(Self { tls: TlsConnector::from(Arc::new(config)), proxy })
    }

    /// Connects to a host name or an IP address, with or without brackets.
    ///
    /// # Errors
    /// When the server or the proxy is unreachable or refuses, or the handshake fails.
    pub async fn connect(
        &self,
        host: &str,
        port: u16,
    ) -> Result<TlsStream<TcpStream>, ConnectError> {
        let host = host.trim_matches(['[', ']']);
        server_name(host)?;
        let stream = match self.proxy.as_ref().filter(|proxy| proxy.applies_to(host)) {
            Some(proxy) => proxy.tunnel(host, port).await?,
            None => TcpStream::connect((host, port)).await.map_err(ConnectError::Network)?,
        };
        stream.set_nodelay(true).map_err(ConnectError::Network)?;
        self.handshake(host, stream).await
    }

    /// Starts TLS on a connection that is already open.
    ///
    /// # Errors
    /// When the handshake fails.
    pub async fn handshake(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, ConnectError> {
        self.tls.connect(server_name(host)?, stream).await.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => ConnectError::Tls(error),
            _ => ConnectError::Network(error),
        })
    }
}

fn server_name(host: &str) -> Result<ServerName<'static>, ConnectError> {
    ServerName::try_from(host.to_owned()).map_err(|_| ConnectError::InvalidHost(host.to_owned()))
}
