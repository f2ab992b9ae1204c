//! This node's part of one database: its copy, and what it does for the group while it leads.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::stream::{FuturesUnordered, StreamExt};
use rung_consensus::{GroupConfig, OpenError};
use rung_control_plane::databases::MemberStep;
use rung_control_plane::databases::postgres::{Group as Seen, next_step};
use rung_host::Host;
use rung_postgres::{
    Answer, Copy, CopyConfig, Doing, Entry, Group as _, Home, Lease, Ledger, NewDatabase, Place,
    Question, Report, ServerSettings, coordinate,
};
use rung_proto::{GroupId, NodeId};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::machine::Machine;
use super::reach::{Led, Others};

const CHANGE: Duration = Duration::from_secs(10);
/// A primary that does not know for so long, and a round trip, that its copies follow it may
/// soon be replaced: that takes a second at least.
const ALONE: Duration = Duration::from_millis(800);
/// How often a primary that does not lead the group asks the other copies.
const ASK: Duration = Duration::from_millis(250);

/// How long a replica may replay nothing while its primary is ahead.
const STALL: Duration = Duration::from_secs(20);

/// What a member is to be.
pub struct MemberConfig {
    pub host: Arc<Host>,
    pub group: GroupId,
    pub database: String,
    pub home: Home,
    /// How the group begins, if this node makes it.
    pub begin: Option<Begin>,
    pub settings: ServerSettings,
}

/// How a group begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Begin {
    /// With a database that is made here.
    Make(NewDatabase),
    /// With the database that is here, after what its former group had agreed on.
    Resume(Ledger),
}

