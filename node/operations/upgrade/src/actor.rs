//! The actor that follows the most recent upgrade. Its phase is the node's soft state, so it
//! continues after a crash of the actor.

use std::sync::Arc;
use std::time::Duration;

use rung_api::{Binary, UpgradePhase};
use rung_control_plane::queries::upgrade::{self, Instruction};
use rung_launcher::{Fingerprint, Record, Trial};
use rung_proto::OperationId;
use rung_proto::format::FORMAT;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};

use crate::Upgrades;
use crate::staging::{UpgradeError, stage};

/// How long a new binary must run before its health counts.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The launcher's deadline is a backstop, so it expires after the leader's.
const LAUNCHER_MARGIN_MS: u64 = 5_000;
const HOLD_POLL_INTERVAL: Duration = Duration::from_secs(1);

enum Message {
    StateChanged,
    Settled,
}

struct Upgrader {
    upgrades: Arc<Upgrades>,
    poll: Timer,
}

pub(crate) fn spec(upgrades: Arc<Upgrades>) -> ChildSpec {
    ChildSpec::actor("upgrade", move |cx| {
        cx.watch(upgrades.host.control.watch_state(), || Message::StateChanged);
        cx.notify(Message::StateChanged);
        cx.pipe(async {
            tokio::time::sleep(SETTLE_TIME).await;
            Message::Settled
        });
        Upgrader { upgrades: Arc::clone(&upgrades), poll: cx.timer(|| Message::StateChanged) }
    })
}

impl Actor for Upgrader {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        let status = self.upgrades.host.soft.mine().upgrade.clone();
        if let (Message::Settled, Some((id, UpgradePhase::Started))) = (message, &status.attempt) {
            self.report(*id, UpgradePhase::Settled);
            return Ok(());
        }
        let state = self.upgrades.host.control.state();
        if state.format < FORMAT || status.holds_format {
            self.upgrades.report_format().await;
            self.poll.set_at_most(HOLD_POLL_INTERVAL);
        }
        let operation = match &status.attempt {
            Some((id, _)) if status.is_on_trial() => state.operations.get(id),
            _ => state
                .operations
                .values()
                .rev()
                .find(|it| it.kind == rung_control_plane::state::upgrade::KIND),
        };
        let Some(operation) = operation else { return Ok(()) };
        let Some(instruction) = upgrade::instruction(operation, self.upgrades.host.id) else {
            return Ok(());
        };
        if let Some(phase) =
            self.follow(operation.id, instruction, status.phase(operation.id)).await
        {
            self.report(operation.id, phase);
            cx.notify(Message::StateChanged);
        }
        Ok(())
    }
}

impl Upgrader {
    /// Carries out an instruction, and returns the next phase if there is one.
    async fn follow(
        &self,
        id: OperationId,
        instruction: Instruction<'_>,
        phase: Option<&UpgradePhase>,
    ) -> Option<UpgradePhase> {
        use UpgradePhase::{Rejected, Settled, Staged, Started};
        let result = match (instruction, phase) {
            (Instruction::Stage(binary) | Instruction::Restart { binary, .. }, None) => {
                self.stage(binary).await
            }
            (Instruction::Restart { binary, timeout_ms }, Some(Staged)) => {
                self.begin_trial(id, binary, timeout_ms).await
            }
            (Instruction::Keep, Some(Started | Settled)) => return Some(self.confirm().await),
            (Instruction::Abort, Some(Started | Settled)) => {
                return Some(self.end_trial("the upgrade failed or was canceled".to_owned()).await);
            }
            (Instruction::Abort, Some(Staged)) => Ok(Rejected("the upgrade has ended".to_owned())),
            _ => return None,
        };
        let phase = result.unwrap_or_else(|error| Rejected(error.to_string()));
        if matches!(phase, Rejected(_))
            && let Err(error) = self.update_record(|_| {}).await
        {
            tracing::warn!(%error, "cannot remove the staged binary");
        }
        Some(phase)
    }

    fn report(&self, id: OperationId, phase: UpgradePhase) {
        tracing::info!(operation = %id, ?phase, "upgrade");
        let is_stopping = phase == UpgradePhase::Stopping;
        self.upgrades.host.soft.update(|mine| mine.upgrade.attempt = Some((id, phase)));
        if is_stopping {
            self.upgrades.restart.notify_one();
        }
    }

    fn report_running(&self, sha256: Option<String>) {
        self.upgrades.host.soft.update(|mine| mine.upgrade.running = sha256);
    }

    async fn stage(&self, binary: &Binary) -> Result<UpgradePhase, UpgradeError> {
        let phase = stage(&self.upgrades, binary).await?;
        if phase == UpgradePhase::Installed {
            self.report_running(Some(binary.sha256.clone()));
        }
        Ok(phase)
    }

    async fn begin_trial(
        &self,
        operation: OperationId,
        binary: &Binary,
        timeout_ms: u64,
    ) -> Result<UpgradePhase, UpgradeError> {
        let timeout_ms = timeout_ms.saturating_add(LAUNCHER_MARGIN_MS);
        let trial = Trial { operation, sha256: binary.sha256.clone(), timeout_ms };
        let begin = move |it: &Upgrades| {
            let mut record = it.store.load()?;
            if record.active.is_none() {
                record.installed = Some(Fingerprint::of(it.process.binary())?);
            }
            record.trial = Some(trial);
            Ok(it.store.save(&record)?)
        };
        self.upgrades.on_disk(begin).await?;
        Ok(UpgradePhase::Stopping)
    }

    async fn confirm(&self) -> UpgradePhase {
        match self.update_record(Record::confirm_trial).await {
            Ok(record) => {
                self.report_running(record.active);
                UpgradePhase::Installed
            }
            Err(error) => self.end_trial(format!("the upgrade cannot be recorded: {error}")).await,
        }
    }

    /// The launcher restores the previous binary even if the reason cannot be recorded.
    async fn end_trial(&self, reason: String) -> UpgradePhase {
        let record_reason = move |it: &Upgrades| {
            let mut record = it.store.load()?;
            record.fail_trial(&reason);
            Ok(it.store.save(&record)?)
        };
        if let Err(error) = self.upgrades.on_disk(record_reason).await {
            tracing::warn!(%error, "cannot record the end of the trial");
        }
        UpgradePhase::Stopping
    }

    /// Edits the record, and removes the binaries that it no longer names.
    async fn update_record(&self, edit: fn(&mut Record)) -> Result<Record, UpgradeError> {
        let update = move |it: &Upgrades| {
            let stored = it.store.load()?;
            let mut record = stored.clone();
            edit(&mut record);
            if record != stored {
                it.store.save(&record)?;
            }
            it.store.prune(&record);
            Ok(record)
        };
        self.upgrades.on_disk(update).await
    }
}
