//! TLS for `rediss://` URLs.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rung_outbound::{ConnectError, Connector, Environment, Trust};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::Cause;

/// How a server's certificate is verified.
#[derive(Clone, Copy)]
pub enum Verification<'a> {
    /// Against the system's CAs, and those in this file.
    Ca(Option<&'a Path>),
    /// Not at all. Some providers' certificates are self-signed and name no host.
    Skip,
}

impl Verification<'_> {
    pub(crate) async fn handshake(
        self,
        host: &str,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, Cause> {
        if let Self::Ca(file) = self {
            let trust = file.map_or(Trust::System, Trust::SystemAnd);
            let connector = Connector::new(trust, &Environment::of_process())?;
            return connector.handshake(host, stream).await.map_err(|error| match error {
                ConnectError::Tls(error) => Cause::Tls(error),
                other => io::Error::other(other).into(),
            });
        }
        let config = ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyServer))
            .with_no_client_auth();
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(TlsConnector::from(Arc::new(config)).connect(name, stream).await?)
    }
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds quickly")]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Signatures prove nothing about a certificate that anybody may have issued, so it skips them too.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
