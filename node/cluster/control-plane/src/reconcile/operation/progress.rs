//! What is seen of the work of an operation's step.

use rung_api::UpgradePhase;
use rung_api::soft::{CopyKind, CopyState, CopyStatus, InstanceState};
use rung_proto::run::RunPhase;
use rung_proto::{Code, Failure, NodeId, Role};

use crate::decisions::instances::BAD_RELEASE_RESTARTS;
use crate::decisions::rollout::probation::Trial;
use crate::decisions::scheduler::processes::{Group, Layout};
use crate::decisions::{instances, placement, scheduler};
use crate::plans::cannot_promote;
use crate::queries::databases::{self, recovery};
use crate::queries::progress::{Progress, node_empty, runs_ended};
use crate::queries::roles::{has_role, owners};
use crate::queries::view::View;
use crate::queries::volumes::is_stranded;
use crate::state::operation::{StepRecord, Work};
use crate::state::rules::{NODE_GRACE_MS, rules};
use crate::state::{AppRecord, InstanceRecord, NodeRecord, State, StoreKind, words};

/// Copying a large database may take hours and is no failure while it goes on: how many
/// pieces of 64 MiB copies have taken over, those of all databases together, since
/// which of them a node waits for is not known from the step.
pub(super) fn reached(step: &StepRecord, state: &State, view: &View) -> u64 {
    const PIECE: u64 = 64 << 20;
    let work = &step.work;
    let copies = || view.soft.values().flat_map(|soft| &soft.databases);
    // Small blobs take time too: a thousand of them count as a piece.
    let buckets = view.soft.values().flat_map(|soft| &soft.buckets);
    let blobs = buckets.map(|bucket| bucket.blob_bytes / PIECE + bucket.repaired / 1000);
    match work {
        Work::RoleOn { role, .. } | Work::RoleOff { role, .. } | Work::RoleCount { role }
            if !rules(*role).holds_copies =>
        {
            0
        }
        Work::RoleOn { .. }
        | Work::RoleOff { .. }
        | Work::RoleCount { .. }
        | Work::Balanced { .. }
        | Work::AtHome { .. }
        | Work::NodeEmpty { .. } => {
            // Small replicas move a few at a time, so the time of the latest move counts too.
            let shards = state.databases.values().flat_map(|store| store.shards.values());
            let moved = shards.map(|shard| shard.placement.changed_ms / 10_000).max();
            let newest = state.instances.keys().next_back().map(|id| id.0);
            let started = newest.filter(|_| *work == Work::Balanced { role: None });
            let pieces = copies().map(|copy| copy.snapshot_bytes / PIECE).chain(blobs);
            pieces.chain(moved).chain(started).sum()
        }
        Work::SlotsPlaced { database } => {
            // A compaction ends when it makes no progress, so its time counts as progress.
            let has_compacted = view.now_ms > step.reached_ms + step.budget_ms / 2
                && databases::shards_told(database, view).any(|it| it.is_compacting);
            let slots = databases::slots_in_place(database, state, view);
            slots.max(step.reached + u64::from(has_compacted))
        }
        // A node that restarts first lets its jobs finish, and bounds that wait itself.
        Work::Upgrade(_) => {
            let finishes_jobs = view.soft.values().any(|soft| {
                let mut workers = soft.instances.iter().filter(|it| it.process.is_some());
                view.is_up(soft.node)
                    && matches!(soft.upgrade.attempt, Some((_, UpgradePhase::Stopping)))
                    && (workers.any(|it| it.state == InstanceState::Draining)
                        || soft.runs.iter().any(|it| it.phase == RunPhase::Running))
            });
            if finishes_jobs { view.now_ms / 5_000 } else { 0 }
        }
        _ => 0,
    }
}

