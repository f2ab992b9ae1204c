//! A copy's way from one generation to the next.
//!
//! A copy that hears of a higher generation of its shard, by the control state or by
//! what another node says of its copy, is *sealed*: it takes no part in its group any
//! more, also after a restart, and says what its file and log hold. The node that was
//! chosen makes the group of the new generation from its sealed copy. When the new
//! group is the shard's, what the others have that it lacks is kept as a tail, and
//! they begin anew as its replicas.

use std::path::Path;

use rung_api::soft::{CopyState, LogPlace, SealedCopy, Shared};
use rung_consensus::{Consensus, Divergence};
use rung_control_plane::State;
use rung_control_plane::state::staging::replaced_by;
use rung_control_plane::state::{RecoveryRecord, RetiredGroup, ShardRecord};
use rung_pages::Position;
use rung_proto::{Code, Failure, GroupId, NodeId};
use rung_shard::{CopyState as ShardState, Stop};
use rung_shard::{Former, FormerError};
use tokio::runtime::Handle;

use crate::local::replicas::{Acceptance, position};
use crate::local::replicas::{LocalReplica, ReplicaRecord, Storage};
use crate::local::tell::stopped_as;
use crate::sqlite::tail;
use crate::supervisor::Observed;
use crate::supervisor::work::blocking;

/// What a copy has to do about generations.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Task {
    /// Another generation has begun.
    Seal(u64),
    /// This node makes it.
    Found(Box<RecoveryRecord>),
    /// It has begun elsewhere: keep what only this copy has, and begin anew.
    GiveUp(Option<Box<RetiredGroup>>),
}

/// The step of a recovery that is due for a replica.
pub(crate) fn due(storage: &Storage, replica: &LocalReplica, now: &Observed) -> Option<Task> {
    if now.state.is_dropped(replica.record.group, &replica.record.database) {
        return None;
    }
    let task = task(storage.host.id, replica, &now.state, &now.reports)?;
    let is_done = matches!(&task, Task::Found(recovery) if storage.has_replica(recovery.group));
    (!is_done).then_some(task)
}

/// Pure: what is to be done with a copy.
fn task(me: NodeId, copy: &LocalReplica, state: &State, others: &[Shared]) -> Option<Task> {
    let record = &copy.record;
    let shard = state.databases.get(&record.database)?.shards.get(&record.shard)?;
    let newest = newest_generation(record, shard, others)?;
    let accepted = record.accepted.map_or(0, |accepted| accepted.generation);
    if accepted < newest || copy.sealed.is_none() && !is_broken(copy) {
        return Some(Task::Seal(newest.max(accepted)));
    }
    let chosen = |recovery: &&RecoveryRecord| {
        shard.group == record.group && matches!(recovery.chosen, Some((node, _)) if node == me)
    };
    if let Some(recovery) = shard.recovery.as_ref().filter(chosen) {
        return Some(Task::Found(Box::new(recovery.clone())));
    }
    // What this node knows of the control state may be older than the copy.
    if shard.generation <= record.generation {
        return None;
    }
    let retired = shard.retired.iter().find(|retired| retired.group == record.group);
    let was_never_used = shard.retired.iter().any(|retired| retired.generation < record.generation);
    match retired {
        Some(retired) => Some(Task::GiveUp(Some(Box::new(retired.clone())))),
        None if was_never_used => Some(Task::GiveUp(None)),
        // It is from so long ago that nobody knows where its generation ended.
        None => None,
    }
}

fn is_broken(copy: &LocalReplica) -> bool {
    matches!(copy.problem, Some((CopyState::Broken, _)))
}

/// Whether another generation than that of a copy has begun.
pub(crate) fn is_over(record: &ReplicaRecord, state: &State, others: &[Shared]) -> bool {
    let database = state.databases.get(&record.database);
    let shard = database.and_then(|database| database.shards.get(&record.shard));
    let newer = shard.and_then(|shard| newest_generation(record, shard, others));
    record.accepted.is_some() || newer.is_some()
}

