//! Plans for major version upgrades of PostgreSQL databases, and for their rollback.

use std::collections::BTreeSet;

use rung_api::DatabaseUpgrade;
use rung_proto::{Code, Failure, NodeId, Role};

use super::databases::{database_subject, find_database, find_shard};
use super::{Planned, STEP_MS};
use crate::queries::databases::postgres::{self, INSTALL};
use crate::queries::view::View;
use crate::state::database_upgrades::{
    self, DatabaseJob, UpgradeCommand, UpgradeJob, UpgradeWork, inactive_name,
};
use crate::state::operation::{NewOperation, StepRecord, Work, app_subject};
use crate::state::words::utc;
use crate::state::{ShardRecord, State, StoreKind};

/// The timeout of steps that depend on the size of the database, while clients continue.
const LONG_STEP_MS: u64 = 6 * 3_600_000;
/// The timeout of initializing and cloning empty servers.
pub(super) const CREATE_MS: u64 = 600_000;

pub(super) fn plan(
    name: &str,
    change: DatabaseUpgrade,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let database = find_database(Some(name), state)?;
    if database.is_inactive() {
        return Err(Failure::new(Code::Usage, format!("{name} is not in use"))
            .next(format!("specify the database {}", database.owner())));
    }
    if database.kind != StoreKind::Postgres && change != DatabaseUpgrade::Engine {
        return Err(Failure::new(Code::Precondition, format!("{name} is not on PostgreSQL"))
            .next("`ctl db move-engine` moves an embedded database to PostgreSQL"));
    }
    let shard = find_shard(database, 0)?;
    let planner = Planner { name, shard, state, view };
    // During an upgrade, the checks below would give misleading reasons.
    super::refuse_if_busy(&planner.operation(String::new(), String::new(), 0), state)?;
    let current = || {
        let major = database.postgres.major.or_else(|| postgres::major(shard.group, view));
        major.ok_or_else(|| planner.no_primary())
    };
    match change {
        DatabaseUpgrade::To { .. } if database.postgres.citus.is_some() => {
            Err(Failure::new(Code::Precondition, format!("{name} cannot be upgraded in place"))
                .because("it is sharded with Citus")
                .next("create a database on the new version, and copy the data with pg_dump"))
        }
        DatabaseUpgrade::To { major, keep_ms, max_pause_ms } => {
            planner.upgrade(current()?, major, keep_ms, max_pause_ms)
        }
        DatabaseUpgrade::Rollback { accept_data_loss, keep_ms, max_pause_ms } => {
            planner.rollback(current()?, accept_data_loss, keep_ms, max_pause_ms)
        }
        DatabaseUpgrade::Engine => super::engine_move::plan(database, state, view),
        DatabaseUpgrade::Finish => Ok(planner.finish()),
    }
}

struct Planner<'a> {
    name: &'a str,
    shard: &'a ShardRecord,
    state: &'a State,
    view: &'a View,
}

pub(super) fn wait(name: impl Into<String>, work: UpgradeWork, budget_ms: u64) -> StepRecord {
    StepRecord::new(name, Work::DatabaseUpgrade(work), budget_ms)
}

pub(super) fn job(
    name: impl Into<String>,
    job: impl Into<DatabaseJob>,
    budget_ms: u64,
) -> StepRecord {
    wait(name, UpgradeWork::Job(job.into()), budget_ms)
}

/// A duration in the largest unit that divides it.
fn duration(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let unit = units.into_iter().find(|(size, _)| ms >= *size && ms.is_multiple_of(*size));
    let (size, unit) = unit.unwrap_or((1, "ms"));
    format!("{}{unit}", ms / size)
}