pub(super) fn progress(work: &Work, undoing: bool, state: &State, view: &View) -> Progress {
    match work {
        Work::Apply(_)
        | Work::ChooseSurvivor { .. }
        | Work::Run { .. }
        | Work::Restore(_)
        | Work::RestoreComplete { .. } => Progress::Reached,
        Work::Upgrade(_) => Progress::Reached,
        Work::Recovered { database, shard, generation } => {
            recovery::is_recovered(database, *shard, *generation, state)
        }
        Work::Converged { app, dc } => match state.apps.get(app) {
            Some(record) => converged(record, dc, undoing, state, view),
            None => Progress::Failed(app_is_gone(app)),
        },
        Work::InstanceCount { app, count, process } => {
            instance_count(app, process.as_deref(), *count, state, view)
        }
        Work::RoleOn { role, node } => role_on(*role, *node, state, view),
        Work::RoleOff { role, node } => role_off(*role, *node, state, view),
        Work::RoleCount { role } => role_count(*role, state, view),
        Work::Balanced { role } => scheduler::balanced(*role, state, view),
        Work::NodeEmpty { node } => match node_empty(*node, state, view) {
            Progress::Waiting(note) => {
                Progress::Waiting(scheduler::shortages(state, view).pop().unwrap_or(note))
            }
            progress => progress,
        },
        Work::DatabaseServes { database } => database_serves(database, state, view),
        Work::PrimaryOn { database, shard, node } => {
            primary_on(database, *shard, *node, state, view)
        }
        Work::DatabaseArchived { database } => database_archived(database, state, view),
        Work::DatabaseConfigured { database, restarts } => {
            databases::postgres::rollout::progress(database, *restarts, state, view)
        }
        Work::ShardReplicated { database, shard } => {
            databases::postgres::citus::replicated(database, *shard, state, view)
        }
        // `advance` handles it, because it needs the operation.
        Work::DatabaseUpgrade(_)
        | Work::Watch(_)
        | Work::Probation(_)
        | Work::Split { .. }
        | Work::ReplicasVote { .. } => Progress::Waiting(String::new()),
        Work::DatabaseGone { database } => database_gone(database, state, view),
        Work::StoreSwitched { store } => store_switched(store, state, view),
        Work::AtHome { app, dc } => crate::queries::regions::at_home(app, dc, state, view),
        Work::Purged => purged(state, view),
        Work::SlotsPlaced { database } => databases::slots_placed(database, state, view),
        Work::Certified { domain, after } => certified(domain, *after, state),
        Work::AppGone { app } => match state.instances_of(app).count() {
            0 => runs_ended(state.active_runs_of(app)),
            left => Progress::Waiting(format!(
                "{} still draining",
                words::count(left as u64, "instance")
            )),
        },
        Work::RunsEnded { app, release } => {
            runs_ended(state.active_runs_of(app).filter(|run| run.release == *release))
        }
        Work::PasswordsApplied { app } => crate::queries::passwords::applied(app, state, view),
        Work::OldPasswordsUnused { app } => {
            let first_new =
                crate::queries::passwords::last_change(app, state).map_or(0, |it| it.next_id);
            runs_ended(state.active_runs_of(app).filter(|run| run.id.0 < first_new))
        }
        Work::Ended { id } => match state.operations.get(id).and_then(|it| it.current_step()) {
            Some((_, step)) => Progress::Waiting(step.name.clone()),
            None => runs_ended(state.active_runs().filter(|run| run.operation == Some(*id))),
        },
    }
}

fn certified(domain: &str, after: u64, state: &State) -> Progress {
    let Some(record) = state.certificates.get(domain) else {
        return Progress::Failed(Failure::new(Code::NotFound, format!("{domain} was removed")));
    };
    match &record.trouble {
        _ if record.version > after => Progress::Reached,
        Some(trouble) => Progress::Failed(
            Failure::new(Code::Unreachable, format!("there is no new certificate for {domain}"))
                .because(&trouble.why)
                .next("`ctl cert ls` shows when the request will be retried"),
        ),
        None => Progress::Waiting("waiting for the certificate authority".to_owned()),
    }
}

/// Edges that are down do it before they serve again.
fn purged(state: &State, view: &View) -> Progress {
    let last = state.purges.back().map_or(0, |purge| purge.index);
    let late = state.nodes.values().filter(|node| {
        let told = view.soft.get(&node.id).filter(|_| view.is_up(node.id));
        told.is_some_and(|told| told.purged < last)
    });
    let late: Vec<&str> = late.map(|node| node.name.as_str()).collect();
    match late[..] {
        [] => Progress::Reached,
        _ => Progress::Waiting(format!("waiting for {}", late.join(", "))),
    }
}

