//! The actor that opens the backup target on this node, and runs the leader's part of backups.

use std::time::Duration;

use rung_api::BackupTarget;
use rung_control_plane::state::BackupRecord;
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_proto::{Code, Failure};
use rung_repository::Repository;
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult, Timer};
use tokio::sync::watch;

use crate::backlog::{self, Backlog};
use crate::{Backups, Target, trial, uploader};

const RETRY_DELAY: Duration = Duration::from_secs(2);

pub(crate) fn spec(backups: &Backups) -> ChildSpec {
    let backups = backups.clone();
    let create = move |cx: &Context<Reconcile>| {
        cx.watch(backups.host.control.watch_state(), || Reconcile);
        cx.watch(backups.host.control.watch_leadership(), || Reconcile);
        cx.notify(Reconcile);
        Connection {
            backups: backups.clone(),
            retry: cx.timer(|| Reconcile),
            leading: None,
            backlog: watch::Sender::default(),
            backlog_target: None,
        }
    };
    ChildSpec::actor("backups", create).never_give_up()
}

struct Reconcile;

struct Connection {
    backups: Backups,
    retry: Timer,
    /// The children that run on the leader of the control group, and their target.
    leading: Option<(Target, [Child; 3])>,
    /// It outlives the children, since new credentials may be what ends an outage.
    backlog: watch::Sender<Backlog>,
    backlog_target: Option<BackupTarget>,
}

impl Actor for Connection {
    type Message = Reconcile;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, _: Reconcile, cx: &Context<Reconcile>) -> TaskResult {
        let host = &self.backups.host;
        let state = host.control.state();
        let target = match &state.backup {
            Some(record) => self.target(record).await,
            None => None,
        };
        self.backups.target.send_if_modified(|known| {
            let differs = *known != target;
            known.clone_from(&target);
            differs
        });
        let leads = host.control.leadership().leader == Some(host.id);
        let wanted = state.backup.as_ref().filter(|_| leads).map(|record| &record.target);
        if self.backlog_target.as_ref() != wanted {
            (self.backlog, self.backlog_target) = (watch::Sender::default(), wanted.cloned());
        }
        let target = target.filter(|_| leads);
        if self.leading.as_ref().map(|(running, _)| running) != target.as_ref() {
            self.leading = None;
            self.leading = target.map(|target| {
                let specs = [
                    backlog::spec(&self.backups, &self.backlog),
                    uploader::spec(&self.backups, &target, &self.backlog),
                    trial::spec(&self.backups, &target, &self.backlog),
                ];
                (target, specs.map(|spec| cx.child(spec.never_give_up())))
            });
        }
        Ok(())
    }
}

impl Connection {
    async fn target(&self, record: &BackupRecord) -> Option<Target> {
        let known = self.backups.target.borrow().clone();
        let repository = match known.filter(|known| known.revision == record.revision) {
            Some(known) => known.repository,
            None if self.retry.is_set() => return None,
            None => {
                let opened = self.open(record).await.inspect_err(|failure| {
                    tracing::debug!(%failure, "the backup target is not open yet");
                    self.retry.set(RETRY_DELAY);
                });
                opened.ok()?
            }
        };
        Some(Target { repository, revision: record.revision, keep_ms: record.keep_ms })
    }

    async fn open(&self, record: &BackupRecord) -> Result<Repository, Failure> {
        let host = &self.backups.host;
        let secrets = match host.leader_requests.backup_secrets() {
            Ok((secrets, revision)) if revision == record.revision => secrets,
            _ => match host.ask_leader(&LeaderRequest::BackupSecrets).await? {
                LeaderAnswer::BackupSecrets { secrets, revision }
                    if revision == record.revision =>
                {
                    secrets
                }
                _ => return Err(Failure::new(Code::IndexChanged, "the setup has changed")),
            },
        };
        Ok(Repository::writer(&record.target, &secrets, host.control.state().cluster.id)?)
    }
}
