//! The operator port of a remote node: its URL, and TLS with the CA that the token pins.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use rung_api::OperatorToken;
use rung_proto::{Code, Digest, Failure};
use rustix::net::sockopt;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const DEFAULT_PORT: u16 = 7443;
/// Detects a node that has disappeared while a stream is idle.
const KEEPALIVE: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub struct Endpoint {
    /// An IPv6 address is in brackets.
    host: String,
    port: u16,
    pub token: OperatorToken,
}

pub fn sha256(bytes: &[u8]) -> Digest {
    let mut hash = [0; 32];
    hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    Digest(hash)
}

pub fn parse_token(text: &str) -> Result<OperatorToken, Failure> {
    let invalid = Failure::new(Code::TokenInvalid, "this is not an operator token")
        .next("use the token that `ctl operator create` printed");
    match text.trim() {
        "" => Err(invalid.because("it is empty")),
        text => text.parse().map_err(|error| invalid.because(error)),
    }
}

impl Endpoint {
    /// Accepts `[https://]HOST[:PORT]`.
    pub fn new(url: &str, token: OperatorToken) -> Result<Self, Failure> {
        // The URL is not quoted, since it may be a token in the wrong variable.
        let invalid = |why: &str| {
            Failure::new(Code::Usage, "the node's URL is invalid")
                .because(why)
                .next("write it as https://n1.example.org:7443")
        };
        let url = url.trim().trim_end_matches('/');
        if url.parse::<OperatorToken>().is_ok() {
            return Err(invalid("it is a token"));
        }
        let uri: Uri = url.parse().map_err(|_| invalid("it is empty or malformed"))?;
        if uri.scheme_str().is_some_and(|scheme| scheme != "https") {
            return Err(invalid("only https is supported"));
        }
        let has_path = !matches!(uri.path(), "" | "/") || uri.query().is_some();
        let authority = uri.authority().filter(|it| !has_path && !it.as_str().contains('@'));
        let authority = authority.ok_or_else(|| invalid("it can have only a host and a port"))?;
        let port = match authority.port_u16() {
            None if authority.as_str() == authority.host() => DEFAULT_PORT,
            port => port.ok_or_else(|| invalid("its port is not a number up to 65535"))?,
        };
        Ok(Self { host: authority.host().to_owned(), port, token })
    }

    pub fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Nothing is sent to a server that is not a node of the token's cluster.
    pub async fn connect(&self) -> Result<TlsStream<TcpStream>, Failure> {
        let host = self.host.trim_matches(['[', ']']);
        let stream = open(host, self.port).await.map_err(|error| {
            Failure::new(Code::Unreachable, format!("{self} cannot be reached"))
                .because(error)
                .next("check that the node runs with --admin, and that no firewall blocks the port")
        })?;
        self.handshake(host, stream).await.map_err(|error| self.handshake_failed(&error))
    }

    async fn handshake(&self, host: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds quickly")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = PinnedCa { ca_hash: self.token.ca_hash, provider: Arc::clone(&provider) };
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    fn handshake_failed(&self, error: &io::Error) -> Failure {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                Failure::new(Code::WrongCluster, format!("{self} is not in the token's cluster"))
                    .because("its certificate is from another CA; the token was not sent")
                    .next("check the URL, and that no proxy terminates TLS; see also RUNG_CA")
            }
            Some(rustls::Error::InvalidCertificate(_)) => {
                Failure::new(Code::IdentityRefused, format!("the certificate of {self} is invalid"))
                    .because(error)
                    .next("check the port, and the clock of this machine")
            }
            _ => Failure::new(Code::Unreachable, format!("the TLS handshake with {self} failed"))
                .because(error)
                .next("check that this is the port of `rungd --admin`"),
        }
    }
}

async fn open(host: &str, port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, KEEPALIVE)?;
    Ok(stream)
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "https://{}", self.authority())
    }
}

/// Accepts any node of one cluster under any name, so that NAT and port forwarding work.
#[derive(Debug)]
struct PinnedCa {
    ca_hash: Digest,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedCa {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let ca = intermediates.iter().find(|it| sha256(it) == self.ca_hash);
        let mut roots = RootCertStore::empty();
        roots.add(ca.ok_or(CertificateError::UnknownIssuer)?.clone())?;
        // Only nodes' identities allow client authentication. The CA also signs certificates for
        // SQL ports, which must not be accepted here.
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&self.provider))
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?
            .verify_client_cert(end_entity, &[], now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