fn database_serves(database: &str, state: &State, view: &View) -> Progress {
    let Some(record) = state.databases.get(database) else {
        let what = format!("the database {database} was removed during the operation");
        return Progress::Failed(Failure::new(Code::NotFound, what));
    };
    for (number, shard) in &record.shards {
        let told = shard.founder.and_then(|founder| view.copy(founder, shard.group));
        if let Some(problem) = told.and_then(|copy| copy.problem.clone())
            && record.kind == StoreKind::Postgres
        {
            return Progress::Waiting(problem);
        }
        if !shard.founded || view.serving_primary(shard.group).is_none() {
            return Progress::Waiting(format!("shard {number} has no primary yet"));
        }
    }
    Progress::Reached
}

fn store_switched(name: &str, state: &State, view: &View) -> Progress {
    let is_pending = state.databases.get(name).is_some_and(|store| {
        // Shards that were restored from one file have no slots until all have their schema.
        let lacks_slots = store.kind == StoreKind::Database
            && store.shards.len() > 1
            && databases::shards_told(name, view).all(|shard| shard.slots.is_empty());
        lacks_slots || !databases::staging::has_switched(store, state, view)
    });
    match is_pending {
        true => Progress::Waiting("not all nodes serve the restored data yet".to_owned()),
        false => database_serves(name, state, view),
    }
}

fn database_gone(database: &str, state: &State, view: &View) -> Progress {
    let has = |node: &&NodeRecord| {
        view.is_up(node.id) && databases::has_dropped(node.id, database, state, view)
    };
    let left: Vec<&str> = state.nodes.values().filter(has).map(|node| &*node.name).collect();
    match left.is_empty() {
        true => Progress::Reached,
        false => Progress::Waiting(format!("{} still has a replica", left.join(", "))),
    }
}

fn database_archived(database: &str, state: &State, view: &View) -> Progress {
    let Some(record) = state.databases.get(database) else {
        let what = format!("the database {database} was removed during the operation");
        return Progress::Failed(Failure::new(Code::NotFound, what));
    };
    for shard in record.shards.values() {
        let told = view.archive(shard.group).filter(|(_, told)| {
            record.archive.as_ref().is_some_and(|archive| archive.dir == told.dir)
        });
        let Some((node, archive)) = told else {
            return Progress::Waiting("no node has started archiving yet".to_owned());
        };
        let name = state.node_name(node);
        match &archive.problem {
            Some(problem) => {
                let what = format!("{name} cannot write the archive");
                return Progress::Failed(
                    Failure::new(Code::ArchiveUnusable, what).because(problem).next(format!(
                        "archiving is retried continuously; stop it with `ctl db archive \
                         {database} --off`"
                    )),
                );
            }
            None if archive.base_ms.is_none() || archive.complete_ms == 0 => {
                return Progress::Waiting(format!("{name} is writing the first base backup"));
            }
            None => {}
        }
    }
    Progress::Reached
}

fn primary_on(database: &str, shard: u32, node: NodeId, state: &State, view: &View) -> Progress {
    let found = state.databases.get(database);
    let found = found.and_then(|found| Some((found, found.shards.get(&shard)?)));
    let Some((database, record)) = found else {
        let what = format!("shard {shard} of {database} was removed during the operation");
        return Progress::Failed(Failure::new(Code::NotFound, what));
    };
    if view.is_gone(node, 0) {
        // It was there when this was planned; whoever waits hears it now, not when time is up.
        let name = state.node_name(node);
        return Progress::Failed(cannot_promote(&name, database, record, state, view));
    }
    match view.primary(record.group) {
        Some((primary, copy)) if primary == node && copy.state == CopyState::Serving => {
            Progress::Reached
        }
        Some((primary, _)) if primary == node => {
            Progress::Waiting("the replica was elected but is not serving yet".to_owned())
        }
        Some((primary, _)) => {
            Progress::Waiting(format!("{} is still the primary", state.node_name(primary)))
        }
        None => Progress::Waiting("there is no primary".to_owned()),
    }
}

fn app_is_gone(app: &str) -> Failure {
    Failure::new(Code::NotFound, format!("the app {app} was removed during the operation"))
}