/// The generation that ends this copy's, if one does.
fn newest_generation(
    record: &ReplicaRecord,
    shard: &ShardRecord,
    others: &[Shared],
) -> Option<u64> {
    // Successive restores use the same name for unrelated staged stores.
    if replaced_by(&record.database).is_some() {
        return None;
    }
    let begun = shard.recovery.as_ref().filter(|recovery| recovery.group != record.group);
    let begun = begun.map(|recovery| recovery.generation);
    let current = (shard.group != record.group).then_some(shard.generation);
    let told = others.iter().flat_map(Shared::recovered_replicas).filter_map(|copy| {
        let is_same = copy.database == record.database && copy.shard == record.shard;
        // An older group belongs to a removed database of the same name.
        (is_same && copy.group > record.group).then_some(copy.generation)
    });
    let accepted = record.accepted.map(|accepted| accepted.generation);
    let all = told.chain(begun).chain(current).chain(accepted);
    all.filter(|generation| *generation > record.generation).max()
}

fn failed(error: &FormerError) -> Failure {
    Failure::new(Code::DataCorrupt, "a replica of an earlier generation cannot be read")
        .because(error)
}

impl Storage {
    /// Closes an open replica, so that its group continues without it. One that has failed is
    /// reopened after a delay; a damaged one stays closed until its group has removed it.
    pub(crate) async fn close_replica(&self, group: GroupId) {
        let Some(LocalReplica { record, shard: Some(shard), .. }) = self.replica(group) else {
            return;
        };
        let state = shard.state().borrow().clone();
        shard.close().await;
        if let Some(divergence) = shard.group().divergence() {
            return match self.keep_diverged(&record, divergence).await {
                Ok(file) => self.put_failed(
                    record,
                    CopyState::Broken,
                    format!("it had writes that its primary lacks, which are saved in {file}"),
                ),
                Err(failure) => self.put_failed(record, CopyState::Stopped, failure.to_string()),
            };
        }
        match state {
            // Replaying the log may repair it, and its other pages can still be served.
            ShardState::Stopped(Stop::Damaged(why))
                if shard.damage().is_some() && !shard.is_expendable() =>
            {
                self.put_failed(record, CopyState::Stopped, why);
            }
            ShardState::Stopped(why) if why != Stop::Closed => {
                self.put_failed(record, stopped_as(&why), why.to_string());
            }
            _ => {
                let problem = Some((CopyState::Stopped, "it is restarting".to_owned()));
                self.put(LocalReplica { problem, ..LocalReplica::unopened(record) });
            }
        }
    }

    pub(crate) async fn carry_out(&self, copy: LocalReplica, task: Task) -> Result<(), Failure> {
        match task {
            Task::Seal(generation) => self.seal(copy, generation).await,
            Task::Found(recovery) => self.found_generation(&copy, &recovery).await,
            Task::GiveUp(retired) => {
                match (retired, copy.sealed) {
                    (Some(retired), Some(sealed)) => {
                        self.keep_tail(&copy.record, sealed, *retired).await?;
                    }
                    (Some(_), None) => {
                        let (storage, record) = (self.clone(), copy.record.clone());
                        blocking(move || storage.put_aside(&record)).await?;
                    }
                    (None, _) => {}
                }
                self.leave(copy.record.group).await
            }
        }
    }