/// A database of which this node has a copy.
pub struct Member {
    pub group: rung_consensus::Group,
    pub ledger: watch::Receiver<Ledger>,
    pub copy: Arc<Copy>,
    /// Who should lead, while somebody asks for it.
    pub wish: watch::Sender<Option<NodeId>>,
    pub settings: watch::Sender<ServerSettings>,
    /// What the primary says of itself, while this node leads the group.
    primary: watch::Receiver<Report>,
    tasks: Vec<JoinHandle<()>>,
    /// A change of the members that is under way.
    step: Mutex<Option<JoinHandle<()>>>,
    /// While it holds no other copy is the primary, if this one is.
    pub lease: Arc<Lease>,
    /// How long it holds after a majority was with this copy.
    alone: Duration,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Member {
    /// Takes part in the group of a database.
    pub async fn open(config: MemberConfig) -> Result<Self, OpenError> {
        let MemberConfig { host, group: id, database, home, begin, settings } = config;
        let settings = watch::Sender::new(settings);
        let timing = host.settings.timing();
        let alone = ALONE + timing.round_trip();
        let mut group = GroupConfig::new(id, format!("postgres/{database}"));
        (group.heartbeat, group.election) = (timing.heartbeat(), timing.election());
        let ledger = watch::Sender::new(Ledger::default());
        let (machine, ledger) = (Machine(ledger.clone()), ledger.subscribe());
        let group = match begin.is_some() && !host.consensus.has_replica(id) {
            true => host.consensus.create(group, machine, &[host.id].into()).await?,
            false => host.consensus.open(group, machine).await?,
        };
        let voters = watch::Sender::new(group.status().borrow().voters.clone());
        let copy = Arc::new(Copy::start(CopyConfig {
            home,
            database,
            me: host.id,
            create: match begin {
                Some(Begin::Make(new)) => Some(new),
                _ => None,
            },
            settings: settings.subscribe(),
            stall_timeout: STALL,
            ledger: ledger.clone(),
            voters: voters.subscribe(),
            cluster: Arc::new(Others { host: Arc::clone(&host), group: id }),
        }));
        let wish = watch::Sender::new(None);
        let primary = watch::Sender::new(Report::default());
        let led = || Led { host: Arc::clone(&host), group: group.clone(), copy: Arc::clone(&copy) };
        let (said, lease) = (primary.subscribe(), Arc::new(Lease::default()));
        let tasks = vec![
            tokio::spawn(tell_voters(group.clone(), voters)),
            tokio::spawn(lead(led(), ledger.clone(), wish.subscribe(), primary, begin)),
            tokio::spawn(ask_for_lease(led(), ledger.clone(), Arc::clone(&lease), alone)),
        ];
        let step = Mutex::default();
        Ok(Self { group, ledger, copy, wish, settings, primary: said, tasks, step, lease, alone })
    }

    pub fn report(&self) -> Report {
        self.copy.report().borrow().clone()
    }

    /// Whether this node would know if another one had become the primary.
    pub fn is_current(&self) -> bool {
        let with_it = {
            let (status, now) = (self.group.status(), Instant::now());
            let status = status.borrow();
            match status.voters.len() {
                0 | 1 => Some(now),
                _ => status.quorum_acknowledged.map(tokio::time::Instant::into_std),
            }
        };
        if let Some(with_it) = with_it {
            self.lease.extend(with_it + self.alone);
        }
        self.lease.set_suspended(self.copy.report().borrow().commits_stall);
        self.lease.holds()
    }

    /// Whether this node leads the group.
    pub fn leads(&self) -> bool {
        self.group.status().borrow().is_leader()
    }

    /// Takes the next step towards the copies that are wanted, if this node leads the group.
    /// `open` are the nodes that take part, `following` those that get the primary's log. Gives
    /// the node that should lead first.
    pub fn change_members(
        &self,
        wanted: &BTreeSet<NodeId>,
        open: BTreeSet<NodeId>,
        following: BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let mut under_way = self.step.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.leads() || under_way.as_ref().is_some_and(|step| !step.is_finished()) {
            return None;
        }
        let status = self.group.status().borrow().clone();
        let seen = Seen {
            primary: self.ledger.borrow().current().map(|term| term.node),
            voters: status.voters,
            learners: status.learners,
            changing: status.changing,
            waited_for: waited_for(&self.primary.borrow()),
            open,
            following,
        };
        let step = next_step(wanted, &seen)?;
        if let MemberStep::HandOver(node) = step {
            return Some(node);
        }
        *under_way = Some(tokio::spawn(take(step, self.group.clone())));
        None
    }

    /// Ends the copy's server, and waits until it is gone.
    pub async fn stop(&self) {
        self.copy.stop().await;
    }
}

/// Takes a step. Errors are logged: the next look tries again, or something else.
async fn take(step: MemberStep, group: rung_consensus::Group) {
    let result = match &step {
        MemberStep::AddLearner(node) => group.add_learner(*node, CHANGE).await,
        MemberStep::RemoveLearner(node) => group.remove_learner(*node, CHANGE).await,
        MemberStep::ChangeVoters(voters) => group.change_voters(voters, CHANGE).await,
        MemberStep::HandOver(_) => Ok(()),
    };
    let name = &group.config().name;
    match result {
        Ok(()) => tracing::info!(role = "db", name, ?step, "the copies of a database changed"),
        Err(error) => tracing::warn!(role = "db", name, ?step, %error, "copies did not change"),
    }
}

async fn tell_voters(group: rung_consensus::Group, voters: watch::Sender<BTreeSet<NodeId>>) {
    let mut status = group.status();
    loop {
        let now = status.borrow_and_update().voters.clone();
        voters.send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
        if status.changed().await.is_err() {
            return;
        }
    }
}

/// Does what the leader of the group owes it, whenever this node is that.
async fn lead(
    led: Led,
    ledger: watch::Receiver<Ledger>,
    wish: watch::Receiver<Option<NodeId>>,
    primary: watch::Sender<Report>,
    begin: Option<Begin>,
) {
    let mut status = led.group.status();
    loop {
        if status.wait_for(|status| status.is_leader()).await.is_err() {
            return;
        }
        let has_begun = ledger.borrow().current().is_some();
        let first = match &begin {
            Some(Begin::Make(_)) if !has_begun => {
                Some(Entry::Appoint { number: 1, node: led.host.id, from: Place::default() })
            }
            Some(Begin::Resume(ledger)) if !has_begun => {
                Some(Entry::Resume { ledger: ledger.clone() })
            }
            _ => None,
        };
        if let Some(first) = first {
            let _ = timeout(CHANGE, led.propose(first)).await;
        }
        let mut ended = status.clone();
        tokio::select! {
            () = coordinate(&led, ledger.clone(), wish.clone(), &primary) => return,
            ended = ended.wait_for(|status| !status.is_leader()) => {
                if ended.is_err() {
                    return;
                }
            }
        }
    }
}

/// Sees to it that the lease of a primary holds whose group another node leads. What it hears
/// of that node may be old; what others answer is from after the question.
async fn ask_for_lease(
    led: Led,
    mut ledger: watch::Receiver<Ledger>,
    lease: Arc<Lease>,
    alone: Duration,
) {
    loop {
        // One that has just been appointed needs it at once.
        tokio::select! {
            Ok(()) = ledger.changed() => {}
            () = sleep(ASK) => {}
        }
        let term = ledger.borrow().current().filter(|it| it.node == led.host.id).cloned();
        let (Some(term), false) = (term, led.group.status().borrow().is_leader()) else { continue };
        let asked = Instant::now();
        let voters = led.voters();
        let others = voters.iter().filter(|node| **node != led.host.id);
        let mut answers: FuturesUnordered<_> =
            others.map(|node| led.ask(*node, Question::Report)).collect();
        let mut with_it = 1;
        let told = async {
            while with_it * 2 <= voters.len()
                && let Some(answer) = answers.next().await
            {
                let is_with_it =
                    matches!(answer, Ok(Answer::Report(report)) if report.is_with(term.number));
                with_it += usize::from(is_with_it);
            }
        };
        if timeout(alone, told).await.is_ok() && with_it * 2 > voters.len() {
            lease.extend(asked + alone);
        }
    }
}

/// For which copies a commit waits, as a primary says.
fn waited_for(report: &Report) -> BTreeSet<NodeId> {
    match &report.doing {
        Doing::Leads { voters, .. } => voters.clone(),
        _ => BTreeSet::new(),
    }
}
