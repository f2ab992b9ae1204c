use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::sync::Arc;

use rustls_pki_types::PrivateKeyDer;

use super::*;

/// The status line with headers, and the body.
type Reply = (String, Vec<u8>);

/// Serves on loopback and returns the address. The handler gets the path and the lowercased head.
fn serve(
    tls: Option<Arc<rustls::ServerConfig>>,
    handler: impl Fn(&str, &str) -> Reply + Send + 'static,
) -> String {
    fn exchange(mut stream: impl Read + Write, handler: &dyn Fn(&str, &str) -> Reply) {
        let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
        let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
        let Some(path) = head.split(' ').nth(1) else { return };
        let (status, body) = handler(path, &head.to_lowercase());
        let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", body.len());
        let sent = if status.ends_with("Cut") { body.len() / 2 } else { body.len() };
        let _ = stream.write_all(&[head.as_bytes(), &body[..sent]].concat());
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            match tls.clone().map(|config| rustls::ServerConnection::new(config).unwrap()) {
                Some(session) => exchange(rustls::StreamOwned::new(session, stream), &handler),
                None => exchange(stream, &handler),
            }
        }
    });
    address
}

fn status(line: &str) -> Reply {
    (line.to_owned(), Vec::new())
}

fn content(image: &Fixture, path: &str) -> Reply {
    let name = path.rsplit('/').next().unwrap();
    let found = if name == "1" { Some(&image.index) } else { image.blobs.get(name) };
    found.map_or(status("404 Not Found"), |bytes| ("200 OK".to_owned(), bytes.clone()))
}

fn pull(reference: &str, options: &RegistryOptions) -> Result<Vec<String>, ImageError> {
    load(&Source::Registry(reference.parse().unwrap()), "amd64", options)
}

fn failure(reference: &str, options: &RegistryOptions) -> String {
    pull(reference, options).unwrap_err().to_string()
}

#[test]
fn a_token_is_sent_to_the_registry_but_not_to_its_storage() {
    let (image, stored) = (Fixture::new(), Fixture::new());
    let storage = serve(None, move |path, head| match head.contains("authorization") {
        true => status("400 Bad Request"),
        false => content(&stored, path),
    });
    let tokens = serve(None, |path, _| match path {
        "/t?scope=repository%3Aa%2Fb%3Apull&service=x%2Cy" => {
            ("200 OK".into(), br#"{"token":"t0"}"#.into())
        }
        _ => status("403 Forbidden"),
    });
    let registry = serve(None, move |path, head| {
        if !head.contains("authorization: bearer t0") {
            let challenge = format!("Bearer service=\"x,y\",realm=\"http://{tokens}/t\"");
            status(&format!("401 Unauthorized\r\nWWW-Authenticate: {challenge}"))
        } else if path.contains("/blobs/") {
            status(&format!("307 Moved\r\nLocation: http://{storage}{path}"))
        } else {
            content(&image, path)
        }
    });
    assert_eq!(pull(&format!("{registry}/a/b:1"), &options()).unwrap(), FILES);
    let pinned = format!("{registry}/a/b@{}", sha256(&Fixture::new().index));
    assert_eq!(pull(&pinned, &options()).unwrap(), FILES);
    assert!(failure(&format!("{registry}/a/b:2"), &options()).contains("does not have"));
    assert!(failure(&format!("{registry}/private:1"), &options()).contains("denied access"));
}

#[test]
fn a_private_registry_needs_its_ca_and_credentials() {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(issued.signing_key.serialize_der()).unwrap();
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds quickly")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], key)
        .unwrap();
    let (image, plain) = (Fixture::new(), serve(None, |_, _| status("200 OK")));
    let registry = serve(Some(Arc::new(tls)), move |path, head| match path {
        "/v2/plain/manifests/1" => status(&format!("302 Found\r\nLocation: http://{plain}/")),
        _ if head.contains("authorization: basic dtpw") => content(&image, path),
        _ => status("401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"r\""),
    });
    let (reference, mut options) = (format!("https://{registry}/a:1"), options());
    assert!(failure(&reference, &options).contains("certificate"));
    let directory = tempfile::tempdir().unwrap();
    let (ca, config) = (directory.path().join("ca.pem"), directory.path().join("config.json"));
    std::fs::write(&ca, issued.cert.pem()).unwrap();
    (options.ca_file, options.docker_config) = (Some(ca), Some(config.clone()));
    assert!(failure(&reference, &options).contains("has no credentials"));
    for login in [json!({ "auth": "dTpw" }), json!({ "username": "u", "password": "p" })] {
        let auths =
            json!({ "0.test": { "auth": "eDp5" }, format!("https://{registry}/v1/"): login });
        std::fs::write(&config, format!("\u{feff}{}", json!({ "auths": auths }))).unwrap();
        assert_eq!(pull(&reference, &options).unwrap(), FILES);
    }
    assert!(failure(&format!("https://{registry}/plain:1"), &options).contains("without HTTPS"));
}

#[test]
fn a_faulty_registry_is_an_error() {
    let mut image = Fixture::new();
    image.tamper();
    let registry = serve(None, move |path, _| match path.split('/').nth(2) {
        Some("loop") => status("302 Found\r\nLocation: again"),
        Some("busy") => ("429 Too Many Requests".to_owned(), b"slow down".into()),
        Some("swapped") => content(&image, "1"),
        _ => content(&image, path),
    });
    let swapped = format!("swapped@{}", sha256(b""));
    for (name, cause) in
        [("a:1", "digest"), (&swapped, "digest"), ("loop", "redirects"), ("busy", "slow down")]
    {
        let error = failure(&format!("{registry}/{name}"), &options());
        assert!(error.contains(cause), "{name}: {error}");
    }
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let impatient = RegistryOptions { timeout: Duration::from_millis(50), ..options() };
    let error = failure(&format!("{}/a", silent.local_addr().unwrap()), &impatient);
    assert!(error.contains("timed out"), "{error}");
}

#[test]
fn the_scopes_of_the_challenge_are_requested() {
    let tokens = serve(None, |path, _| match path {
        "/?scope=a%3Apull&scope=b" => ("200 OK".into(), br#"{"access_token":"t"}"#.into()),
        _ => status("403 Forbidden"),
    });
    let image = Fixture::new();
    let challenge = format!("Bearer realm=\"http://{tokens}/\",scope=\"a:pull b\"");
    let registry = serve(None, move |path, head| match head.contains("bearer t") {
        true => content(&image, path),
        false => status(&format!("401 Unauthorized\r\nWWW-Authenticate: {challenge}")),
    });
    assert_eq!(pull(&format!("{registry}/a:1"), &options()).unwrap(), FILES);
}

#[test]
fn downloads_are_retried_and_resumed_with_or_without_ranges() {
    for has_ranges in [true, false] {
        let (image, requests) = (Fixture::new(), std::cell::Cell::new(0));
        let registry = serve(None, move |path, head| {
            let body = content(&image, path).1;
            let range = head.lines().find_map(|line| line.strip_prefix("range: bytes="));
            match requests.replace(requests.get() + 1) % 3 {
                0 => status("503 Busy\r\nRetry-After: 0"),
                1 => ("200 Cut".to_owned(), body),
                _ if has_ranges => {
                    let start: usize = range.unwrap().trim_end_matches('-').parse().unwrap();
                    ("206 Partial".to_owned(), body[start..].to_vec())
                }
                _ => ("200 OK".to_owned(), body),
            }
        });
        assert_eq!(pull(&format!("{registry}/a:1"), &options()).unwrap(), FILES);
    }
}
