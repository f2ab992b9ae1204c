//! Webhooks and mail, against the servers in [`super::servers`].

use rung_api::{Delivered, MailEndpoint, MailLogin, MailTls};

use super::servers::Server;
use super::*;
use crate::{SendError, send};

const HOST: &str = "127.0.0.1";

/// The notification of a resolved alert whose subject tries to be more than text.
fn notification(stage: Delivered) -> Notification {
    let mut world = World::new();
    world.set(3, NodeState::Down);
    world.run(30);
    world.set(3, NodeState::Alive);
    world.run(15);
    let mut alerts = world.state().alerts.values();
    let mut alert = alerts.find(|it| it.rule == rung_api::AlertRule::NodeDown).unwrap().clone();
    alert.id = "1f".to_owned();
    alert.subject = "<!here>\r\nBcc: x@y.test".to_owned();
    alert.summary = ".\r\n.\r\nQUIT".to_owned();
    Notification::new(&world.state().cluster, &alert, stage)
}

async fn attempt(endpoint: &AlertEndpoint, stage: Delivered, server: &Server) -> String {
    let outcome = send(endpoint, &notification(stage), &server.environment()).await;
    outcome.map_or_else(|error| error.to_string(), |()| "ok".to_owned())
}

fn webhook(scheme: &str, server: &Server) -> AlertEndpoint {
    let url = format!("{scheme}://ops:s3cret%21@{HOST}:{}/hook?key=s3cret", server.port());
    AlertEndpoint::Webhook { url }
}

fn mail_endpoint(tls: MailTls, server: &Server) -> AlertEndpoint {
    let login = MailLogin { user: "ops".to_owned(), password: "s3cret".to_owned() };
    AlertEndpoint::Mail(Box::new(MailEndpoint {
        host: HOST.to_owned(),
        port: server.port(),
        tls,
        from: "rung@shop.test".to_owned(),
        to: vec!["a@shop.test".to_owned(), "b@shop.test".to_owned()],
        login: (tls != MailTls::None).then_some(login),
    }))
}

/// Returns the outcome, and what the server has received.
async fn mail(tls: MailTls, stage: Delivered, replies: &[(&str, &str)]) -> (String, String) {
    let server = Server::new(HOST).await;
    let endpoint = mail_endpoint(tls, &server);
    tokio::join!(attempt(&endpoint, stage, &server), server.smtp(tls == MailTls::Implicit, replies))
}

#[tokio::test]
async fn a_webhook_receives_json_with_a_text_for_chats() {
    for scheme in ["http", "https"] {
        let server = Server::new(HOST).await;
        let endpoint = webhook(scheme, &server);
        let (outcome, request) = tokio::join!(
            attempt(&endpoint, Delivered::Resolved, &server),
            server.http(scheme == "https", 200)
        );
        assert_eq!(outcome, "ok");
        let (head, body) = request.unwrap();
        assert!(head.starts_with("POST /hook?key=s3cret HTTP/1.1\r\nhost: 127.0.0.1:"), "{head}");
        assert!(head.contains("authorization: Basic b3BzOnMzY3JldCE=\r\n"), "{head}");
        assert!(head.contains("idempotency-key: 1f-resolved\r\n"), "{head}");
        assert_eq!(
            body["text"],
            "[RESOLVED] prod: node-down &lt;!here&gt;  Bcc: x@y.test\nn3 is up\nWas: .  .  QUIT\n\
             Began at 2027-01-15T08:00:00Z, resolved after 45 s"
        );
        assert_eq!(
            [&body["id"], &body["status"], &body["node"]],
            ["1f-resolved", "resolved", "n3"]
        );
        assert_eq!(body["resolved_at"], "2027-01-15T08:00:45Z");
    }
}

async fn posted(endpoint: fn(String) -> AlertEndpoint, stage: Delivered) -> serde_json::Value {
    let server = Server::new(HOST).await;
    let endpoint = endpoint(format!("http://{HOST}:{}/", server.port()));
    let (outcome, request) =
        tokio::join!(attempt(&endpoint, stage, &server), server.http(false, 202));
    assert_eq!(outcome, "ok");
    request.unwrap().1
}

