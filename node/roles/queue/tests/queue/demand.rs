//! What the broker reports for autoscaling.

use amq_protocol::protocol::basic::AMQPProperties;
use rung_proto::InstanceId;
use rung_queue::link::{Hello, Settlement};

use crate::client::{Client, declaration, table, text};
use crate::node::Node;

async fn instance(node: &Node, id: u8) -> Client {
    let instance = Some(InstanceId(id.into()));
    Client::connect_as(node.broker(), Hello { session: [id; 16], instance, ..Hello::default() })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_that_are_due_later_and_the_instances_that_consume_are_reported() {
    let node = Node::start().await;
    let (mut consumer, mut poller) = (instance(&node, 1).await, instance(&node, 2).await);
    consumer.queue("jobs", &[]).await;
    consumer.ask(declaration("private", (false, true, false), &[])).await.unwrap();
    assert!(poller.get("jobs").await.is_none());
    for eta in ["2999-01-01T00:00:00+00:00", "2001-01-01T00:00:00+00:00"] {
        let properties = AMQPProperties::default().with_headers(table(&[("eta", text(eta))]));
        let number = consumer.send("jobs", properties, "").await;
        assert!(consumer.confirmed(number).await);
    }
    let status =
        node.shows("two waiting jobs", |it| it.queues.iter().any(|it| it.ready == 2)).await;
    let [jobs, private] = &status.queues[..] else { panic!("{status:?}") };
    assert!(jobs.next_is_scheduled && !jobs.temporary && private.temporary, "{status:?}");

    consumer.consume("jobs", 1, 0).await;
    let later = consumer.delivery().await;
    let status = node.shows("two held jobs", |it| it.queues[0].unacked == 2).await;
    assert_eq!(status.queues[0].scheduled, 1);
    assert_eq!(status.queues[0].consumed_by, [InstanceId(1), InstanceId(2)].into());
    consumer.settle(&[later.job], Settlement::Done).await;
    node.shows("one due job", |it| (it.queues[0].unacked, it.queues[0].scheduled) == (1, 0)).await;
}