/// The failure of an instance that shows that its release is bad.
/// One that was there before the operation says nothing about what it does.
fn bad_instance(instance: &InstanceRecord, state: &State, view: &View) -> Option<Failure> {
    if !instances::is_judged(instance, state) {
        return None;
    }
    let status = view.instance(instance.node, instance.id)?;
    let crashed = status.restarts >= BAD_RELEASE_RESTARTS && status.state != InstanceState::Healthy;
    if status.state != InstanceState::Failed && !crashed {
        return None;
    }
    let process = instance.process.as_deref();
    if let Some(trial) = Trial::of(&instance.app, process, state)
        && (trial.is_open || trial.is_excused || state.apps.get(&instance.app)?.want(process) == 0)
    {
        return None;
    }
    let node = state.node_name(instance.node);
    let service =
        state.apps.get(&instance.app).and_then(|it| it.service_in(instance.release, process));
    let name =
        service.map_or_else(|| instance.app.clone(), |it| format!("{}/{}", instance.app, it.0));
    let what = format!("{name} release {} did not become healthy on {node}", instance.release);
    Some(
        Failure::new(Code::AppFailed, what)
            .because(status.problem.clone().unwrap_or_default())
            .next(match state.apps.get(&instance.app).and_then(|it| it.current) {
                Some(_) => format!("see `ctl logs {name}` for details"),
                None => crate::decisions::runs::FIRST_DEPLOY_ADVICE.to_owned(),
            }),
    )
}

fn converged(app: &AppRecord, dc: &str, undoing: bool, state: &State, view: &View) -> Progress {
    let is_here = |node: NodeId| state.nodes.get(&node).is_some_and(|node| node.dc == dc);
    let layout = Layout::new(state, view);
    let groups = layout.groups_of(&app.name);
    let is_awaited = |process: Option<&str>| !is_stranded(app, process, state, view);
    let awaited = || state.instances_of(&app.name).filter(|it| is_awaited(it.process.as_deref()));
    // A process without a running predecessor can be placed in a data center that is done.
    let may_wander = |group: &&Group| {
        let healthy = group.instances.iter().filter(|it| view.is_healthy(it.node, it.id));
        group.stops_first() || (!undoing && healthy.count() < group.want as usize)
    };
    let wandering: Vec<_> = groups.iter().filter(may_wander).map(|it| it.process).collect();
    let is_covered = |node: NodeId, process: Option<&str>| {
        let is_done = |node: &NodeRecord| app.target(&node.dc) == app.target(dc);
        is_here(node)
            || (wandering.contains(&process) && state.nodes.get(&node).is_some_and(is_done))
    };
    let here = |instance: &&InstanceRecord| {
        is_covered(instance.node, instance.process.as_deref())
            && !view.is_gone(instance.node, NODE_GRACE_MS)
    };
    let fresh = |instance: &InstanceRecord| {
        !instance.drain && instances::is_on_target(instance, app, state)
    };
    // It keeps its new image, whose failure may have caused this rollback.
    let is_kept = |instance: &InstanceRecord| {
        let release =
            app.releases.get(&instance.release).filter(|it| it.manifest.project.is_some());
        release.is_some_and(|it| instance.placed_ms < it.created_ms)
    };
    // A cordoned node's instances are replaced elsewhere, so not only here. While
    // undoing, the bad ones are still what the other data centers should run.
    let mut placed = awaited().filter(|instance| {
        fresh(instance) && (!undoing || is_here(instance.node) && !is_kept(instance))
    });
    if let Some(failure) = placed.find_map(|instance| bad_instance(instance, state, view)) {
        return Progress::Failed(failure);
    }
    let (mut healthy, mut starting, mut old) = (0, 0, 0);
    for instance in awaited().filter(here) {
        if instance.retiring && instances::may_retire(instance, app, state) {
            // The autoscaler's scale-in, which no rollout waits for.
            continue;
        }
        if !fresh(instance) {
            old += 1;
        } else if view.is_healthy(instance.node, instance.id)
            || instances::is_excused(instance, state, view)
        {
            healthy += 1;
        } else if undoing && (!instances::is_judged(instance, state) || is_kept(instance)) {
            // It predates the operation, so waiting for it would only delay the next deploy.
            healthy += 1;
        } else if !instances::has_failed(instance, state, view) {
            starting += 1;
        }
    }
    let mut wanted = 0;
    for group in groups.iter().filter(|it| is_awaited(it.process)) {
        let (on, process, unplaced) = (layout.counts(group), group.process, group.unplaced);
        if unplaced > 0 {
            let of = process.map_or_else(String::new, |name| format!(" of {name}"));
            let all = group.want;
            let note = format!(
                "no node is eligible for {unplaced} of {}{of}",
                words::count(u64::from(all), "instance")
            );
            return Progress::Waiting(note);
        }
        wanted += on
            .iter()
            .filter(|(node, _)| is_covered(**node, process))
            .map(|(_, count)| count)
            .sum::<u32>();
    }
    if healthy >= wanted && starting == 0 && old == 0 {
        return Progress::Reached;
    }
    Progress::Waiting(format!("{healthy} of {wanted} healthy, {old} outdated"))
}

