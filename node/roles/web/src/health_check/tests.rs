use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

const OK: &str = "HTTP/1.1 200 OK\r\n\r\n";
const ERROR: &str = "HTTP/1.1 500 Error\r\n\r\n";
const TO_HTTPS: &str = "HTTP/1.1 301 Moved\r\nLocation: https://a.test/up\r\n\r\n";
const TO_LOGIN: &str = "HTTP/1.1 302 Found\r\nLocation: https://a.test/login\r\n\r\n";
const STREAM: &str = "HTTP/1.1 200 OK\r\n\r\ndata: 1\n";
/// The connection stays open without a response.
const HANG: &str = "HTTP";

/// Runs `client` against a server that derives each response from the request.
async fn with_server<T>(
    keys: &str,
    respond: impl Fn(&str) -> &'static str,
    client: impl AsyncFnOnce(SocketAddr, &Manifest) -> T,
) -> T {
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
            if request.is_empty() {
                continue;
            }
            let response = respond(&String::from_utf8_lossy(&request));
            stream.write_all(response.as_bytes()).await.unwrap();
            if [STREAM, HANG].contains(&response) {
                let _ = stream.read_to_end(&mut request).await;
            }
        }
    };
    tokio::select! {
        result = client(listener.local_addr().unwrap(), &manifest) => result,
        () = serve => panic!("the listener failed"),
    }
}

async fn passes_with(
    check: &mut HealthCheck,
    keys: &str,
    respond: impl Fn(&str) -> &'static str,
) -> bool {
    with_server(keys, respond, async |at, manifest| {
        check.run(at, manifest, None, false).await.is_ok()
    })
    .await
}

/// Runs one check of a server that has these responses for HTTP and for HTTPS.
async fn passes(check: &mut HealthCheck, keys: &str, responses: [&'static str; 2]) -> bool {
    passes_with(check, keys, |it| responses[usize::from(it.contains("X-Forwarded-Proto: https"))])
        .await
}

#[tokio::test]
async fn whatever_the_load_balancer_forwards_is_a_response() {
    let many = format!("HTTP/1.1 200 OK\r\n{}\r\nab", "Set-Cookie: a=b\r\n".repeat(500)).leak();
    for response in [
        many,
        "HTTP/1.0 200 OK\r\n\r\nab",
        "HTTP/1.1 200\nContent-Length: 2\n\nab",
        "HTTP/1.1 200 Très bien\r\nName: é\r\nEmpty:\r\n\r\nab",
        "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n\r\nab",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1;x\r\nb\r\n0\r\nA: b\r\n\r\n",
        "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nab",
    ] {
        let get = async |at, manifest: &Manifest| Client::new(at, manifest).get("/").await;
        let found = with_server("", |_| response, get).await.unwrap();
        assert!(found.status == 200 && found.text.ends_with("\r\n\r\nab"), "{response}");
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
    for rules in [Rules::Strict, Rules::AnyProtocol, Rules::Legacy] {
        let (mut check, is_waived) = (HealthCheck::new(rules), rules != Rules::Strict);
        assert_eq!(passes(&mut check, "", ["SSH-2.0"; 2]).await, is_waived);
        check.silent_since = Instant::now().checked_sub(MAX_SILENCE);
        assert_eq!(passes(&mut check, "", ["SSH-2.0"; 2]).await, is_waived);
    }
}

#[tokio::test]
async fn a_server_that_keeps_dropping_the_request_passes() {
    for rules in [Rules::Strict, Rules::AnyProtocol, Rules::Legacy] {
        let mut check = HealthCheck::new(rules);
        assert!(!passes(&mut check, "", [""; 2]).await);
        check.silent_since = Instant::now().checked_sub(MAX_SILENCE);
        assert!(passes(&mut check, "", [""; 2]).await);
        check.reset();
        assert!(passes(&mut check, "", [""; 2]).await, "a restart does not wait");
    }
}

#[tokio::test]
async fn a_silent_server_passes_before_its_start_timeout_and_may_respond_later() {
    let mut check = HealthCheck::new(Rules::Strict);
    assert!(passes(&mut check, "start_timeout = '1s'", [HANG; 2]).await);
    assert_eq!(check.page().unwrap().result, PageResult::Silent);
    check.rechecks = Instant::now().checked_sub(MAX_SILENCE).zip(Some(0));
    assert!(passes(&mut check, "", [OK; 2]).await);
    assert_eq!(check.page().unwrap().result, PageResult::Status(200));
}

#[tokio::test]
async fn silence_is_not_awaited_if_it_is_expected_or_the_app_is_down() {
    for (keys, stored, is_urgent, expected) in [
        ("", Some(PageResult::Status(200)), false, false),
        ("", Some(PageResult::Silent), false, true),
        ("", None, true, true),
        ("health = 'tcp'", None, false, true),
        ("health = '/up'", Some(PageResult::Silent), true, false),
    ] {
        let mut check = HealthCheck::new(Rules::Strict);
        let result =
            with_server(keys, |_| "", async |at, it| check.run(at, it, stored, is_urgent).await);
        assert_eq!(result.await.is_ok(), expected, "{keys} {stored:?} {is_urgent}");
    }
}

#[tokio::test]
async fn a_health_path_may_require_or_refuse_the_headers_of_a_proxy() {
    let (mut check, keys) = (HealthCheck::new(Rules::Strict), "health = '/up'");
    let names =
        ["X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "Forwarded:", "X-Request-Id"];
    let requires = |it: &str| if names.iter().all(|name| it.contains(name)) { OK } else { ERROR };
    assert!(passes_with(&mut check, keys, requires).await);
    let refuses = |it: &str| if it.contains("Forwarded") { "HTTP/1.1 403 No\r\n\r\n" } else { OK };
    for expected in [false, true, true] {
        assert_eq!(passes_with(&mut check, keys, refuses).await, expected);
    }
}

#[tokio::test]
async fn only_a_new_server_error_rejects_variables() {
    use PageResult::{ErrorMessage, LocalRedirect, Silent, Status};
    for (response, result, old, may_reject, is_rejected) in [
        (ERROR, Status(500), Some(200), true, true),
        (ERROR, Status(500), Some(503), true, true),
        (ERROR, Status(500), Some(200), false, false),
        (ERROR, Status(500), Some(502), true, false),
        (ERROR, Status(500), None, true, false),
        ("HTTP/1.1 503 Soon\r\n\r\n", Status(503), Some(200), true, false),
        ("HTTP/1.1 400 Host\r\n\r\n", Status(400), Some(200), true, false),
        ("HTTP/1.1 200 OK\r\n\r\nSQLSTATE[08006]", ErrorMessage, Some(200), true, false),
        (
            "HTTP/1.1 302 Go\r\nLocation: http://localhost/\r\n\r\n",
            LocalRedirect,
            Some(200),
            true,
            false,
        ),
        (TO_LOGIN, Status(302), Some(200), true, false),
        ("", Silent, Some(200), true, false),
    ] {
        let (mut check, old, stored) =
            (HealthCheck::new(Rules::Strict), old.map(Status), Some(Status(204)));
        check.comparison =
            Comparison::WarmingUp { since: Instant::now().checked_sub(WARM_UP).unwrap() };
        let predecessors = Predecessors { page: Box::pin(async move { old }), may_reject };
        let compare = async |at, it: &Manifest| check.compare(at, it, stored, predecessors).await;
        let verdict = with_server("health = '/up'", |_| response, compare).await;
        assert_eq!(verdict.is_err(), is_rejected, "{result} after {old:?}");
        assert_eq!(check.page(), Some(PageReport { result, before: old.or(stored) }));
    }
}
