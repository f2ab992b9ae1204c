//! An open replica: its Raft group and the actors that run beside it.

pub mod archiver;
pub mod claims;
pub mod cuts;
pub mod endpoints;
pub mod error;
pub mod handle;
pub mod lease;
pub mod manager;
pub mod peers;

pub mod recover;
pub mod replica;
pub mod route;
pub mod scratch;
pub mod settings;
pub mod state_machine;
pub mod status;
pub mod thread;
pub mod uploader;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rung_api::ArchiveSetting;
use rung_api::soft::{ArchiveStatus, CopyKind, CopyState, CopyStatus};
use rung_backup::Target;
use rung_consensus::{Group, GroupConfig, OpenError};
use rung_control_plane::decisions::databases::{MemberStep, postgres as plan};
use rung_control_plane::queries::databases::postgres::{primary_server, rollout};
use rung_control_plane::queries::lifecycle::copy_rate;
use rung_control_plane::queries::links::CutLinks;
use rung_control_plane::queries::upgrade::preferred_primary;
use rung_control_plane::state::{DatabaseRecord, ShardRecord};
use rung_host::Host;
use rung_postgres::{
    Answer, CoordinatorConfig, Doing, Entry, Home, Lease, Ledger, NewDatabase, Place,
    PositionProbe, Problem, Question, Report, RequestError, ServerConfig, ServerHandle,
    ServerSettings, Term, UploadStatus, coordinator,
};
use rung_proto::{GroupId, NodeId};
use rung_runtime::{Child, Context, set_if_different};
use rung_storage::supervisor::Observed;
use rung_storage::supervisor::replica::{Reconcile, log_step, take_step};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, spawn_blocking};

use crate::member::handle::Replicas;
use crate::member::peers::{Peers, WalSource};
use crate::member::state_machine::LedgerMachine;
use crate::member::thread::Thread;

/// How long a replica may replay nothing while its primary is ahead.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
const CHILD_STOP_TIMEOUT: Duration = Duration::from_secs(25);
/// How often the files are inspected while the server's report does not change.
const INSPECT_INTERVAL: Duration = Duration::from_secs(1);

/// How this node creates a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Begin {
    /// With a new database.
    Create(NewDatabase),
    /// With the database that is here, and the ledger of its previous generation.
    Resume(Ledger),
}

/// The state of a replica's data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Files {
    pub is_complete: bool,
    pub major: Option<u32>,
}

/// A handle to an open replica.
#[derive(Clone)]
pub struct Member {
    /// The catalog of the local server, for measurements.
    pub catalog: Arc<rung_postgres_proxy::CatalogCache>,
    pub group: Group,
    pub home: Home,
    pub server: ServerHandle,
    pub ledger: watch::Receiver<Ledger>,
    /// While it holds, no other replica can have become the primary.
    pub lease: Arc<Lease>,
    pub files: watch::Receiver<Files>,
    /// Present while this node writes the archive.
    pub archive: watch::Receiver<Option<ArchiveStatus>>,
    /// The status of the latest uploader of the off-site backup.
    pub uploads: watch::Sender<watch::Receiver<UploadStatus>>,
    pub upload_now: Arc<Notify>,
    /// Open between two requests of a cut.
    pub probe: watch::Sender<Option<PositionProbe>>,
    /// Whether the primary, when it last served, had announced a restart in place.
    pub awaits_restart: watch::Sender<bool>,
}

impl Member {
    pub fn report(&self) -> Report {
        self.server.current_report()
    }

    /// Handles a coordinator's request. A stale replica is sealed, but does not count.
    pub async fn answer(&self, question: Question) -> Result<Answer, RequestError> {
        match self.server.answer(question).await? {
            Answer::Sealed(_) | Answer::Rewinding { .. } if self.report().is_stale => {
                Err(Problem::Unavailable("its disk has lost writes").into())
            }
            answer => Ok(answer),
        }
    }

    pub fn is_primary(&self) -> bool {
        matches!(self.report().doing, Doing::Leads { .. })
    }

    pub fn term(&self) -> Option<Term> {
        self.ledger.borrow().current().cloned()
    }

    /// 0 before the first term.
    pub fn term_number(&self) -> u64 {
        self.term().map_or(0, |term| term.number)
    }
}

