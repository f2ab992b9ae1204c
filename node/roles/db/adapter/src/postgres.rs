//! The databases on PostgreSQL: this node has the copies that the control state wants here,
//! and knows where the others are.

pub mod archives;
pub mod backup;
mod machine;
mod member;
pub mod moving;
mod reach;
mod recover;
pub mod settings;
pub mod statements;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rung_control_plane::databases::postgres as plan;
use rung_control_plane::state::{DatabaseRecord, ShardRecord, StoreKind};
use rung_control_plane::{State, View};
use rung_db::{PostgresPlace, PostgresPlaces};
use rung_host::Host;
use rung_host::doctor::finding;
use rung_postgres::{Doing, Home, NewDatabase, installed};
use rung_proto::api::{Finding, Severity};
use rung_proto::soft::{CopyKind, CopyState, CopyStatus, LogPlace, PostgresServer};
use rung_proto::{Code, Failure, GroupId, NodeId, Role, encoding};
use rung_runtime::TaskResult;
use rung_transport::{CallRefusal, IncomingCall};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::DbRole;
use member::{Begin, Member, MemberConfig};
use reach::{Asked, Told};

/// How often to look even when nothing rang: somebody may have installed PostgreSQL.
const LOOK_AGAIN: Duration = Duration::from_secs(2);
/// How often it is looked whether a copy may have been left alone.
const LOOK: Duration = Duration::from_millis(100);
/// How long a start waits to hear what has become of its copies.
const HOLD_BACK: Duration = Duration::from_secs(1);
/// Where their files are, under the data directory.
const DIRECTORY: &str = "pg";

/// The copies of this node.
#[derive(Default)]
pub struct Servers {
    members: Mutex<Members>,
    /// Rung when one of them is otherwise than before.
    changed: Arc<Notify>,
    places: watch::Sender<Arc<PostgresPlaces>>,
    /// Those that this node writes.
    archives: Mutex<BTreeMap<GroupId, archives::Work>>,
}

#[derive(Default)]
struct Members {
    open: BTreeMap<GroupId, Arc<Member>>,
    /// The node ends: nothing is started any more.
    is_over: bool,
}

