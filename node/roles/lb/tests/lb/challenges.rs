//! Responses to ACME challenges.

use rung_lb::{AppRoute, Balancer, RoutingTable};

use crate::harness::*;

#[tokio::test]
async fn a_challenge_is_served_even_if_no_app_has_its_path() {
    let app = |name: &str| AppRoute {
        paths: vec!["/api".into()],
        ..AppRoute::new(name, vec![format!("{name}.test")], Vec::new())
    };
    let balancer = Balancer::start(config(), None).unwrap();
    balancer.update(RoutingTable::new(1, vec![app("shop"), app("blog")])).await;
    balancer.set_proofs([("token".to_owned(), "proof".to_owned())].into());
    for (host, token, status) in
        [("blog.test", "token", 200), ("cdn.blog.test", "token", 200), ("blog.test", "other", 404)]
    {
        let mut client = Client::connect(&balancer).await;
        let path = format!("/.well-known/acme-challenge/{token}");
        client.send(format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n")).await;
        let response = client.response().await.unwrap();
        assert_eq!((response.status, response.text() == "proof"), (status, status == 200));
    }
}