/// Opens the Raft group of a database, or creates it. Not cancel safe.
pub async fn open_group(
    host: Arc<Host>,
    database: String,
    id: GroupId,
    may_create: bool,
) -> Result<(Group, watch::Receiver<Ledger>), OpenError> {
    // An actor that was killed during its stop has left it open.
    host.consensus.close(id).await;
    let timing = host.settings.timing();
    let mut config = GroupConfig::new(id, format!("postgres/{database}"));
    (config.heartbeat, config.election) = (timing.heartbeat(), timing.election());
    let (sender, ledger) = watch::channel(Ledger::default());
    let group = match may_create && !host.consensus.has_replica(id) {
        true => {
            host.consensus.forget_removal(id).await?;
            host.consensus.create(config, LedgerMachine(sender), &[host.id].into()).await?
        }
        false => match host.consensus.open(config.clone(), LedgerMachine(sender.clone())).await {
            Err(OpenError::Damaged { what, .. })
                if host.view().serving_primary(id).is_some_and(|node| node != host.id) =>
            {
                host.report_damage(&database, &what, true);
                host.consensus.remove(id).await?;
                host.consensus.open(config, LedgerMachine(sender)).await?
            }
            opened => opened?,
        },
    };
    Ok((group, ledger))
}

/// What the replica's actor owns while the replica is open.
pub struct OpenReplica {
    pub member: Member,
    host: Arc<Host>,
    replicas: Replicas,
    settings: watch::Sender<ServerSettings>,
    /// The node that the coordinator should switch over to.
    preferred: watch::Sender<Option<NodeId>>,
    /// The primary's report, while this node leads the group.
    primary: watch::Receiver<Report>,
    archive: watch::Sender<Option<ArchiveStatus>>,
    /// The membership change in progress.
    step: Option<AbortHandle>,
    forwarders: [AbortHandle; 3],
    archiver: Option<(ArchiveSetting, Child)>,
    uploader: Option<((Target, Option<u32>), Child)>,
    coordinator: Child,
    /// Present if the database runs Citus.
    endpoints: Option<Child>,
    lease: Child,
    server: Child,
    /// Runs the server's actor and the archiver.
    thread: Thread,
}

impl OpenReplica {
    pub fn start(
        replicas: &Replicas,
        database: &str,
        (group, ledger): (Group, watch::Receiver<Ledger>),
        begin: Option<Begin>,
        settings: ServerSettings,
        thread: Thread,
        cx: &Context<Reconcile>,
    ) -> Self {
        let (host, home) = (Arc::clone(&replicas.host), replicas.home(group.id()));
        let (create, first_entry) = match begin {
            Some(Begin::Create(new)) => (
                Some(new),
                Some(Entry::Appoint { number: 1, node: host.id, from: Place::default() }),
            ),
            Some(Begin::Resume(ledger)) => (None, Some(Entry::Resume { ledger })),
            None => (None, None),
        };
        let voters = watch::Sender::new(group.status().borrow().voters.clone());
        let (settings, is_leader) = (watch::Sender::new(settings), watch::Sender::new(false));
        let state = host.control.state();
        let shard =
            crate::member::handle::shards(&state).find(|(.., shard)| shard.group == group.id());
        let config = ServerConfig {
            copy_rate: shard.and_then(|(.., shard)| copy_rate(shard, &state, &host.view())),
            home: home.clone(),
            database: database.to_owned(),
            me: host.id,
            create,
            settings: settings.subscribe(),
            stall_timeout: STALL_TIMEOUT,
            ledger: ledger.clone(),
            voters: voters.subscribe(),
            reversions: host.storage_health.reversions.subscribe(),
            scrub: host
                .settings
                .scrub_every_ms
                .map(|ms| (Duration::from_millis(ms), host.settings.scrub_rate << 20)),
            cluster: Arc::new(WalSource { host: Arc::clone(&host), group: group.id() }),
            relay_runtime: Handle::current(),
        };
        let (server, server_spec) = ServerHandle::new("server", config);
        let (files, archive) = (watch::Sender::default(), watch::Sender::default());
        let member = Member {
            group,
            home,
            server,
            ledger,
            lease: Arc::default(),
            catalog: Arc::default(),
            files: files.subscribe(),
            archive: archive.subscribe(),
            uploads: watch::Sender::new(watch::Sender::default().subscribe()),
            upload_now: Arc::default(),
            probe: watch::Sender::default(),
            awaits_restart: watch::Sender::default(),
        };
        let (preferred, primary) = (watch::Sender::default(), watch::Sender::default());
        let coordinator = coordinator(CoordinatorConfig {
            group: Arc::new(Peers { host: Arc::clone(&host), member: member.clone() }),
            is_leader: is_leader.subscribe(),
            ledger: member.ledger.clone(),
            first_entry,
            preferred: preferred.subscribe(),
            primary: primary.clone(),
        });
        Self {
            forwarders: [
                cx.spawn(forward_status(member.group.clone(), voters, is_leader)),
                cx.spawn(forward_changes(replicas.clone(), member.clone())),
                cx.spawn(inspect_files(replicas.clone(), member.clone(), files)),
            ],
            server: cx.child(server_spec.on(thread.handle())),
            lease: cx.child(lease::spec(replicas, &member)),
            coordinator: cx.child(coordinator),
            archiver: None,
            uploader: None,
            replicas: replicas.clone(),
            step: None,
            endpoints: None,
            primary: primary.subscribe(),
            member,
            host,
            settings,
            preferred,
            archive,
            thread,
        }
    }

