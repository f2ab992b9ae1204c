//! `Retry-After` and renewal information.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use rustls_pki_types::PrivateKeyDer;
use serde_json::{Value, json};

use super::{authority, names};
use crate::order::suspects;
use crate::{AcmeError, Authority, Cause, Client, Hooks, Proof, RenewalWindow, Request};

/// A CA that registers accounts, and gives one scripted response to all other requests.
#[derive(Default)]
struct Script {
    /// The status with any headers, and the body.
    response: Mutex<(String, String)>,
    /// The paths and payloads of those requests.
    requests: Mutex<Vec<(String, Value)>>,
    /// Responses that precede `response`, each for one request.
    first: Mutex<VecDeque<(String, String)>>,
    authority: OnceLock<Authority>,
    stored: Mutex<String>,
}

impl Script {
    async fn start() -> (Arc<Self>, Client) {
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
        #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds quickly")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], key);
        let (config, script) = (Arc::new(config.unwrap()), Arc::new(Self::default()));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, served) = (listener.local_addr().unwrap().port(), Arc::clone(&script));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let session = ServerConnection::new(Arc::clone(&config)).unwrap();
                let _ = served.serve(StreamOwned::new(session, stream), port);
            }
        });
        let authority = script.authority.get_or_init(|| authority(port, &own.cert.pem())).clone();
        (script, Client::open(authority, None).await.unwrap())
    }

    /// A client as another node would open it.
    async fn reopen(&self, email: Option<&str>) -> Client {
        let authority =
            Authority { email: email.map(str::to_owned), ..self.authority.get().unwrap().clone() };
        let stored = self.stored.lock().unwrap().clone();
        Client::open(authority, Some(&stored)).await.unwrap()
    }

    fn serve(&self, stream: StreamOwned<ServerConnection, TcpStream>, port: u16) -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while reader.read_line(&mut head)? > 2 {}
        let length = head.lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        let url = |path| format!("https://127.0.0.1:{port}/{path}");
        let directory = json!({
            "newNonce": url("nonce"), "newAccount": url("account"), "newOrder": url("order"),
            "renewalInfo": url("info"),
        });
        let (status, body) = match head.split(' ').nth(1).unwrap_or_default() {
            "/dir" => ("200 OK".to_owned(), directory.to_string()),
            "/nonce" => ("200 OK".to_owned(), String::new()),
            "/account" => (format!("201 Created\r\nLocation: {}", url("me")), "{}".to_owned()),
            path => {
                let payload = payload(&body).unwrap_or_default();
                self.requests.lock().unwrap().push((path.to_owned(), payload));
                let first = self.first.lock().unwrap().pop_front();
                first.unwrap_or_else(|| self.response.lock().unwrap().clone())
            }
        };
        let head =
            format!("HTTP/1.1 {status}\r\nReplay-Nonce: n\r\nContent-Length: {}", body.len());
        reader.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
        reader.get_mut().flush()
    }

    fn respond(&self, status: &str, body: &str) {
        *self.response.lock().unwrap() = (status.to_owned(), body.to_owned());
        self.requests.lock().unwrap().clear();
    }
}

impl Hooks for Script {
    async fn prove(&self, _: Proof) -> Result<(), Cause> {
        Err("the script has no challenges".into())
    }

    async fn store_account(&self, text: String) -> Result<(), Cause> {
        *self.stored.lock().unwrap() = text;
        Ok(())
    }
}

fn payload(body: &[u8]) -> Option<Value> {
    let signed: Value = serde_json::from_slice(body).ok()?;
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(signed["payload"].as_str()?).ok()?).ok()
}

fn problem(kind: &str) -> String {
    json!({ "type": format!("urn:ietf:params:acme:error:{kind}"), "detail": "no" }).to_string()
}

#[tokio::test]
async fn retry_after_is_returned_and_no_further_request_is_sent() {
    let (script, mut client) = Script::start().await;
    let (required, optional) = (&names("shop.test"), &names("www.shop.test"));
    let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(7200));
    let limited = problem("rateLimited");
    for (status, body, seconds) in [
        ("429 No\r\nRetry-After: 90000", limited.as_str(), 90_000..=90_000),
        (&format!("429 No\r\nRetry-After: {date}"), &limited, 7100..=7200),
        ("429 No\r\nRetry-After: soon", "", 3600..=3600),
        ("403 No\r\nRetry-After: 5", &limited, 5..=5),
        ("429 No\r\nRetry-After: 18446744073709551615", "", 2_592_000..=2_592_000),
        ("503 Maintenance\r\nRetry-After: 120", "<html>", 120..=120),
        ("502 Bad Gateway", "<html>", 0..=0),
    ] {
        script.respond(status, body);
        let request = Request { required, optional, replaces: None };
        let error = client.certify(request, &*script).await.unwrap_err();
        assert!(seconds.contains(&error.retry_after().as_secs()), "{status}: {error:?}");
        assert_eq!(script.requests.lock().unwrap().len(), 1, "{status}");
    }
}

