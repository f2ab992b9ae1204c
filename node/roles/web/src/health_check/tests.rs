use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

const OK: &str = "HTTP/1.1 200 OK\r\n\r\n";
const ERROR: &str = "HTTP/1.1 500 Error\r\n\r\n";
const TO_HTTPS: &str = "HTTP/1.1 301 Moved\r\nLocation: https://a.test/up\r\n\r\n";
const TO_LOGIN: &str = "HTTP/1.1 302 Found\r\nLocation: https://a.test/login\r\n\r\n";
const STREAM: &str = "HTTP/1.1 200 OK\r\n\r\ndata: 1\n";

/// Runs one check of a server that has these responses for HTTP and for HTTPS.
async fn passes(check: &mut HealthCheck, keys: &str, responses: [&str; 2]) -> bool {
    let domain = if keys.contains("private") { "" } else { "domain = 'a.test'" };
    let text = format!("name = 'a'\n{domain}\n[web]\ncommand = 'a'\n{keys}");
    let manifest = rung_bundle::parse_manifest(&text).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let serve = async {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n")
                && stream.read_buf(&mut request).await.unwrap() > 0
            {}
            let is_https = String::from_utf8_lossy(&request).contains("X-Forwarded-Proto: https");
            let response = responses[usize::from(is_https)];
            stream.write_all(response.as_bytes()).await.unwrap();
            if response == STREAM {
                stream.read_to_end(&mut request).await.unwrap();
            }
        }
    };
    tokio::select! {
        result = check.run(listener.local_addr().unwrap(), &manifest) => result.is_ok(),
        () = serve => panic!("the listener failed"),
    }
}

#[tokio::test]
async fn a_health_path_is_requested_with_the_scheme_of_visitors() {
    let (plain, redirect) = ("health = '/up'", "health = '/up'\nhttps = 'redirect'");
    for (rules, keys, responses, expected) in [
        (Rules::Strict, plain, [OK, ERROR], true),
        (Rules::Strict, plain, [TO_HTTPS, ERROR], false),
        (Rules::Strict, plain, [TO_HTTPS, OK], true),
        (Rules::Strict, plain, [TO_HTTPS, TO_HTTPS], true),
        (Rules::Strict, plain, [TO_LOGIN, ERROR], true),
        (Rules::Strict, redirect, [OK, ERROR], false),
        (Rules::Strict, redirect, [ERROR, OK], true),
        (Rules::Legacy, redirect, [TO_HTTPS, ERROR], true),
    ] {
        let passed = passes(&mut HealthCheck::new(rules), keys, responses).await;
        assert_eq!(passed, expected, "{rules:?} {keys} {responses:?}");
    }
}

#[tokio::test]
async fn without_a_path_each_process_must_respond_once() {
    let mut check = HealthCheck::new(Rules::Strict);
    for response in [OK, ERROR, STREAM] {
        assert!(!passes(&mut check, "", [""; 2]).await);
        assert!(passes(&mut check, "", [response; 2]).await);
        assert!(passes(&mut check, "", [""; 2]).await, "then the port is enough");
        check.reset();
    }
    assert!(passes(&mut check, "private = true\nprotocol = 'tcp'", [""; 2]).await);
}

#[tokio::test]
async fn old_releases_and_compose_services_need_not_speak_http() {
    for rules in [Rules::Strict, Rules::MayBeSilent, Rules::Legacy] {
        let (mut check, is_waived) = (HealthCheck::new(rules), rules != Rules::Strict);
        assert_eq!(passes(&mut check, "", ["SSH-2.0"; 2]).await, is_waived);
        check.silent_since = Instant::now().checked_sub(MAX_SILENCE);
        assert_eq!(passes(&mut check, "", ["SSH-2.0"; 2]).await, is_waived);
    }
}

#[tokio::test]
async fn a_server_that_keeps_dropping_the_request_passes() {
    for rules in [Rules::Strict, Rules::MayBeSilent, Rules::Legacy] {
        let mut check = HealthCheck::new(rules);
        assert!(!passes(&mut check, "", [""; 2]).await);
        check.silent_since = Instant::now().checked_sub(MAX_SILENCE);
        assert!(passes(&mut check, "", [""; 2]).await);
        check.reset();
        assert!(passes(&mut check, "", [""; 2]).await, "a restart does not wait");
    }
}