    /// Applies the control state: settings, members, the preferred primary and the backups.
    pub fn follow(
        &mut self,
        database: &DatabaseRecord,
        shard: &ShardRecord,
        now: &Observed,
        cx: &Context<Reconcile>,
    ) {
        if database.postgres.citus.is_some() && self.endpoints.is_none() {
            self.endpoints =
                Some(cx.child(endpoints::spec(&self.replicas, database, &self.member)));
        }
        self.settings.send_replace(settings::wanted(
            self.host.id,
            database,
            shard.group,
            &now.state,
            &now.view,
        ));
        if let Some(primary) = primary_server(shard.group, &now.view) {
            let restarts = primary.immovable.as_ref().is_some_and(|it| it.restarts_in_place);
            self.member.awaits_restart.send_replace(restarts);
        }
        let heir = rollout::heir(database, shard.group, &now.state, &now.view);
        let preferred = heir.or_else(|| preferred_primary(shard, &now.state, &now.view));
        let preferred = self.change_members(shard, now, cx).or(preferred);
        set_if_different(&self.preferred, preferred);
        if database.is_inactive() {
            return;
        }
        let setting =
            database.archive.as_ref().filter(|_| self.may_read_wal(self.archiver.is_some()));
        if self.archiver.as_ref().map(|(running, _)| running) != setting {
            self.archiver = setting.map(|setting| {
                let spec = archiver::spec(&database.name, &self.member, setting, &self.archive);
                (setting.clone(), cx.child(spec.on(self.thread.handle())))
            });
        }
        let target = self.replicas.storage.backups.target().borrow().clone();
        let number = database.postgres.citus.is_some().then(|| database.shard_number(shard));
        let target = target.map(|target| (target, number));
        let target = target.filter(|_| self.may_read_wal(self.uploader.is_some()));
        if self.uploader.as_ref().map(|(running, _)| running) != target.as_ref() {
            self.uploader = target.map(|target| {
                let spec =
                    uploader::spec(&self.replicas, &target.0, database, number, &self.member);
                (target, cx.child(spec))
            });
        }
    }

    /// An archiver or uploader starts on a serving primary. It continues through a new term on the same
    /// server, and through the last commits before a switchover.
    fn may_read_wal(&self, is_running: bool) -> bool {
        let report = self.member.report();
        let is_appointed = self.member.term().is_some_and(|term| term.node == self.host.id);
        let may_continue = is_appointed && report.problem.is_none() && report.doing != Doing::Holds;
        matches!(report.doing, Doing::Leads { .. }) || is_running && may_continue
    }