impl Servers {
    fn lock(&self) -> MutexGuard<'_, Members> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn archives(&self) -> MutexGuard<'_, BTreeMap<GroupId, archives::Work>> {
        self.archives.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Where all databases on PostgreSQL are.
    pub fn places(&self) -> watch::Receiver<Arc<PostgresPlaces>> {
        self.places.subscribe()
    }

    /// Stops them for good.
    pub async fn stop(&self) {
        let members = {
            let mut members = self.lock();
            members.is_over = true;
            std::mem::take(&mut members.open)
        };
        join_all(members.values().map(|member| member.stop())).await;
    }

    fn member(&self, group: GroupId) -> Option<Arc<Member>> {
        self.lock().open.get(&group).cloned()
    }

    fn put(&self, group: GroupId, member: Member) {
        let member = Arc::new(member);
        tokio::spawn(tell_changes(Arc::downgrade(&member), Arc::clone(&self.changed)));
        let mut members = self.lock();
        if !members.is_over {
            members.open.insert(group, member);
        }
    }
}

/// Rings when a copy is otherwise than before, for as long as it is there.
async fn tell_changes(member: Weak<Member>, changed: Arc<Notify>) {
    let watched = member.upgrade().map(|it| (it.copy.report(), it.ledger.clone()));
    let Some((mut report, mut ledger)) = watched else { return };
    let mut was_current = None;
    while let Some(is_current) = member.upgrade().map(|member| member.is_current()) {
        if was_current.replace(is_current) != Some(is_current) {
            changed.notify_one();
        }
        tokio::select! {
            Ok(()) = report.changed() => changed.notify_one(),
            Ok(()) = ledger.changed() => changed.notify_one(),
            () = sleep(LOOK) => {}
        }
    }
}

/// Answers the node that leads a database's group, or one that collects statistics.
pub async fn answer(role: Arc<DbRole>, call: IncomingCall) -> Result<Bytes, CallRefusal> {
    if let Ok(statements::Request { statements: limit }) = encoding::decode(&call.body) {
        return Ok(Bytes::from(encoding::encode(&statements::here(&role, limit).await)));
    }
    let asked: Asked = encoding::decode(&call.body).map_err(|error| {
        Failure::new(Code::Usage, "a call of another node cannot be read").because(error)
    })?;
    let answer = match role.servers.member(asked.group) {
        Some(member) => member.copy.answer(asked.question).await,
        None => Err("it has no copy".to_owned()),
    };
    Ok(Bytes::from(encoding::encode(&Told(answer))))
}

/// Runs for as long as the node does.
pub async fn run(role: Arc<DbRole>) -> TaskResult {
    let host = &role.host;
    let mut state = host.control.watch_state();
    let mut members = host.membership.watch();
    let mut others = host.soft.watch_others();
    // A copy of a generation that is over must not be elected by others that come back with
    // it. Without a majority of the control group that is not waited for.
    let _ = timeout(HOLD_BACK, state.wait_for(|state| is_current(host, state))).await;
    loop {
        let now = state.borrow_and_update().clone();
        members.mark_unchanged();
        others.mark_unchanged();
        let versions = tokio::task::spawn_blocking(installed).await?;
        let versions: Vec<u32> = versions.iter().map(|version| version.major).collect();
        host.soft.update(|mine| mine.postgres = versions);
        let view = host.view();
        for (database, shard) in shards(&now) {
            let done = match &shard.recovery {
                Some(recovery) => recover::take_part(&role, database, shard, recovery).await,
                None => follow(&role, database, shard, &now, &view).await,
            };
            let done = match done {
                Ok(()) => recover::end_former(&role, database, shard).await,
                failed => failed,
            };
            if let Err(failure) = done {
                let database = &database.name;
                tracing::warn!(role = "db", database, %failure, "a copy is not as it should be");
            }
        }
        delete_dropped(&role, &now).await;
        let servers = servers(&role, &now);
        host.soft.update(|mine| mine.postgres_servers = servers);
        role.storage.tell_also(copies(&role, &now));
        let places = places(&role, &now, &host.view());
        role.servers.places.send_if_modified(|known| {
            let differs = **known != places;
            if differs {
                *known = Arc::new(places);
            }
            differs
        });
        tokio::select! {
            changed = state.changed() => changed?,
            changed = members.changed() => changed?,
            changed = others.changed() => changed?,
            () = role.servers.changed.notified() => {}
            () = sleep(LOOK_AGAIN) => {}
        }
    }
}

fn shards(state: &State) -> impl Iterator<Item = (&DatabaseRecord, &ShardRecord)> {
    let databases = state.stores(StoreKind::Postgres);
    databases.flat_map(|database| database.shards.values().map(move |shard| (database, shard)))
}

fn home(host: &Host, group: GroupId) -> Home {
    Home::new(host.data.join(DIRECTORY).join(group.0.to_string()))
}

/// Whether a control state knows of this start. An older one may not know yet that a database
/// was made, or by whom, or that a generation is over.
fn is_current(host: &Host, state: &State) -> bool {
    state.nodes.get(&host.id).is_some_and(|me| me.incarnation >= host.incarnation)
}

/// Opens this node's part of a database's group.
async fn open(
    role: &DbRole,
    database: &DatabaseRecord,
    group: GroupId,
    begin: Option<Begin>,
) -> Result<(), Failure> {
    let host = Arc::clone(&role.host);
    let home = home(&host, group);
    let settings = settings::wanted(host.id, database, &host.view());
    let database = database.name.clone();
    let config = MemberConfig { host, group, database, home, begin, settings };
    let member = Member::open(config).await.map_err(|error| {
        Failure::new(Code::DiskFailed, "a copy cannot be opened").because(error)
    })?;
    role.servers.put(group, member);
    Ok(())
}

/// Takes part in a database's group or leaves it, as the control state says.
async fn follow(
    role: &DbRole,
    database: &DatabaseRecord,
    shard: &ShardRecord,
    state: &State,
    view: &View,
) -> Result<(), Failure> {
    let (host, group) = (&role.host, shard.group);
    let wanted = plan::copies(shard, state, view);
    let member = role.servers.member(group);
    let seen = Seen {
        is_member: member.is_some(),
        is_current: is_current(host, state),
        has_log: host.consensus.has_replica(group),
        is_wanted: wanted.contains(&host.id),
        may_leave: member.as_ref().is_some_and(|member| may_leave(host.id, member, group, view)),
    };
    match (todo(host.id, shard, seen), member) {
        (Todo::Open { founds }, _) => {
            let major = plan::best_major(host.id, state, view).map(|(_, major)| major);
            let new = NewDatabase { major, locale: database.postgres.locale };
            open(role, database, group, founds.then_some(Begin::Make(new))).await?;
        }
        (Todo::Leave, _) => remove(role, group).await?,
        (Todo::TakePart, Some(member)) => {
            member.settings.send_replace(settings::wanted(host.id, database, view));
            let term = member.ledger.borrow().current().map_or(0, |term| term.number);
            let told = |test: &dyn Fn(&CopyStatus) -> bool| -> BTreeSet<NodeId> {
                let up = state.nodes.keys().copied().filter(|node| view.is_up(*node));
                up.filter(|node| view.copy(*node, group).is_some_and(test)).collect()
            };
            let follows = |copy: &CopyStatus| {
                copy.kind == CopyKind::Replica
                    && copy.state == CopyState::Serving
                    && copy.epoch == term
            };
            let next = member.change_members(&wanted, told(&|_| true), told(&follows));
            let wish = next.or(shard.preferred);
            member.wish.send_if_modified(|known| std::mem::replace(known, wish) != wish);
        }
        _ => {}
    }
    Ok(())
}

/// Ends this node's part of a database, and removes what it has of it.
async fn remove(role: &DbRole, group: GroupId) -> Result<(), Failure> {
    let failed = |error: &dyn std::fmt::Display| {
        Failure::new(Code::DiskFailed, "a copy cannot be removed").because(error)
    };
    let member = role.servers.lock().open.remove(&group);
    if let Some(member) = member {
        member.stop().await;
    }
    if role.host.consensus.has_replica(group) {
        role.host.consensus.remove(group).await.map_err(|error| failed(&error))?;
    }
    let home = home(&role.host, group);
    let removed = tokio::task::spawn_blocking(move || home.remove()).await;
    removed.map_err(|error| failed(&error))?.map_err(|error| failed(&error))
}

/// Deletes copies of databases that were removed, also those that were off then.
async fn delete_dropped(role: &DbRole, state: &State) {
    for (group, database) in &state.dropped {
        let is_here =
            role.servers.member(*group).is_some() || home(&role.host, *group).path().exists();
        if !is_here {
            continue;
        }
        match remove(role, *group).await {
            Ok(()) => tracing::info!(role = "db", database, "a removed database was deleted"),
            Err(failure) => {
                tracing::warn!(role = "db", database, %failure, "a copy cannot be deleted");
            }
        }
    }
}

/// What this node knows about its part of a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Seen {
    is_member: bool,
    is_current: bool,
    has_log: bool,
    is_wanted: bool,
    may_leave: bool,
}