#[tokio::test]
async fn the_renewal_window_is_queried_and_a_renewal_names_its_predecessor() {
    let (script, mut client) = Script::start().await;
    let mut params = rcgen::CertificateParams::new(names("shop.test")).unwrap();
    params.serial_number = Some(vec![0x87, 0x65, 0x43, 0x21].into());
    params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(vec![1, 2, 3]);
    params.use_authority_key_identifier_extension = true;
    let chain = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();

    script.respond("409 Conflict", &problem("alreadyReplaced"));
    let request = Request { required: &names("shop.test"), ..Request::default() };
    client.certify(request, &*script).await.unwrap_err();
    client.certify(Request { replaces: Some(&chain), ..request }, &*script).await.unwrap_err();
    let requests = script.requests.lock().unwrap().clone();
    let replaced: Vec<_> = requests.iter().map(|(_, order)| order["replaces"].as_str()).collect();
    assert_eq!(replaced, [None, Some("AQID.AIdlQyE"), None]);

    let window = json!({ "start": "2030-01-01T00:00:00Z", "end": "2030-01-01T01:00:00Z" });
    let (start_ms, end_ms) = (1_893_456_000_000, 1_893_459_600_000);
    for (header, seconds) in
        [("", 21_600), ("\r\nRetry-After: 0", 60), ("\r\nRetry-After: 999999", 86_400)]
    {
        script
            .respond(&format!("200 OK{header}"), &json!({ "suggestedWindow": window }).to_string());
        let RenewalWindow { poll_after, .. } =
            client.renewal_window(&chain).await.unwrap().unwrap();
        assert!((seconds - 30..=seconds).contains(&poll_after.as_secs()), "{poll_after:?}");
        assert_eq!(script.requests.lock().unwrap()[0].0, "/info/AQID.AIdlQyE");
    }
    let found = client.renewal_window(&chain).await.unwrap().unwrap();
    assert_eq!((found.start_ms, found.end_ms), (start_ms, end_ms));
}

#[test]
fn only_a_rate_limit_of_an_optional_name_drops_that_name() {
    let dropped = |detail: &str| {
        let error = AcmeError::RateLimited { detail: detail.into(), retry_after: Duration::ZERO };
        suspects(&error, &names("shop.test"), &names("www.shop.test cdn.shop.test"))
    };
    assert_eq!(dropped("too many failed authorizations for \"www.shop.test\"."), ["www.shop.test"]);
    assert!(dropped("too many certificates for shop.test,www.shop.test").is_empty());
    assert!(dropped("too many new orders from this account").is_empty());
}

#[tokio::test]
async fn another_client_resumes_a_slow_order_with_its_key_and_updates_the_contact() {
    let (script, mut client) = Script::start().await;
    let url = script.authority.get().unwrap().directory.replace("/dir", "/slow");
    let order = |status: &str| {
        let body =
            json!({ "status": status, "authorizations": [], "finalize": url, "certificate": url });
        (format!("200 OK\r\nLocation: {url}\r\nRetry-After: 600"), body.to_string())
    };
    script.first.lock().unwrap().extend([order("ready"), order("ready")]);
    *script.response.lock().unwrap() = order("processing");
    let request = Request { required: &names("shop.test"), ..Request::default() };
    let error = client.certify(request, &*script).await.unwrap_err();
    assert!(error.retry_after().as_secs() > 500, "{error:?}");
    let stored = || serde_json::from_str::<Value>(&script.stored.lock().unwrap()).unwrap();
    let key = stored()["pending"][0]["key"].clone();

    script.respond("200 OK", "the chain");
    script.first.lock().unwrap().extend(["valid"; 3].map(order));
    let mut client = script.reopen(Some("ops@shop.test")).await;
    let certified = client.certify(request, &*script).await.unwrap();
    assert_eq!((certified.chain.as_str(), json!(certified.key)), ("the chain", key));
    let requests = script.requests.lock().unwrap().clone();
    assert_eq!(requests[0], ("/me".to_owned(), json!({ "contact": ["mailto:ops@shop.test"] })));
    assert!(requests[1..].iter().all(|(path, _)| path == "/slow"), "{requests:?}");
    assert_eq!(stored()["pending"], json!([]));
}
