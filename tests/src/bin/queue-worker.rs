//! A worker for the tests: it does one job at a time, and reports in other queues when it has
//! begun one and when it has finished it. After SIGTERM it finishes its job and exits.

use std::time::Duration;

use futures_util::StreamExt;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions,
    ConfirmSelectOptions, QueueDeclareOptions,
};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Connection, ConnectionProperties};
use tokio::signal::unix::{SignalKind, signal};

const TAKES: Duration = Duration::from_millis(300);
/// The body of a job that is acknowledged before it runs, as Celery does, and outlasts SIGTERM by
/// more than the shortest drain.
const LONG_JOB: &[u8] = b"long";
const LONG_JOB_AFTER_SIGTERM: Duration = Duration::from_secs(11);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::var("QUEUE_URL")?;
    let channel =
        Connection::connect(&url, ConnectionProperties::default()).await?.create_channel().await?;
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    for queue in ["chores", "begun", "signalled", "done"] {
        let options = QueueDeclareOptions::durable();
        channel.queue_declare(queue.into(), options, FieldTable::default()).await?;
    }
    channel.basic_qos(1, BasicQosOptions::default()).await?;
    let options = BasicConsumeOptions::default();
    let mut jobs =
        channel.basic_consume("chores".into(), "".into(), options, FieldTable::default()).await?;
    let mut asked_to_end = signal(SignalKind::terminate())?;
    let report = async |queue: &str| {
        let options = BasicPublishOptions::default();
        let properties = BasicProperties::default().with_delivery_mode(2);
        channel.basic_publish("".into(), queue.into(), options, b"", properties).await?.await
    };
    loop {
        let job = tokio::select! {
            biased;
            _ = asked_to_end.recv() => None,
            job = jobs.next() => job,
        };
        let Some(job) = job.transpose()? else { break };
        report("begun").await?;
        if job.data == LONG_JOB {
            job.ack(BasicAckOptions::default()).await?;
            asked_to_end.recv().await;
            report("signalled").await?;
            tokio::time::sleep(LONG_JOB_AFTER_SIGTERM).await;
            report("done").await?;
            break;
        }
        tokio::time::sleep(TAKES).await;
        report("done").await?;
        job.ack(BasicAckOptions::default()).await?;
    }
    // Sends the last acknowledgement.
    Ok(channel.close(200, "".into()).await?)
}
