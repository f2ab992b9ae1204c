//! An HTTP and an SMTP server on loopback, each for one connection.

use std::sync::Arc;

use rung_outbound::Environment;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tempfile::NamedTempFile;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

trait Duplex: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}
type Stream = Box<dyn Duplex>;

pub struct Server {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    certificate: NamedTempFile,
}

impl Server {
    /// A server with a certificate for `name`.
    pub async fn new(name: &str) -> Self {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds quickly")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        let certificate = NamedTempFile::new().unwrap();
        std::fs::write(certificate.path(), made.cert.pem()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self { listener, acceptor: TlsAcceptor::from(Arc::new(config)), certificate }
    }

    pub fn port(&self) -> u16 {
        self.listener.local_addr().unwrap().port()
    }

    /// An environment that trusts this server.
    pub fn environment(&self) -> Environment {
        Environment { cert_file: Some(self.certificate.path().into()), ..Environment::default() }
    }

    async fn accept(&self, tls: bool) -> Option<Stream> {
        let stream: Stream = Box::new(self.listener.accept().await.ok()?.0);
        if tls { self.secure(stream).await } else { Some(stream) }
    }

    async fn secure(&self, stream: Stream) -> Option<Stream> {
        Some(Box::new(self.acceptor.accept(stream).await.ok()?))
    }

    /// Returns the request's head and body.
    pub async fn http(&self, tls: bool, status: u16) -> Option<(String, serde_json::Value)> {
        let mut stream = self.accept(tls).await?;
        let head = read_until(&mut stream, "\r\n\r\n").await?;
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
        let mut body = vec![0; length.parse().ok()?];
        stream.read_exact(&mut body).await.ok()?;
        let response = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{head}");
        write(&mut stream, &response).await;
        Some((head, serde_json::from_slice(&body).unwrap()))
    }

    /// Sends a response that begins with its status, and returns the request's head.
    pub async fn respond(&self, response: &str) -> Option<String> {
        let mut stream = self.accept(false).await?;
        let head = read_until(&mut stream, "\r\n\r\n").await?;
        write(&mut stream, &format!("HTTP/1.1 {response}")).await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
        Some(head)
    }

    /// Responds to each command with the first of `replies` whose prefix matches, or else as a
    /// server that accepts everything. Returns what the client has sent.
    pub async fn smtp(&self, tls: bool, replies: &[(&str, &str)]) -> String {
        const DEFAULTS: [(&str, &str); 5] = [
            ("EHLO", "250-mail.test\r\n250-STARTTLS\r\n250 AUTH LOGIN PLAIN"),
            ("STARTTLS", "220 go ahead"),
            ("AUTH PLAIN", "235 ok"),
            ("DATA", "354 go ahead"),
            ("", "250 ok"),
        ];
        let mut transcript = String::new();
        let Some(mut stream) = self.accept(tls).await else { return transcript };
        write(&mut stream, "220 ready\r\n").await;
        let mut end = "\r\n";
        while let Some(input) = read_until(&mut stream, end).await {
            transcript += &input;
            let mut all = replies.iter().copied().chain(DEFAULTS);
            let (_, reply) = all.find(|(prefix, _)| input.starts_with(prefix)).unwrap();
            write(&mut stream, &format!("{reply}\r\n")).await;
            end = if reply.starts_with("354") { "\r\n.\r\n" } else { "\r\n" };
            if input == "STARTTLS\r\n" {
                let Some(secure) = self.secure(stream).await else { break };
                stream = secure;
            }
        }
        transcript
    }
}

async fn read_until(stream: &mut Stream, end: &str) -> Option<String> {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end.as_bytes()) {
        bytes.push(stream.read_u8().await.ok()?);
    }
    String::from_utf8(bytes).ok()
}

/// The client may be gone, which the next read detects.
async fn write(stream: &mut Stream, text: &str) {
    let _ = stream.write_all(text.as_bytes()).await;
    let _ = stream.flush().await;
}