    /// Stops a copy, remembers that, and sees what it has.
    async fn seal(&self, copy: LocalReplica, generation: u64) -> Result<(), Failure> {
        let LocalReplica { mut record, shard, .. } = copy;
        let known = self.host.consensus.group(record.group);
        let committed = known.and_then(|group| group.status().borrow().committed);
        let before = record.accepted.and_then(|accepted| accepted.committed);
        record.accepted = Some(Acceptance { generation, committed: committed.max(before) });
        let why = format!("generation {generation} of the database has begun");
        tracing::warn!(database = record.database, generation, "stopping a replica: {why}");
        // From here on nothing opens it again.
        let closed = |sealed| LocalReplica {
            record: record.clone(),
            shard: None,
            problem: Some((CopyState::Stopped, why.clone())),
            open_at: None,
            sealed,
        };
        self.put(closed(None));
        if let Some(shard) = shard {
            shard.close().await;
        }
        self.store_record(&record).await?;
        let (files, consensus, sealing) =
            (self.files(record.group), self.host.consensus.clone(), record.clone());
        let runtime = Handle::current();
        let sealed = blocking(move || sealed_copy(&files, &consensus, &sealing, runtime));
        match sealed.await {
            Ok(sealed) => self.put(closed(Some(sealed))),
            Err(failure) => {
                let problem = Some((CopyState::Broken, failure.to_string()));
                self.put(LocalReplica { problem, ..closed(None) });
            }
        }
        Ok(())
    }

    /// Makes the group of a new generation from the sealed copy of the old one.
    async fn found_generation(
        &self,
        copy: &LocalReplica,
        recovery: &RecoveryRecord,
    ) -> Result<(), Failure> {
        let Some((_, fork)) = recovery.chosen else { return Ok(()) };
        let record = ReplicaRecord {
            group: recovery.group,
            generation: recovery.generation,
            accepted: None,
            ..copy.record.clone()
        };
        self.empty(record.group).await?;
        let old = copy.record.group;
        let files = self.files(old);
        let (target, consensus) = (self.files(record.group), self.host.consensus.clone());
        let runtime = Handle::current();
        let copied = blocking(move || {
            let mut former =
                Former::open(&files, &consensus, old, runtime).map_err(|error| failed(&error))?;
            while former.advance().map_err(|error| failed(&error))?.is_some() {}
            if position(former.position()) != fork.end {
                return Err(Failure::new(
                    Code::DataCorrupt,
                    "the replica has changed since it was sealed",
                )
                .because(format!(
                    "its position is {}, expected {}",
                    former.position(),
                    fork.end
                )));
            }
            former.copy_to(&target).map_err(|error| failed(&error))
        });
        let base = copied.await?;
        let (term, voters) = (fork.last.term, [self.host.id].into());
        let begun = self.host.consensus.begin_at(record.group, base, term, &voters).await;
        begun.map_err(|error| {
            Failure::new(Code::DiskFailed, "the Raft group of the new generation was not created")
                .because(error)
        })?;
        self.store_record(&record).await?;
        tracing::warn!(
            database = record.database,
            generation = record.generation,
            position = %fork.end,
            "created a new generation from the local replica"
        );
        // The manager starts an actor for it, which opens it.
        self.put(LocalReplica::unopened(record));
        Ok(())
    }

    /// Keeps what a copy of a former generation has beyond where that ended.
    async fn keep_tail(
        &self,
        record: &ReplicaRecord,
        sealed: SealedCopy,
        retired: RetiredGroup,
    ) -> Result<(), Failure> {
        let is_empty = sealed.end.sequence == 0;
        let is_known = sealed.end == retired.fork.end;
        if is_empty || is_known || is_prefix(sealed.last, retired.fork.last) {
            return Ok(());
        }
        let dir = self.private_dir(tail::DIRECTORY).await?;
        let log = self.host.consensus.closed_log(record.group).await;
        let noted = log.map_err(|error| failed(&error.into()))?.committed;
        let source = tail::Source {
            files: self.files(record.group),
            dir,
            node: self.host.id,
            database: record.database.clone(),
            shard: record.shard,
            group: record.group,
            committed: record.accepted.and_then(|accepted| accepted.committed).max(noted),
            retired,
            has_diverged: false,
        };
        let consensus = self.host.consensus.clone();
        let runtime = Handle::current();
        let kept = blocking(move || tail::extract(&source, &consensus, runtime)).await?;
        tracing::warn!(
            database = record.database,
            file = kept,
            "saved the unreplicated writes of a replica"
        );
        Ok(())
    }

