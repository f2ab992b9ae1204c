//! Connections to a TLS server and a proxy on loopback.

use std::fs;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls_pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::*;

struct Server {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    pem: String,
}

impl Server {
    async fn new() -> Self {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".into(), "ca.test".into()]);
        let made = made.unwrap();
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds quickly")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self { listener, acceptor: TlsAcceptor::from(Arc::new(config)), pem: made.cert.pem() }
    }

    fn port(&self) -> u16 {
        self.listener.local_addr().unwrap().port()
    }

    async fn direct(
        &self,
        trust: Trust<'_>,
        environment: &Environment,
    ) -> Result<(), ConnectError> {
        let connector = Connector::new(trust, environment).unwrap();
        let serve = async { self.acceptor.accept(self.listener.accept().await?.0).await };
        tokio::join!(connector.connect("127.0.0.1", self.port()), serve).0.map(drop)
    }

    /// Acts as the proxy, and then as the server behind it. Returns the proxy's request too.
    async fn proxied(&self, response: &str) -> (Result<(), ConnectError>, String) {
        let https_proxy = Some(format!("http://user:p%40ss@127.0.0.1:{}", self.port()));
        let environment = Environment { https_proxy, ..Environment::default() };
        let connector = Connector::new(Trust::Only(&self.pem), &environment).unwrap();
        let serve = async {
            let mut stream: TcpStream = self.listener.accept().await.unwrap().0;
            let mut request = String::new();
            while !request.ends_with("\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap().into());
            }
            stream.write_all(response.as_bytes()).await.unwrap();
            let _ = self.acceptor.accept(stream).await;
            request
        };
        tokio::join!(async { connector.connect("ca.test", 443).await.map(drop) }, serve)
    }
}

#[tokio::test]
async fn a_private_ca_is_trusted_from_a_file_or_a_directory() {
    let (server, directory) = (Server::new().await, tempfile::tempdir().unwrap());
    let (file, junk) = (directory.path().join("1a2b3c4d.0"), directory.path().join("README"));
    let unset = Environment::default();
    let marked = format!("\u{feff}{}", server.pem.replace('\n', "\r\n"));
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&file, &utf16[2..]).unwrap();
    assert!(matches!(Connector::new(Trust::SystemAnd(&file), &unset), Err(TrustError::NotText(_))));
    for bytes in [utf16, [b"# M\xfcller\n", server.pem.as_bytes()].concat(), marked.into()] {
        fs::write(&file, bytes).unwrap();
        server.direct(Trust::SystemAnd(&file), &unset).await.unwrap();
    }
    fs::write(&junk, "no certificate").unwrap();
    assert!(matches!(server.direct(Trust::System, &unset).await, Err(ConnectError::Tls(_))));
    let by_file = Environment { cert_file: Some(file), ..unset.clone() };
    server.direct(Trust::System, &by_file).await.unwrap();
    let cert_dirs = vec![directory.path().join("missing"), directory.path().to_owned()];
    server.direct(Trust::System, &Environment { cert_dirs, ..unset.clone() }).await.unwrap();

    let other = Server::new().await;
    assert!(server.direct(Trust::Only(&other.pem), &by_file).await.is_err());
    assert!(matches!(Connector::new(Trust::SystemAnd(&junk), &unset), Err(TrustError::Empty)));
}

#[tokio::test]
async fn a_proxy_opens_a_tunnel_or_its_refusal_is_reported_without_the_password() {
    let server = Server::new().await;
    let (result, request) = server.proxied("HTTP/1.0 200 Connection established\r\n\r\n").await;
    result.unwrap();
    assert!(request.starts_with("CONNECT ca.test:443 HTTP/1.1\r\n"), "{request}");
    assert!(request.contains("Proxy-Authorization: Basic dXNlcjpwQHNz\r\n"), "{request}");
    let (result, _) = server.proxied("HTTP/1.1 407 No\r\nContent-Length: 0\r\n\r\n").await;
    let message = result.unwrap_err().to_string();
    assert!(message.contains("407") && !message.contains("user"), "{message}");
    let (result, _) = server.proxied("SSH-2.0\r\n").await;
    assert!(matches!(result, Err(ConnectError::Proxy(ProxyError::Failed { .. }))));
}

#[tokio::test]
async fn an_unsupported_proxy_is_ignored_and_named_if_the_direct_connection_fails() {
    let server = Server::new().await;
    // Bound but not listening, so it refuses connections.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed = closed.local_addr().unwrap();
    for url in [format!("socks5://{closed}"), format!("https://{closed}"), "no url".to_owned()] {
        let environment = Environment { https_proxy: Some(url), ..Environment::default() };
        let proxy = Proxy::of(&environment).unwrap();
        let stream = proxy.tunnel("127.0.0.1", server.port()).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap().port(), server.port());
        let message = proxy.tunnel("127.0.0.1", closed.port()).await.unwrap_err().to_string();
        assert!(message.contains("HTTPS_PROXY was ignored"), "{message}");
    }
}

#[test]
fn no_proxy_and_loopback_bypass_the_proxy() {
    let environment = |no_proxy: &str| Environment {
        https_proxy: Some("http://proxy.test:3128".to_owned()),
        no_proxy: Some(no_proxy.to_owned()),
        ..Environment::default()
    };
    let proxy = Proxy::of(&environment("corp.test, .lan,192.0.2.0/24,2001:db8::1")).unwrap();
    for host in
        ["corp.test", "s3.corp.test", "a.lan", "192.0.2.7", "2001:db8::1", "::1", "localhost"]
    {
        assert!(!proxy.applies_to(host), "{host}");
    }
    for host in ["LocalHost.", "ca.localhost", "::ffff:127.0.0.1", "0.0.0.0"] {
        assert!(!proxy.applies_to(host), "{host}");
    }
    for host in ["ca.test", "mycorp.test", "localhost.test", "198.51.100.1", "2001:db8::2"] {
        assert!(proxy.applies_to(host), "{host}");
    }
    assert!(Proxy::of(&environment("*")).is_none());
}

#[tokio::test]
async fn an_app_may_respond_before_it_reads_the_request() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (mut app, _) = listener.accept().await.unwrap();
    app.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    stream.readable().await.unwrap();
    let sent = HttpConnection::get(stream, "/<a>?b=\"c\"", [("host", "a.test".to_owned())]).await;
    assert_eq!(sent.unwrap().1.status(), 204);
    let mut request = String::new();
    app.read_to_string(&mut request).await.unwrap();
    assert!(
        request.starts_with("GET /%3Ca%3E?b=%22c%22 HTTP/1.1\r\nHost: a.test\r\n"),
        "{request}"
    );
}