#[tokio::test]
async fn each_service_gets_the_fields_that_it_requires() {
    let discord = posted(|url| AlertEndpoint::Discord { url }, Delivered::Firing).await;
    assert!(discord["content"].as_str().unwrap().starts_with("```\n[FIRING] prod"), "{discord}");
    assert_eq!(discord["allowed_mentions"]["parse"], serde_json::json!([]));

    let teams = posted(|url| AlertEndpoint::Teams { url }, Delivered::Resolved).await;
    let card = &teams["attachments"][0]["content"];
    assert_eq!([&teams["type"], &card["type"]], ["message", "AdaptiveCard"]);
    assert_eq!(card["body"][1]["inlines"][0]["text"], "n3 is up");

    for (stage, action) in [(Delivered::Firing, "trigger"), (Delivered::Resolved, "resolve")] {
        let event =
            posted(|url| AlertEndpoint::PagerDuty { url, routing_key: "key".into() }, stage).await;
        assert_eq!(
            ["routing_key", "event_action", "dedup_key"].map(|it| &event[it]),
            ["key", action, "1f"]
        );
        assert_eq!(["source", "severity"].map(|it| &event["payload"][it]), ["prod", "critical"]);
    }
}

#[test]
fn a_heartbeat_monitor_gets_no_alerts() {
    let mut world = World::new();
    let endpoint = AlertEndpoint::Heartbeat { url: "https://monitor.test/".into() };
    let change = AlertChange::AddReceiver { name: "chat".into(), endpoint, replace: true };
    world.set(3, NodeState::Down);
    world.run(30);
    world.change(change).unwrap();
    world.set(2, NodeState::Down);
    world.run(60);
    assert_eq!(world.deliver("chat"), [""; 0]);
    assert!(world.evaluate().is_empty());
}

#[tokio::test]
async fn the_errors_of_a_webhook_do_not_reveal_its_url() {
    for (name, status, expected) in [
        (HOST, 404, "the webhook responded with 404 Not Found"),
        (HOST, 302, "the webhook responded with 302 Found"),
        ("other.test", 200, "the TLS handshake failed: the certificate is for another host name"),
    ] {
        let server = Server::new(name).await;
        let endpoint = webhook("https", &server);
        let sent = attempt(&endpoint, Delivered::Firing, &server);
        assert_eq!(tokio::join!(sent, server.http(true, status)).0, expected);
    }
}

#[tokio::test]
async fn mail_is_submitted_with_each_kind_of_tls_and_text_stays_text() {
    let (hello, login) = ("EHLO [127.0.0.1]\r\n", "AUTH PLAIN AG9wcwBzM2NyZXQ=\r\n");
    for (tls, opening) in [
        (MailTls::None, hello.to_owned()),
        (MailTls::Implicit, format!("{hello}{login}")),
        (MailTls::Starttls, format!("{hello}STARTTLS\r\n{hello}{login}")),
    ] {
        let (outcome, transcript) = mail(tls, Delivered::Firing, &[]).await;
        assert_eq!(outcome, "ok");
        let envelope = "MAIL FROM:<rung@shop.test>\r\nRCPT TO:<a@shop.test>\r\n\
                        RCPT TO:<b@shop.test>\r\nDATA\r\n";
        assert!(transcript.starts_with(&format!("{opening}{envelope}")), "{transcript}");
        for part in [
            "\r\nSubject: [FIRING] prod: node-down <!here>  Bcc: x@y.test\r\n",
            "\r\nMessage-ID: <1f-firing@shop.test>\r\n",
            "\r\n\r\n..  .  QUIT\r\nBegan at 2027-01-15T08:00:00Z\r\nNext: ctl status\r\n.\r\n",
        ] {
            assert!(transcript.contains(part), "{part:?} in {transcript}");
        }
    }
}