    /// Saves the commits of a closed replica that its primary lacks. Returns the file's name.
    pub(crate) async fn keep_diverged(
        &self,
        record: &ReplicaRecord,
        divergence: Divergence,
    ) -> Result<String, Failure> {
        let ReplicaRecord { database, shard, group, generation, .. } = record.clone();
        let (dir, files) = (self.private_dir(tail::DIRECTORY).await?, self.files(group));
        let (node, consensus, runtime) =
            (self.host.id, self.host.consensus.clone(), Handle::current());
        blocking(move || {
            let find_fork = || -> Result<Position, FormerError> {
                let mut former = Former::open(&files, &consensus, group, runtime.clone())?;
                // No replica has this position, so without a fork the whole database is saved.
                let mut common = Position { generation: u64::MAX, ..Position::default() };
                while Some(former.log_index()) <= divergence.fork {
                    common = former.position();
                    if former.advance()?.is_none() {
                        break;
                    }
                }
                Ok(common)
            };
            let end = position(find_fork().map_err(|error| failed(&error))?);
            let last = LogPlace { term: end.epoch, index: divergence.fork.unwrap_or(0) };
            let fork = SealedCopy { generation, last, end, committed: end };
            let (retired, committed) =
                (RetiredGroup { group, generation, fork }, Some(divergence.committed));
            let source = tail::Source {
                files,
                dir,
                node,
                database,
                shard,
                group,
                committed,
                retired,
                has_diverged: true,
            };
            tail::extract(&source, &consensus, runtime)
        })
        .await
    }

    /// Keeps the files of a copy that cannot be read, for whoever wants to try.
    fn put_aside(&self, record: &ReplicaRecord) -> Result<(), Failure> {
        let dir = self.host.data.make_private_dir(tail::DIRECTORY)?;
        let aside = tail::put_aside(&self.files(record.group), &dir, record).map_err(|error| {
            Failure::new(Code::DiskFailed, "a replica could not be set aside").because(error)
        })?;
        if let Some(aside) = aside {
            let (database, aside) = (&record.database, aside.display());
            tracing::error!(database, %aside, "set aside an unreadable replica");
        }
        Ok(())
    }
}

/// Whether a log that ends at `last` is a beginning of one that ends at `longer`:
/// a term has one leader, and logs that have an entry of it in common are equal up
/// to it.
fn is_prefix(last: LogPlace, longer: LogPlace) -> bool {
    last.term == longer.term && last.index <= longer.index
}

/// What the file and the log of a closed copy hold.
fn sealed_copy(
    files: &Path,
    consensus: &Consensus,
    record: &ReplicaRecord,
    runtime: Handle,
) -> Result<SealedCopy, Failure> {
    let accepted = record.accepted.ok_or_else(|| {
        Failure::new(Code::Internal, "the replica has not accepted the new generation")
    })?;
    let log = runtime.block_on(consensus.closed_log(record.group));
    let log = log.map_err(|error| failed(&error.into()))?;
    let mut former =
        Former::open(files, consensus, record.group, runtime).map_err(|error| failed(&error))?;
    let until = log.committed.max(accepted.committed).map_or(0, |committed| committed.index);
    let mut committed = former.position();
    while let Some(entry) = former.advance().map_err(|error| failed(&error))? {
        if entry.index <= until {
            committed = former.position();
        }
    }
    let last = log.last.map_or(LogPlace { term: 0, index: 0 }, |last| LogPlace {
        term: last.term,
        index: last.index,
    });
    Ok(SealedCopy {
        generation: accepted.generation,
        last,
        end: position(former.position()),
        committed: position(committed),
    })
}

#[cfg(test)]
pub(crate) mod tests;