/// What a node does about a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Todo {
    Open { founds: bool },
    TakePart,
    Leave,
    Nothing,
}

fn todo(me: NodeId, shard: &ShardRecord, seen: Seen) -> Todo {
    let founds = shard.founder == Some(me) && !shard.founded;
    match (seen.is_member, shard.founded) {
        // Once it has begun, its log says what it is.
        (false, _) if seen.has_log => Todo::Open { founds },
        (false, false) if founds && seen.is_current => Todo::Open { founds },
        (false, true) if seen.is_wanted && seen.is_current => Todo::Open { founds },
        (true, false) if !founds && seen.is_current => Todo::Leave,
        (true, true) if !seen.is_wanted && seen.may_leave => Todo::Leave,
        (true, _) => Todo::TakePart,
        (false, _) => Todo::Nothing,
    }
}

/// A copy goes only when a primary that is not older than what the copy knows says that this
/// node is no member.
fn may_leave(me: NodeId, member: &Member, group: GroupId, view: &View) -> bool {
    let term = member.ledger.borrow().current().map_or(0, |term| term.number);
    view.primary(group).is_some_and(|(node, primary)| {
        let is_member = primary.voters.contains(&me) || primary.learners.contains(&me);
        node != me && !is_member && primary.epoch >= term && term > 0
    })
}