#[tokio::test]
async fn mail_works_with_auth_login_and_one_unknown_recipient() {
    let replies = [
        ("EHLO", "250-mail.test\r\n250 auth=LOGIN"),
        ("AUTH LOGIN", "334 VXNlcm5hbWU6"),
        ("b3Bz", "334 UGFzc3dvcmQ6"),
        ("czNjcmV0", "235 ok"),
        ("RCPT TO:<a@", "550 unknown"),
    ];
    let (outcome, transcript) = mail(MailTls::Implicit, Delivered::Resolved, &replies).await;
    assert!(outcome.contains("refused a@shop.test (550 unknown); 1 of the"), "{outcome}");
    assert!(transcript.contains("AUTH LOGIN\r\nb3Bz\r\nczNjcmV0\r\nMAIL FROM"), "{transcript}");
    assert!(transcript.contains("In-Reply-To: <1f-firing@shop.test>\r\n"), "{transcript}");
}

#[tokio::test]
async fn refusals_are_errors_and_the_password_never_travels_without_tls() {
    for (reply, expected, logs_in) in [
        (("EHLO", "250-mail.test\r\n250 AUTH PLAIN"), "does not offer STARTTLS", false),
        (("STARTTLS", "220 ok\r\n250 injected"), "unexpected data after the STARTTLS", false),
        (("AUTH", "no SMTP: s3cret"), "reply is invalid", true),
        (("DATA", "250 ok"), "refused DATA: 250", true),
        (("AUTH", "535 bad: AG9wcwBzM2NyZXQ="), "refused the login with code 535: bad: ***", true),
        (("MAIL", "553 ops may not send"), "refused the sender: 553 *** may not send", true),
        (("RCPT", "550 unknown"), "b@shop.test (550 unknown); 0 of the", true),
        (("RCPT TO:<b@", "451 later"), "refused a recipient: 451 later", true),
        (("From:", "552 full"), "refused the message: 552 full", true),
    ] {
        let (outcome, transcript) = mail(MailTls::Starttls, Delivered::Firing, &[reply]).await;
        assert!(outcome.contains(expected) && !outcome.contains("s3cret"), "{outcome}");
        assert_eq!(transcript.contains("AUTH"), logs_in, "{transcript}");
    }
}

#[tokio::test]
async fn mail_needs_a_trusted_certificate_for_its_host() {
    for tls in [MailTls::Implicit, MailTls::Starttls] {
        let (named, unknown) = (Server::new("other.test").await, Server::new(HOST).await);
        for (server, cause) in
            [(&named, "the certificate is for another host"), (&unknown, "invalid peer")]
        {
            let endpoint = mail_endpoint(tls, server);
            let sent = attempt(&endpoint, Delivered::Firing, &named);
            let (outcome, transcript) =
                tokio::join!(sent, server.smtp(tls == MailTls::Implicit, &[]));
            assert!(
                outcome.starts_with(&format!("the TLS handshake failed: {cause}")),
                "{outcome}"
            );
            assert!(!transcript.contains("AUTH"), "{transcript}");
        }
    }
}

#[tokio::test]
async fn rate_limits_and_unknown_checks_are_recognized() {
    let server = Server::new(HOST).await;
    let url = format!("http://{HOST}:{}/hook?thread_id=1&wait=false", server.port());
    let (message, environment) = (notification(Delivered::Firing), server.environment());
    let discord = AlertEndpoint::Discord { url: url.clone() };
    let limited = server.respond("429 No\r\nRetry-After: 7.5\r\nContent-Length: 0\r\n\r\n");
    let (outcome, head) = tokio::join!(send(&discord, &message, &environment), limited);
    assert!(head.unwrap().starts_with("POST /hook?wait=true&thread_id=1 "));
    let Err(SendError::Status { retry_after, .. }) = outcome else { panic!("{outcome:?}") };
    assert_eq!(retry_after.as_millis(), 7500);

    let monitor = AlertEndpoint::Heartbeat { url };
    for (body, is_ok) in [("OK", true), ("OK (not found)", false), (&"x".repeat(100), true)] {
        let response = format!("200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let (outcome, _) =
            tokio::join!(send(&monitor, &message, &environment), server.respond(&response));
        assert_eq!(outcome.is_ok(), is_ok, "{body}");
    }
}