fn instance_count(
    app: &str,
    process: Option<&str>,
    count: u32,
    state: &State,
    view: &View,
) -> Progress {
    let layout = Layout::new(state, view);
    let group = layout.groups_of(app).iter().find(|group| group.process == process);
    let count = count + group.map_or(0, |group| group.want - group.app.want(process));
    let mut healthy = 0;
    let mut others = 0;
    for instance in state.processes_of(app, process) {
        if !instance.drain && view.is_healthy(instance.node, instance.id) {
            healthy += 1;
        } else if instance.drain || !instances::has_failed(instance, state, view) {
            others += 1;
        }
    }
    if healthy == count && others == 0 {
        return Progress::Reached;
    }
    Progress::Waiting(format!("{healthy} of {count} healthy, {others} starting or draining"))
}

fn role_on(role: Role, node: NodeId, state: &State, view: &View) -> Progress {
    if view.is_gone(node, NODE_GRACE_MS) {
        let name = state.node_name(node);
        return Progress::Failed(
            Failure::new(Code::Unreachable, format!("{name} is down")).next("start it again"),
        );
    }
    if !has_role(node, role, state, view) {
        return Progress::Waiting("not assigned yet".to_owned());
    }
    if view.is_broken(node, role) {
        let name = state.node_name(node);
        return Progress::Failed(
            Failure::new(Code::Internal, format!("the {role} role is not running on {name}"))
                .because("it crashed repeatedly")
                .next(format!("see `ctl logs {role} --node {name}`")),
        );
    }
    let changed = state.roles.get(&role).and_then(|record| record.owners.get(&node));
    match changed {
        Some(epoch) if view.applied(node) < epoch.0 => {
            Progress::Waiting("the node has not received the assignment yet".to_owned())
        }
        _ if !view.serves(node, role) => {
            Progress::Waiting(format!("the {role} role is not listening yet"))
        }
        _ if rules(role).holds_copies => scheduler::replicas_on(role, node, state, view),
        _ => Progress::Reached,
    }
}

fn role_off(role: Role, node: NodeId, state: &State, view: &View) -> Progress {
    if has_role(node, role, state, view) {
        return Progress::Waiting("still assigned".to_owned());
    }
    if rules(role).holds_copies && has_copies_of(node, role, state, view) {
        let usual = || "its replicas are still members of their replication groups".to_owned();
        return Progress::Waiting(scheduler::shortages(state, view).pop().unwrap_or_else(usual));
    }
    let here = |instance: &&InstanceRecord| instance.node == node && instance.role() == role;
    let left = state.instances.values().filter(here).count();
    if left > 0 && !view.is_gone(node, NODE_GRACE_MS) {
        return Progress::Waiting(format!(
            "{} still draining",
            words::count(left as u64, "instance")
        ));
    }
    Progress::Reached
}

fn role_count(role: Role, state: &State, view: &View) -> Progress {
    let mut want = state.role(role).want as usize;
    if rules(role).holds_copies {
        // A pool may have lost nodes since it was sized.
        let size = placement::role_owners(role, state, view).len();
        want = size.max(state.max_replica_count(role));
    }
    let mut owners = owners(role, state, view);
    if rules(role).holds_copies && owners.len() <= want {
        // A copy counts once it has everything.
        owners.retain(|node| view.serves(*node, role));
    }
    let have = owners.len();
    if have == want {
        return scheduler::replicated(role, state, view);
    }
    Progress::Waiting(format!("{have} of {want}"))
}

/// Whether it holds any that a role keeps. One of a store that was removed may be of each.
fn has_copies_of(node: NodeId, role: Role, state: &State, view: &View) -> bool {
    let is_of = |copy: &CopyStatus| {
        copy.kind != CopyKind::Witness
            && state.databases.get(&copy.database).is_none_or(|store| store.kind.role() == role)
    };
    view.is_up(node) && view.soft.get(&node).is_some_and(|soft| soft.databases.iter().any(is_of))
}
