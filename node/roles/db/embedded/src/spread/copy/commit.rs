//! Commits a COPY on several shards.
//!
//! The commits are separate. A shard that loses its transaction after another has committed
//! loads its rows again. Only if that fails too, or an outcome is unknown, is the COPY partial,
//! and the client gets 08007 with the state of each shard.

use std::iter::repeat;
use std::sync::Arc;
use std::time::Instant;

use rung_sql::{SqlError, SqlState, parse};

use super::ShardedCopy;
use super::load::Targets;
use crate::backend::{Call, Open, Operation};
use crate::spread::{Hands, PATIENCE};

/// The shards on which a commit succeeded, and those on which it may have.
#[derive(Default)]
struct Outcomes {
    committed: Vec<u16>,
    unknown: Vec<u16>,
}

impl Hands {
    pub(super) async fn roll_back_copy(&mut self, targets: &Targets) {
        // A transaction whose rollback fails is gone with its connection or its primary.
        self.on_each(targets, repeat(Operation::Rollback), None).await;
    }

    pub(super) async fn commit_copy(
        &mut self,
        copy: &ShardedCopy,
        mut pending: Targets,
    ) -> Result<(), SqlError> {
        let mut outcomes = Outcomes::default();
        let mut result = self.commit_each(copy, &mut pending, &mut outcomes).await;
        if outcomes.committed.is_empty() && outcomes.unknown.is_empty() {
            return result;
        }
        let until = Instant::now() + PATIENCE;
        while !pending.is_empty() && Instant::now() < until {
            self.wait_for_directory().await;
            result = self.load_again(copy, &mut pending, &mut outcomes).await;
            if result.as_ref().is_err_and(|error| !is_transient(error)) {
                break;
            }
        }
        if pending.is_empty() && outcomes.unknown.is_empty() {
            return Ok(());
        }
        Err(partial(copy, &outcomes, &pending, result.err()))
    }

    async fn load_again(
        &mut self,
        copy: &ShardedCopy,
        pending: &mut Targets,
        outcomes: &mut Outcomes,
    ) -> Result<(), SqlError> {
        let ranges = pending.values().flat_map(|slots| slots.ranges());
        let slots: Vec<u16> = ranges.flat_map(|(first, last)| *first..=*last).collect();
        *pending = self.targets(&slots)?;
        self.lock_unique_keys(copy).await?;
        self.load_several(copy, pending, None).await?;
        self.commit_each(copy, pending, outcomes).await
    }

    /// Commits unless a shard is known to refuse. Shards that certainly have not committed stay
    /// in `pending`, and the error of one of them is returned.
    async fn commit_each(
        &mut self,
        copy: &ShardedCopy,
        pending: &mut Targets,
        outcomes: &mut Outcomes,
    ) -> Result<(), SqlError> {
        // This finds violations of deferred foreign keys, and transactions that are already lost.
        let statement = parse("SET CONSTRAINTS ALL IMMEDIATE")?.remove(0);
        let call = Arc::new(Call { statement, ..Call::clone(&copy.call) });
        let check = Operation::Run { call, open: Open::Nothing };
        let checked = self.on_each(pending, repeat(check), None).await;
        let confirmed = self.confirm_unique_keys().await;
        if let Some(error) = checked.into_iter().find_map(Result::err).or(confirmed.err()) {
            self.roll_back_copy(pending).await;
            return Err(error);
        }
        let (first, mut rest): (Targets, Targets) =
            std::mem::take(pending).into_iter().partition(|(shard, _)| self.has_released(*shard));
        let expected = outcomes.committed.len() + first.len();
        let result = self.commit_together(first, pending, outcomes).await;
        if outcomes.committed.len() < expected {
            // Their rows may have ids that the first shard still reserves.
            self.roll_back_copy(&rest).await;
            pending.append(&mut rest);
            return result;
        }
        self.commit_together(rest, pending, outcomes).await
    }

    async fn commit_together(
        &mut self,
        targets: Targets,
        pending: &mut Targets,
        outcomes: &mut Outcomes,
    ) -> Result<(), SqlError> {
        let results = self.on_each(&targets, repeat(Operation::Commit), None).await;
        let mut failure = Ok(());
        for ((shard, slots), result) in targets.into_iter().zip(results) {
            match result {
                Ok(_) => outcomes.committed.push(shard),
                Err(error) if error.state == SqlState::OUTCOME_UNKNOWN => {
                    outcomes.unknown.push(shard);
                }
                Err(error) => {
                    pending.insert(shard, slots);
                    failure = Err(error);
                }
            }
        }
        failure
    }
}

fn is_transient(error: &SqlError) -> bool {
    [
        SqlState::SERIALIZATION_FAILURE,
        SqlState::ROWS_ELSEWHERE,
        SqlState::CANNOT_CONNECT_NOW,
        SqlState::IDLE_IN_TRANSACTION_TIMEOUT,
    ]
    .contains(&error.state)
}

fn partial(
    copy: &ShardedCopy,
    outcomes: &Outcomes,
    failed: &Targets,
    cause: Option<SqlError>,
) -> SqlError {
    let failed: Vec<u16> = failed.keys().copied().collect();
    let mut sentences = Vec::new();
    for (label, shards) in [
        ("Committed on shards", &outcomes.committed),
        ("Unknown on shards", &outcomes.unknown),
        ("Not committed on shards", &failed),
    ] {
        let list: Vec<String> = shards.iter().map(u16::to_string).collect();
        if !list.is_empty() {
            sentences.push(format!("{label}: {}.", list.join(", ")));
        }
    }
    sentences.extend(cause.map(|cause| format!("Cause: {}.", cause.message)));
    let table = copy.split.table();
    SqlError::new(
        SqlState::OUTCOME_UNKNOWN,
        format!("COPY {table} is not confirmed on every shard"),
    )
    .detail(sentences.join(" "))
    .hint("Each shard has all of its rows or none. Load only the rows that are missing.")
}
