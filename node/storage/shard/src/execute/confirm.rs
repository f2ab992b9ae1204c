//! Confirms writes that changed nothing. They have no log entry, so a primary that has been
//! replaced could otherwise answer them from outdated data.

use std::sync::Arc;
use std::time::Duration;

use rung_consensus::Group;
use tokio::sync::mpsc;

use crate::core::Core;
use crate::error::ShardError;
use crate::execute::desk::Waiting;
use crate::execute::job::Answer;
use crate::status::CopyState;
use crate::token::Token;

const MAX_QUEUED: usize = 65_536;

pub(crate) struct Unconfirmed {
    epoch: u64,
    token: Token,
    waiting: Waiting,
    /// Counts the write for [`Core::has_unconfirmed`].
    _queue: mpsc::Sender<Unconfirmed>,
}

impl Core {
    /// Like [`Core::answer_after_last`], but a quorum must also confirm the primary.
    pub fn answer_when_confirmed(&self, writes: Vec<Waiting>) {
        let epoch = self.desk().epoch();
        let Some((epoch, queue)) = epoch.zip(self.unconfirmed.get()) else {
            return writes.into_iter().for_each(|it| it.fail(ShardError::OutcomeUnknown));
        };
        let enqueue_later = |waiting: Waiting| {
            let (kept, queue) = (waiting.kept, queue.clone());
            let answer =
                Box::new(move |settled: Answer<Token>| match (settled, queue.try_reserve()) {
                    (Ok(token), Ok(slot)) => {
                        slot.send(Unconfirmed { epoch, token, waiting, _queue: queue.clone() });
                    }
                    (Ok(_), Err(_)) => waiting.fail(ShardError::OutcomeUnknown),
                    (Err(error), _) => waiting.fail(error),
                });
            Waiting { kept, answer }
        };
        self.answer_after_last(writes.into_iter().map(enqueue_later).collect());
    }

    pub fn has_unconfirmed(&self) -> bool {
        self.unconfirmed.get().is_some_and(|queue| queue.strong_count() > 1)
    }
}

/// An epoch such that no later primary had committed anything before this call.
pub(crate) async fn latest_epoch(core: &Core, group: &Group, timeout: Duration) -> Option<u64> {
    group.freshness_barrier(timeout).await.ok().map(|_| core.gate.position().epoch)
}

/// Confirms all queued writes with one round trip, until the replica stops.
pub(crate) fn spawn(core: Arc<Core>, group: Group) {
    let (sender, mut queue) = mpsc::channel(MAX_QUEUED);
    core.unconfirmed.get_or_init(|| sender);
    tokio::spawn(async move {
        let (mut state, mut batch) = (core.state.subscribe(), Vec::new());
        let confirm = async {
            while queue.recv_many(&mut batch, MAX_QUEUED).await > 0 {
                let latest = latest_epoch(&core, &group, core.config.limits.propose).await;
                for Unconfirmed { epoch, token, waiting, .. } in std::mem::take(&mut batch) {
                    match latest {
                        Some(latest) if latest <= epoch => (waiting.answer)(Ok(token)),
                        _ => waiting.fail(ShardError::OutcomeUnknown),
                    }
                }
            }
        };
        tokio::select! {
            () = confirm => {}
            _ = state.wait_for(|state| matches!(state, CopyState::Stopped(_))) => {}
        }
        queue.close();
        while queue.recv_many(&mut batch, MAX_QUEUED).await > 0 {}
        batch.into_iter().for_each(|it| it.waiting.fail(ShardError::OutcomeUnknown));
    });
}