impl Planner<'_> {
    fn upgrade(
        &self,
        from: u32,
        major: u32,
        keep_ms: u64,
        max_pause_ms: u64,
    ) -> Result<Planned, Failure> {
        if major == from {
            return Ok(None);
        }
        self.refuse_upgrade(from, major)?;
        let (name, store) = (self.name.to_owned(), inactive_name(self.name, major));
        let check = |node: NodeId| {
            let what = format!("check extensions and disk space on {}", self.state.node_name(node));
            job(what, UpgradeJob::Check { store: name.clone(), major, node }, STEP_MS)
        };
        let mut steps: Vec<StepRecord> = self.nodes(major)?.into_iter().map(check).collect();
        let replicated = UpgradeWork::Replicated { store: store.clone() };
        let schema = UpgradeJob::CopySchema { from: name.clone(), store: store.clone() };
        let data = UpgradeJob::CopyData { from: name.clone(), store: store.clone() };
        let limit = duration(max_pause_ms);
        steps.extend([
            self.apply(format!("create {store}"), UpgradeCommand::Stage { major }),
            wait(format!("wait for the replicas of {store}"), replicated, CREATE_MS),
            job(format!("test the schema on PostgreSQL {major}"), schema, LONG_STEP_MS),
            self.pause(),
            self.fence(),
            job(format!("copy the data and gather statistics, within {limit}"), data, max_pause_ms),
        ]);
        steps.extend(self.switch(from, major, keep_ms));
        // The removal comes first, because the copy may have filled the disks.
        let mut compensation = vec![self.discard(major)];
        compensation.extend(self.resume());
        let summary = format!("upgrade {name} from PostgreSQL {from} to {major}");
        let result = format!("{name} runs on PostgreSQL {major}");
        Ok(Some(NewOperation { steps, compensation, ..self.operation(summary, result, major) }))
    }

    fn refuse_upgrade(&self, from: u32, major: u32) -> Result<(), Failure> {
        let name = self.name;
        if major < from {
            return Err(Failure::new(Code::Usage, format!("{name} runs on PostgreSQL {from}"))
                .because(format!("{major} is an older version"))
                .next(format!("`ctl db upgrade {name} --rollback` undoes a recent upgrade")));
        }
        let Some(other) = self.state.inactive_store(name) else { return Ok(()) };
        let until = other.postgres.expires_ms.map(|ms| format!(" until {}", utc(ms)));
        Err(Failure::new(Code::Precondition, format!("the last upgrade of {name} is not finished"))
            .because(format!("{} is retained{}", other.name, until.unwrap_or_default()))
            .next(format!("`ctl db upgrade {name} --finish` deletes it")))
    }

    /// The nodes that may get a replica of the new version. Those with one of the old must qualify.
    fn nodes(&self, major: u32) -> Result<BTreeSet<NodeId>, Failure> {
        let Self { name, shard, state, view } = *self;
        let (_, primary) = view.primary(shard.group).ok_or_else(|| self.no_primary())?;
        let mut nodes = postgres::copies(shard, state, view);
        nodes.extend(primary.voters.iter().copied());
        let has_version = |node: NodeId| postgres::versions(node, view).contains(&major);
        nodes.extend(state.role(Role::Db).owners.into_keys().filter(|node| has_version(*node)));
        let what = format!("{name} cannot be upgraded to PostgreSQL {major}");
        if let Some(down) = nodes.iter().find(|node| !view.is_up(**node)) {
            return Err(Failure::new(Code::Precondition, what)
                .because(format!("{} is down", state.node_name(*down)))
                .next("start or remove that node, then try again"));
        }
        let lacking = nodes.iter().filter(|node| !has_version(**node));
        let mut lacking: Vec<String> = lacking.map(|node| state.node_name(*node)).collect();
        lacking.sort();
        if !lacking.is_empty() {
            return Err(Failure::new(Code::NoCandidate, what)
                .because(format!("it is not installed on {}", lacking.join(", ")))
                .next(format!("there, as root: {INSTALL}-{major}")));
        }
        Ok(nodes)
    }

    fn rollback(
        &self,
        from: u32,
        accept_data_loss: bool,
        keep_ms: u64,
        max_pause_ms: u64,
    ) -> Result<Planned, Failure> {
        let name = self.name;
        let Some(major) = self.retained_major().filter(|major| *major < from) else {
            return Err(Failure::new(
                Code::NotFound,
                format!("{name} has no upgrade to roll back"),
            )
            .because("no older version of it is retained"));
        };
        let store = inactive_name(name, major);
        let serves = Work::DatabaseServes { database: store.clone() };
        let mut steps = vec![StepRecord::new(format!("wait for {store}"), serves, STEP_MS)];
        let verify = |what: &str, budget_ms: u64| {
            job(what, UpgradeJob::VerifyUnchanged { store: name.to_owned() }, budget_ms)
        };
        match (accept_data_loss, self.view.primary(self.shard.group)) {
            (false, None) => return Err(self.no_primary()),
            (false, Some(_)) => steps.extend([
                verify("verify that nothing was written since the upgrade", LONG_STEP_MS),
                self.pause(),
                self.fence(),
                verify("verify it again", max_pause_ms),
            ]),
            (true, Some(_)) => steps.extend([self.pause(), self.fence()]),
            // The reason for the rollback may be that the new version does not start.
            (true, None) => {}
        }
        let is_fenced = steps.len() > 1;
        steps.extend(self.switch(from, major, keep_ms));
        let compensation = if is_fenced { self.resume().to_vec() } else { Vec::new() };
        let loss = if accept_data_loss { ", without the writes since the upgrade" } else { "" };
        let summary = format!("roll {name} back from PostgreSQL {from} to {major}{loss}");
        let result = format!("{name} runs on PostgreSQL {major}");
        Ok(Some(NewOperation { steps, compensation, ..self.operation(summary, result, major) }))
    }

    fn finish(&self) -> Planned {
        let major = self.retained_major()?;
        let gone = Work::DatabaseGone { database: inactive_name(self.name, major) };
        let gone = StepRecord::new("wait until every node has deleted its replica", gone, STEP_MS);
        let summary = format!("delete the retained PostgreSQL {major} version of {}", self.name);
        let result = format!("the PostgreSQL {major} version of {} was deleted", self.name);
        let operation = self.operation(summary, result, major);
        let kind = "db-remove".to_owned();
        Some(NewOperation { kind, steps: vec![self.discard(major), gone], ..operation })
    }

    fn retained_major(&self) -> Option<u32> {
        self.state.inactive_store(self.name)?.postgres.major
    }

    /// It excludes deploys, whose migrations would fail, but not failovers.
    fn operation(&self, summary: String, result: String, other_major: u32) -> NewOperation {
        let other = database_subject(&inactive_name(self.name, other_major));
        NewOperation {
            kind: database_upgrades::OPERATION.to_owned(),
            summary,
            result,
            subjects: vec![database_subject(self.name), other, app_subject(self.name)],
            initial: Vec::new(),
            steps: Vec::new(),
            compensation: Vec::new(),
        }
    }

    fn apply(&self, what: impl Into<String>, command: UpgradeCommand) -> StepRecord {
        StepRecord::new(
            what,
            Work::Apply(vec![database_upgrades::command(self.name, command)]),
            STEP_MS,
        )
    }

    fn pause(&self) -> StepRecord {
        let what = format!("pause all writes and reads of {}", self.name);
        self.apply(what, UpgradeCommand::SetPaused { paused: true })
    }

    fn fence(&self) -> StepRecord {
        job("close its sessions", UpgradeJob::Fence { store: self.name.to_owned() }, STEP_MS)
    }

    fn discard(&self, major: u32) -> StepRecord {
        let what = format!("remove {}", inactive_name(self.name, major));
        self.apply(what, UpgradeCommand::Discard { major })
    }

    fn switch(&self, from: u32, major: u32, keep_ms: u64) -> [StepRecord; 3] {
        let (name, store) = (self.name, inactive_name(self.name, major));
        let what = format!(
            "switch to PostgreSQL {major}, and retain {} for {}",
            inactive_name(name, from),
            duration(keep_ms)
        );
        let reopened = UpgradeWork::Reopened { store: name.to_owned() };
        [
            job(format!("permit logins to {store}"), UpgradeJob::Unfence { store }, STEP_MS),
            self.apply(what, UpgradeCommand::Switch { from, major, keep_ms }),
            wait(format!("wait until {name} serves again"), reopened, CREATE_MS),
        ]
    }

    /// Undoes the pause. Nothing else would permit logins again, so it waits without a timeout.
    fn resume(&self) -> [StepRecord; 2] {
        let (name, store) = (self.name, self.name.to_owned());
        [
            job(format!("permit logins to {name}"), UpgradeJob::Unfence { store }, u64::MAX),
            self.apply("resume writes and reads", UpgradeCommand::SetPaused { paused: false }),
        ]
    }

    fn no_primary(&self) -> Failure {
        Failure::new(Code::Precondition, format!("{} has no primary", self.name))
            .next("`ctl doctor` shows why")
    }
}
