//! `Retry-After` and renewal information.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use rustls_pki_types::PrivateKeyDer;
use serde_json::{Value, json};

use super::{authority, names};
use crate::order::suspects;
use crate::{AcmeError, Cause, Client, Hooks, Proof, RenewalWindow, Request};

/// A CA that registers accounts, and gives one scripted response to all other requests.
#[derive(Default)]
struct Script {
    /// The status with any headers, and the body.
    response: Mutex<(String, String)>,
    /// The paths and payloads of those requests.
    requests: Mutex<Vec<(String, Value)>>,
}

impl Script {
    async fn start() -> (Arc<Self>, Client) {
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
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
        (script, Client::open(authority(port, &own.cert.pem()), None).await.unwrap())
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
                self.response.lock().unwrap().clone()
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

    async fn store_account(&self, _: String) -> Result<(), Cause> {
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
