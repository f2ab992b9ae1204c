//! A site whose visitors all have an analytics cookie, and whose API has keys.

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::harness::*;

/// Marks every response `public`, although `/account` needs a key.
async fn respond(request: Head, mut stream: TcpStream) -> Option<TcpStream> {
    let key = request.field("x-api-key");
    let status = if request.word(1) == "/account" && key.is_none() { 401 } else { 200 };
    let body = key.or(request.field("cookie")).unwrap_or("anonymous");
    let response = format!(
        "HTTP/1.1 {status} X\r\ncache-control: public, max-age=600\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes()).await.ok()?;
    Some(stream)
}

#[tokio::test]
async fn only_what_an_anonymous_client_gets_is_shared() {
    let site = Site::start(16 << 20, None, respond).await;
    let hit = within(async {
        loop {
            let mut response = site.get("/news", "cookie: _ga=1\r\n").await;
            if response.is_hit() {
                break response.body().await.unwrap();
            }
        }
    });
    assert_eq!(hit.await, b"anonymous");

    let probes = || {
        let seen = site.seen.lock().unwrap();
        seen.iter().filter(|it| it.word(1) == "/account" && it.field("x-api-key").is_none()).count()
    };
    within(async {
        let mut customer = 0;
        while customer < 20 || probes() == 0 {
            customer += 1;
            let mut response = site.get("/account", &format!("x-api-key: {customer}\r\n")).await;
            assert_eq!(response.body().await.unwrap(), customer.to_string().as_bytes());
        }
    })
    .await;
    assert_eq!(probes(), 1);
    assert_eq!(site.get("/account", "").await.head.word(1), "401");
}
