//! The actor that archives a primary's WAL, for point-in-time recovery.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rung_api::ArchiveSetting;
use rung_api::soft::ArchiveStatus;
use rung_postgres::{ArchiveOptions, Archived, Home, Problem, archive};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::sync::watch;

use crate::member::Member;

const RETRY_DELAY: Duration = Duration::from_secs(10);

type Status = watch::Sender<Option<ArchiveStatus>>;

pub fn spec(
    database: &str,
    member: &Member,
    setting: &ArchiveSetting,
    status: &Status,
) -> ChildSpec {
    let (database, home, status) = (database.to_owned(), member.home.clone(), status.clone());
    let options = ArchiveOptions {
        dir: PathBuf::from(&setting.dir),
        keep_ms: setting.keep_ms,
        base_ms: setting.base_ms,
        lease: Arc::clone(&member.lease),
    };
    let create = move |cx: &Context<ArchiverMessage>| {
        let progress = watch::Sender::new(Archived::default());
        cx.watch(progress.subscribe(), || ArchiverMessage::Progress);
        cx.notify(ArchiverMessage::Start);
        Archiver {
            database: database.clone(),
            home: home.clone(),
            options: options.clone(),
            progress,
            problem: None,
            status: status.clone(),
            retry: cx.timer(|| ArchiverMessage::Start),
        }
    };
    ChildSpec::actor("archiver", create).never_give_up()
}

enum ArchiverMessage {
    Start,
    Progress,
    Ended(Result<(), Problem>),
}

struct Archiver {
    database: String,
    home: Home,
    options: ArchiveOptions,
    progress: watch::Sender<Archived>,
    /// The last error, until archiving makes progress again.
    problem: Option<Problem>,
    status: Status,
    retry: Timer,
}

impl Actor for Archiver {
    type Message = ArchiverMessage;

    async fn handle(
        &mut self,
        message: ArchiverMessage,
        cx: &Context<ArchiverMessage>,
    ) -> TaskResult {
        match message {
            ArchiverMessage::Start => {
                let (home, options) = (self.home.clone(), self.options.clone());
                let progress = self.progress.clone();
                cx.pipe(async move {
                    ArchiverMessage::Ended(archive(&home, &options, &progress).await)
                });
            }
            // A notification may arrive after the error that followed it.
            ArchiverMessage::Progress if self.retry.is_set() => {}
            ArchiverMessage::Progress => self.problem = None,
            ArchiverMessage::Ended(result) => {
                self.problem = result.err();
                let (database, problem) =
                    (&self.database, self.problem.as_ref().map(Problem::to_string));
                tracing::error!(role = "db", database, problem, "an archive cannot be written");
                self.retry.set(RETRY_DELAY);
            }
        }
        let archived = *self.progress.borrow();
        self.status.send_replace(Some(ArchiveStatus {
            dir: self.options.dir.to_string_lossy().into_owned(),
            log_index: 0,
            sequence: archived.position,
            at_ms: archived.complete_ms,
            complete_ms: archived.complete_ms,
            base_ms: archived.base_ms,
            gaps: archived.gaps,
            problem: self.problem.as_ref().map(Problem::to_string),
        }));
        Ok(())
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        self.status.send_replace(None);
    }
}
