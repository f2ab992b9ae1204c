//! Requests while a new release is watched and the old one is on standby.

use rung_lb::{Balancer, TargetState};
use rung_proto::InstanceId;

use crate::harness::*;

#[tokio::test]
async fn the_old_release_gets_requests_only_of_a_route_that_newly_fails() {
    let old = Instance::answering("old").await;
    let new = || {
        Instance::start(|mut upstream| async move {
            while let Some(head) = upstream.read_head().await {
                let status = if head.starts_with("GET /broken") { 500 } else { 200 };
                let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 3\r\n\r\nnew");
                upstream.send(response.as_bytes()).await;
            }
        })
    };
    let new = [new().await, new().await];
    let mut table = one_app(&[old.address, new[0].address, new[1].address]);
    let app = &mut table.apps[0];
    (app.instances[0].state, app.has_queue) = (TargetState::Standby, true);
    app.rollout.incoming = [InstanceId(2), InstanceId(3)].into();
    let balancer = Balancer::start(config(), None).unwrap();
    balancer.update(table).await;
    let mut client = Client::connect(&balancer).await;
    let mut to_old = async |path: &str, count: u32| {
        let mut old = 0;
        for _ in 0..count {
            old += u32::from(client.get(path).await.text() == "old");
        }
        old
    };
    assert_eq!(to_old("/", 50).await, 0);
    to_old("/broken", 1).await;
    assert_eq!(to_old("/", 50).await, 0);
    let compared = to_old("/broken", 200).await;
    assert!((60..140).contains(&compared), "{compared}");
    assert!(balancer.metrics().instances.iter().all(|instance| instance.ejections == 0));
    assert!(to_old("/", 200).await > 0, "the old release is tried everywhere before a rollback");
    assert_eq!(to_old("/", 50).await, 0);
}