/// The versions and settings of this node's servers, for the other nodes.
fn servers(role: &DbRole, state: &State) -> Vec<PostgresServer> {
    let server = |group| {
        let settings = role.servers.member(group)?.report().settings;
        Some(PostgresServer { group, major: home(&role.host, group).major().ok()?, settings })
    };
    shards(state).filter_map(|(_, shard)| server(shard.group)).collect()
}

/// What this node says of its copies to the others.
fn copies(role: &DbRole, state: &State) -> Vec<CopyStatus> {
    let copy = |database, group, generation| {
        let member = role.servers.member(group)?;
        let archive = role.servers.archives().get(&group).map(archives::Work::status);
        let is_whole = home(&role.host, group).is_whole();
        Some(CopyStatus { archive, ..copy(database, generation, is_whole, &member) })
    };
    let copies = shards(state).flat_map(|(database, shard)| {
        let recovery = shard.recovery.as_ref();
        let next = recovery.and_then(|it| copy(database, it.group, it.generation));
        let stopped = recovery.and_then(|it| recover::status(role, database, shard, it));
        let current = stopped.or_else(|| copy(database, shard.group, shard.generation));
        next.into_iter().chain(current)
    });
    copies.collect()
}

fn copy(database: &DatabaseRecord, generation: u64, is_whole: bool, member: &Member) -> CopyStatus {
    let (report, status) = (member.report(), member.group.status().borrow().clone());
    let (kind, state) = match (&report.doing, &report.problem) {
        (Doing::Leads { .. }, _) => (CopyKind::Primary, CopyState::Serving),
        (Doing::Follows { .. }, _) => (CopyKind::Replica, CopyState::Serving),
        (_, None) => (CopyKind::Replica, CopyState::CatchingUp),
        (_, Some(_)) => (CopyKind::Replica, CopyState::Stopped),
    };
    let term = member.ledger.borrow().current().cloned();
    let last = term.as_ref().filter(|_| is_whole);
    CopyStatus {
        database: database.name.clone(),
        shard: 0,
        group: member.group.id(),
        kind,
        state,
        generation,
        epoch: term.as_ref().map_or(0, |term| term.number),
        sequence: report.position,
        lag_ms: (kind == CopyKind::Primary).then_some(0),
        voters: status.voters.into_iter().collect(),
        learners: status.learners.into_iter().collect(),
        problem: report.problem,
        snapshot_bytes: 0,
        last: last.map(|it| LogPlace { term: it.timeline.into(), index: report.position }),
        sealed: None,
        archive: None,
        scrub: None,
    }
}

/// Where the databases are. One that nobody has made yet takes no clients.
fn places(role: &DbRole, state: &State, view: &View) -> PostgresPlaces {
    let place = |shard: &ShardRecord| {
        let member = role.servers.member(shard.group);
        let term = member.as_ref().and_then(|member| member.ledger.borrow().current().cloned());
        let term = term.filter(|term| term.node == role.host.id && term.fork.is_some());
        // One that is cut off would be read as it was.
        let is_current = member.as_ref().is_some_and(|member| member.is_current());
        let lease = member.as_ref().map(|member| Arc::clone(&member.lease));
        let doing = member.map(|it| it.report().doing);
        let leads = matches!(doing, Some(Doing::Leads { .. }));
        let follows = matches!(doing, Some(Doing::Follows { .. })) && shard.founded;
        let primary = view.primary(shard.group).filter(|_| shard.founded);
        let problem = match (shard.founded, primary) {
            (false, _) => Some("it is being made"),
            (true, None) => Some("it has no primary"),
            (true, Some(_)) => None,
        };
        PostgresPlace {
            group: shard.group,
            node: primary.map(|(node, _)| node),
            socket: term.as_ref().map(|_| home(&role.host, shard.group).socket()),
            term: term.map_or(0, |term| term.number),
            serves: leads && is_current && shard.founded,
            lease,
            problem: problem.map(str::to_owned),
            reads_at: match follows {
                true => Some(role.host.id),
                false if leads => None,
                false => copy_nearby(role.host.id, shard.group, state, view),
            },
            copy: follows.then(|| home(&role.host, shard.group).socket()),
        }
    };
    shards(state).map(|(database, shard)| (database.name.clone(), place(shard))).collect()
}

