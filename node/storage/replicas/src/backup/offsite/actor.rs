//! The actor that drives the uploader of one shard.

use std::time::Duration;

use rung_backup::{Reporter, Target};
use rung_proto::Failure;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::sync::watch;
use tracing::Instrument;

use super::uploader::{Source, Uploader};

const MIN_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);

pub fn spec(source: Source, target: Target) -> ChildSpec {
    let create = move |cx: &Context<UploadMessage>| {
        let (backups, record) = (&source.storage.backups, &source.record);
        cx.watch(backups.flushes(), || UploadMessage::Flush);
        cx.notify(UploadMessage::Step);
        UploadActor {
            reporter: backups.reporter(&record.database, record.shard, &target),
            source: source.clone(),
            repairs: backups.repairs(&record.database),
            uploader: None,
            next_step: cx.timer(|| UploadMessage::Step),
            retry_delay: MIN_RETRY_DELAY,
        }
    };
    ChildSpec::actor("uploader", create).never_give_up()
}

enum UploadMessage {
    Step,
    Flush,
}

struct UploadActor {
    source: Source,
    reporter: Reporter,
    repairs: watch::Receiver<()>,
    /// `None` until the target has been listed.
    uploader: Option<Box<Uploader>>,
    next_step: Timer,
    retry_delay: Duration,
}

impl Actor for UploadActor {
    type Message = UploadMessage;

    /// An aborted upload leaves no object, and a successor has a spool of its own.
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: UploadMessage, _: &Context<UploadMessage>) -> TaskResult {
        if let (UploadMessage::Flush, Some(uploader)) = (message, &mut self.uploader) {
            uploader.flush();
        }
        let record = &self.source.record;
        let span = tracing::info_span!("backup", store = record.database, shard = record.shard);
        match Box::pin(self.step().instrument(span)).await {
            Ok(delay) => {
                self.next_step.set(delay);
                self.retry_delay = MIN_RETRY_DELAY;
            }
            Err(failure) => {
                self.reporter.failed(&failure);
                self.uploader.take_if(|uploader| !uploader.can_retry());
                self.next_step.set(self.retry_delay);
                self.retry_delay = (self.retry_delay * 2).min(MAX_RETRY_DELAY);
            }
        }
        Ok(())
    }
}

impl UploadActor {
    async fn step(&mut self) -> Result<Duration, Failure> {
        let uploader = match &mut self.uploader {
            Some(uploader) => uploader,
            none => none.insert(Box::new(Uploader::open(self.source.clone()).await?)),
        };
        if self.repairs.borrow_and_update().has_changed() {
            uploader.abandon_chain();
        }
        uploader.step(&mut self.reporter).await
    }
}
