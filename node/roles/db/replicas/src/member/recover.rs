//! Starts a new generation of a database that has lost its majority for good.
//!
//! Every surviving replica is sealed and stopped before one is chosen. The chosen one keeps its
//! files and creates a group with itself as the only voter. The others are rebuilt from it.

use std::io;
use std::time::Duration;

use rung_api::soft::{CopyPosition, CopyStatus, LogPlace, SealedCopy};
use rung_consensus::Consensus;
use rung_control_plane::state::{DatabaseRecord, RecoveryRecord, ShardRecord};
use rung_postgres::{Acceptance, Answer, Entry, Ledger, Place, Question};
use rung_proto::{Digest, GroupId, encoding};
use rung_runtime::Context;
use rung_storage::supervisor::replica::Reconcile;

use crate::member::error::{ReplicaError, blocking};
use crate::member::replica::PostgresReplica;
use crate::member::{Begin, Member};

/// Bytes of a Raft log that are read at once.
const READ_BYTES: usize = 1 << 20;

impl PostgresReplica {
    /// Does this node's part of a recovery. It can be repeated after a crash at any point.
    pub async fn join_recovery(
        &mut self,
        database: &DatabaseRecord,
        shard: &ShardRecord,
        recovery: &RecoveryRecord,
        cx: &Context<Reconcile>,
    ) -> Result<(), ReplicaError> {
        if recovery.chosen.is_some_and(|(node, _)| node == self.replicas.host.id) {
            return self.found_generation(database, shard, recovery, cx).await;
        }
        let home = self.replicas.home(shard.group);
        let accepted = blocking(move || Ok(home.acceptance()?)).await?;
        let accepted = accepted.filter(|it| it.generation >= recovery.generation);
        let member = self.member(shard.group).cloned();
        let accepted = match (accepted, member) {
            (None, Some(member)) => Some(self.accept(member, recovery.generation).await?),
            (None, None) if self.replicas.host.consensus.has_replica(shard.group) => {
                return self.start(database, shard.group, None, cx).await;
            }
            (accepted, _) => accepted,
        };
        self.replicas.publish(&self.name, |snapshot| {
            std::mem::replace(&mut snapshot.accepted, accepted) != snapshot.accepted
        });
        Ok(())
    }

    /// Seals and stops the replica, and records what it has.
    async fn accept(
        &mut self,
        member: Member,
        generation: u64,
    ) -> Result<Acceptance, ReplicaError> {
        let (host, group) = (self.replicas.host.clone(), member.group.id());
        let home = member.home.clone();
        let seal = Question::Seal { term: member.term_number() + 1, lease: Duration::ZERO };
        let place = match member.server.answer(seal).await {
            Ok(Answer::Sealed(sealed)) => Some(sealed.place),
            Err(error) if blocking(move || Ok(home.is_whole())).await? => {
                return Err(ReplicaError::Seal(error));
            }
            // It was being cloned or rewound, so no generation can begin from it.
            _ => None,
        };
        let applied = member.group.status().borrow().applied.map_or(0, |applied| applied.index);
        let mut ledger = member.ledger.borrow().clone();
        self.close_as_restarting().await?;
        apply_rest(&host.consensus, group, applied, &mut ledger).await?;
        let has = place.map_or_else(Place::default, |place| ledger.has(host.id, place));
        tracing::warn!(role = "db", %group, generation, ?has, "sealed a replica for a recovery");
        let accepted = Acceptance { generation, ledger, has };
        let store = blocking(move || Ok(member.home.accept(&accepted).map(|()| accepted)?));
        self.work.run(store).await?
    }

    /// Creates the group of the new generation from this node's replica.
    async fn found_generation(
        &mut self,
        database: &DatabaseRecord,
        shard: &ShardRecord,
        recovery: &RecoveryRecord,
        cx: &Context<Reconcile>,
    ) -> Result<(), ReplicaError> {
        if self.member(recovery.group).is_some() {
            return Ok(());
        }
        self.stop().await?;
        let (old, new) = (self.replicas.home(shard.group), self.replicas.home(recovery.group));
        let moved = blocking(move || {
            if !new.path().exists() {
                old.move_to(new.path())?;
            }
            new.acceptance()?.ok_or(ReplicaError::NotAccepted)
        });
        let accepted = self.work.run(moved).await??;
        let (consensus, old) = (self.replicas.host.consensus.clone(), shard.group);
        if consensus.has_replica(old) {
            self.work.run(async move { consensus.remove(old).await }).await??;
        }
        self.start(database, recovery.group, Some(Begin::Resume(accepted.ledger)), cx).await?;
        self.replicas.publish(&self.name, |snapshot| snapshot.accepted.take().is_some());
        Ok(())
    }

    /// Deletes the replicas of generations that have ended. A replica that was not sealed may have
    /// commits that the new generation lacks, so its files are set aside.
    pub async fn retire_generations(&mut self, shard: &ShardRecord) -> Result<(), ReplicaError> {
        for retired in shard.retired.iter().filter(|retired| retired.group != shard.group) {
            let (group, generation) = (retired.group, retired.generation);
            if !self.may_have_files(group) && !self.replicas.host.consensus.has_replica(group) {
                continue;
            }
            let (home, database) = (self.replicas.home(group), self.name.replace('/', "-"));
            let set_aside = blocking(move || {
                let was_sealed = home.acceptance()?.is_some_and(|it| it.generation > generation);
                if home.is_whole() && !was_sealed {
                    let aside =
                        home.path().with_file_name(format!("{database}-generation-{generation}"));
                    home.move_to(&aside)?;
                    let aside = aside.display();
                    tracing::warn!(role = "db", database, %aside, "set aside an earlier generation");
                }
                Ok(())
            });
            self.work.run(set_aside).await??;
            self.delete_group(group).await?;
        }
        Ok(())
    }
}

/// Applies the entries of a closed log after `applied`. They may have been committed.
async fn apply_rest(
    consensus: &Consensus,
    group: GroupId,
    applied: u64,
    ledger: &mut Ledger,
) -> Result<(), ReplicaError> {
    let mut next = Some(applied + 1);
    while let Some(from) = next {
        let read = consensus.closed_proposals(group, from, READ_BYTES).await?;
        for entry in read.entries {
            let entry = encoding::decode::<Entry>(&entry.payload).map_err(io::Error::other);
            ledger.apply(&entry.map_err(ReplicaError::DamagedLog)?);
        }
        next = read.next;
    }
    Ok(())
}

/// The status of a replica that is sealed for the recovery in progress.
pub fn status(
    database: &str,
    number: u32,
    shard: &ShardRecord,
    accepted: &Acceptance,
) -> Option<CopyStatus> {
    shard.recovery.as_ref().filter(|recovery| recovery.generation == accepted.generation)?;
    let epoch = accepted.ledger.current().map_or(0, |term| term.number);
    let Place { timeline, position } = accepted.has;
    let end = CopyPosition {
        generation: shard.generation,
        epoch,
        sequence: position,
        hash: Digest([0; 32]),
    };
    let last = LogPlace { term: timeline.into(), index: position };
    let generation = accepted.generation;
    Some(CopyStatus {
        epoch,
        sequence: position,
        problem: Some(format!("generation {generation} of the database has begun")),
        last: Some(last),
        sealed: Some(SealedCopy { generation, last, end, committed: end }),
        ..CopyStatus::stopped(database, number, shard.group, shard.generation)
    })
}