    /// As the group's leader, takes one step at a time toward the wanted members. Returns the node
    /// that must become the primary before the next step.
    fn change_members(
        &mut self,
        shard: &ShardRecord,
        Observed { state, view, .. }: &Observed,
        cx: &Context<Reconcile>,
    ) -> Option<NodeId> {
        let status = self.member.group.status().borrow().clone();
        if !status.is_leader() || self.step.as_ref().is_some_and(|step| !step.is_finished()) {
            return None;
        }
        let nodes_where = |test: &dyn Fn(&CopyStatus) -> bool| -> BTreeSet<NodeId> {
            let up = state.nodes.keys().copied().filter(|node| view.is_up(*node));
            up.filter(|node| view.copy(*node, shard.group).is_some_and(test)).collect()
        };
        let streaming = (CopyKind::Replica, CopyState::Serving, self.member.term_number());
        let primary = self.primary.borrow().doing.clone();
        let group = plan::Group {
            primary: self.member.term().map(|term| term.node),
            voters: status.voters,
            learners: status.learners,
            changing: status.changing,
            waited_for: match primary {
                Doing::Leads { voters, .. } => voters,
                _ => BTreeSet::new(),
            },
            open: nodes_where(&|_| true),
            following: nodes_where(&|it| (it.kind, it.state, it.epoch) == streaming),
        };
        // A replica learns of a new primary only from the group's leader.
        let is_open = |node| group.open.contains(&node);
        if !group.changing
            && let Some(node) =
                CutLinks::of(view).better_leader(self.host.id, &group.voters, is_open)
        {
            let transfer = change(MemberStep::HandOver(node), self.member.group.clone());
            self.step = Some(cx.spawn(transfer));
            return None;
        }
        match plan::next_step(
            &rung_control_plane::queries::databases::postgres::copies(shard, state, view),
            &group,
        )? {
            MemberStep::HandOver(node) => Some(node),
            step => {
                self.step = Some(cx.spawn(change(step, self.member.group.clone())));
                None
            }
        }
    }

    /// Stops the children and closes the group. Not cancel safe.
    pub async fn close(self) {
        self.forwarders.iter().chain(&self.step).for_each(AbortHandle::abort);
        let archiver = self.archiver.map(|(_, archiver)| archiver);
        let uploader = self.uploader.map(|(_, uploader)| uploader);
        let others = [self.coordinator, self.lease].into_iter().chain(archiver).chain(uploader);
        join_all(others.map(|child| child.stop(CHILD_STOP_TIMEOUT))).await;
        self.server.stop(CHILD_STOP_TIMEOUT).await;
        join_all(self.endpoints.map(|child| child.stop(CHILD_STOP_TIMEOUT))).await;
        self.host.consensus.close(self.member.group.id()).await;
        drop(self.thread);
    }
}

async fn change(step: MemberStep, group: Group) {
    log_step(&step, &group, take_step(&step, &group).await);
}

/// Extracts the voters and the leadership from a status that changes with every heartbeat.
async fn forward_status(
    group: Group,
    voters: watch::Sender<BTreeSet<NodeId>>,
    is_leader: watch::Sender<bool>,
) {
    let mut status = group.status();
    status.mark_changed();
    while status.changed().await.is_ok() {
        let now = status.borrow_and_update();
        set_if_different(&voters, now.voters.clone());
        set_if_different(&is_leader, now.is_leader());
    }
    is_leader.send_replace(false);
}

/// Clients find a new primary through the manager, so this never waits for the replica's actor.
async fn forward_changes(replicas: Replicas, Member { server, mut ledger, .. }: Member) {
    let mut report = server.report();
    loop {
        replicas.mark_changed();
        tokio::select! {
            Ok(()) = report.changed() => {}
            Ok(()) = ledger.changed() => {}
            else => return,
        }
    }
}

async fn inspect_files(replicas: Replicas, member: Member, files: watch::Sender<Files>) {
    let mut report = member.server.report();
    loop {
        let home = member.home.clone();
        let inspect = move || Files { is_complete: home.is_whole(), major: home.major().ok() };
        if spawn_blocking(inspect).await.is_ok_and(|now| set_if_different(&files, now)) {
            replicas.mark_changed();
        }
        tokio::select! {
            changed = report.changed() => if changed.is_err() { return },
            () = rung_sched::tick(INSPECT_INTERVAL) => {}
        }
    }
}