/// The node from whose copy another one reads that has none: in its own data center if
/// possible, and not the same for all.
fn copy_nearby(me: NodeId, group: GroupId, state: &State, view: &View) -> Option<NodeId> {
    let (_, primary) = view.primary(group)?;
    let dc = |node: NodeId| state.nodes.get(&node).map(|node| &node.dc);
    let follows = |node: &NodeId| {
        view.is_up(*node)
            && view.copy(*node, group).is_some_and(|copy| {
                copy.kind == CopyKind::Replica
                    && copy.state == CopyState::Serving
                    && copy.epoch == primary.epoch
            })
    };
    let copies = state.nodes.keys().copied().filter(follows);
    copies.min_by_key(|node| (dc(*node) != dc(me), node.0 ^ me.0))
}

/// Nodes that have or should have a replica, and lack its major version of PostgreSQL.
pub fn findings(state: &State, view: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (database, shard) in shards(state) {
        let (name, major) = (&database.name, plan::major(shard.group, view));
        let version = major.map_or_else(String::new, |major| format!(" {major}"));
        let package = major.map_or_else(String::new, |major| format!("-{major}"));
        let next = format!("there, as root: {}{package}", plan::INSTALL);
        for record in state.nodes.values().filter(|node| view.is_up(node.id)) {
            let (node, soft) = (&record.name, view.soft.get(&record.id));
            let Some(soft) = soft.filter(|_| !plan::can_run(record.id, shard, view)) else {
                continue;
            };
            if view.copy(record.id, shard.group).is_some() {
                let what =
                    format!("{node} has a copy of {name} and no PostgreSQL{version} to serve it");
                findings.push(finding(Severity::Problem, "databases", what, &next));
            } else if state.owns(record.id, Role::Db) && !soft.postgres.is_empty() {
                let what =
                    format!("{node} gets no replica of {name}: it lacks PostgreSQL{version}");
                findings.push(finding(Severity::Warning, "databases", what, &next));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);

    fn shard(founder: u64, founded: bool) -> ShardRecord {
        ShardRecord {
            group: GroupId(7),
            founder: Some(NodeId(founder)),
            founded,
            witness: None,
            preferred: None,
            generation: 1,
            recovery: None,
            retired: Vec::new(),
            slots: Vec::new(),
        }
    }

    #[test]
    fn a_database_is_made_only_by_whom_the_newest_state_says_and_once() {
        let todo = |founder, founded, seen| todo(ME, &shard(founder, founded), seen);
        let nothing = Seen::default();
        let current = Seen { is_current: true, ..nothing };
        assert_eq!(todo(1, false, current), Todo::Open { founds: true });
        assert_eq!(todo(1, false, nothing), Todo::Nothing, "it may have been made long ago");
        assert_eq!(todo(1, true, current), Todo::Nothing, "it is no copy any more");
        let wanted = Seen { is_wanted: true, ..current };
        assert_eq!(todo(1, true, wanted), Todo::Open { founds: false });
        let has_log = Seen { has_log: true, ..nothing };
        assert_eq!(todo(2, true, has_log), Todo::Open { founds: false });
        let member = Seen { is_member: true, ..current };
        assert_eq!(todo(2, false, member), Todo::Leave, "another one makes it");
        assert_eq!(todo(2, true, member), Todo::TakePart);
        assert_eq!(todo(2, true, Seen { may_leave: true, ..member }), Todo::Leave);
        let stays = Seen { may_leave: true, is_wanted: true, ..member };
        assert_eq!(todo(2, true, stays), Todo::TakePart);
    }
}
