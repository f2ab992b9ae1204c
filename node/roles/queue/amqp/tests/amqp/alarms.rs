//! Publishers and workers while the broker is short of space.

use std::time::Duration;

use lapin::options::{QueueDeclareOptions, QueuePurgeOptions};
use lapin::types::FieldTable;
use lapin::{Channel, Connection};

use crate::client::{channel, connect, publish, send};
use crate::cluster::Cluster;

async fn until_blocked(connection: &Connection) {
    while !connection.status().blocked() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Declares a queue that is not durable, and returns its length.
async fn events(channel: &Channel) -> u32 {
    let declared = channel.queue_declare(
        "events".into(),
        QueueDeclareOptions::default(),
        FieldTable::default(),
    );
    declared.await.unwrap().message_count()
}

#[test]
fn a_message_waits_for_space_while_other_requests_continue() {
    let cluster = Cluster::start_with(1, 1, |_| {}, |config| config.memory = 100_000);
    cluster.run(async {
        let url = cluster.nodes[0].url();
        let first = connect(&url).await;
        let filler = channel(&first, "jobs").await;
        events(&filler).await;
        publish(&filler, "events", &vec![0; 110_000]).await;
        until_blocked(&first).await;

        let (second, operator) = (connect(&url).await, connect(&url).await);
        let (late, admin) = (channel(&second, "jobs").await, channel(&operator, "jobs").await);
        let confirm = send(&late, "", "events", b"late").await;
        until_blocked(&second).await;
        assert_eq!(
            admin.queue_purge("events".into(), QueuePurgeOptions::default()).await.unwrap(),
            1
        );
        assert!(confirm.await.unwrap().is_ack());
        assert_eq!(events(&admin).await, 1);
    });
}
