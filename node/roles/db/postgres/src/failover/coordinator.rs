//! What whoever leads a database's group does: it sees to it that there is a primary.
//!
//! Before another copy is appointed, a majority has promised to take nothing more from the
//! old primary. Every acknowledged commit is on a majority, so one of those has it.

mod actor;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use rung_proto::NodeId;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::failover::ledger::{Entry, Ledger, Place, Term};
use crate::failover::protocol::{Answer, Doing, Question, Report, RequestError, Sealed};

pub use actor::{CoordinatorConfig, coordinator};

/// How often the primary is looked at, and one that is being promoted, for which clients wait.
const LOOK: Duration = Duration::from_millis(50);
const LOOK_SOON: Duration = Duration::from_millis(5);
/// How long one that says nothing is waited for.
const SILENT: Duration = Duration::from_secs(1);
/// How long one that lives may take to take clients again.
const WORKS: Duration = Duration::from_secs(5);
/// How long the answer to a question may take, and to one for which a server must end or
/// replay.
const ANSWER: Duration = Duration::from_millis(500);
const LONG_ANSWER: Duration = Duration::from_secs(25);
/// How often copies are asked whether they wait for a term that does not come.
const RECALL: Duration = Duration::from_secs(1);
/// A primary that has not answered by then may be gone.
const QUIET: Duration = Duration::from_millis(75);
/// How long the others are waited for once a majority has promised.
const STRAGGLERS: Duration = Duration::from_millis(100);
/// And the one that is to take over: without it clients would have waited for nothing.
const HEIR: Duration = Duration::from_secs(1);
/// Clients are served for so long before a hand-over is tried again that ended with another copy.
const RESPITE: Duration = Duration::from_secs(3);

/// The group of a database, in the eyes of the node that leads it.
pub trait Group: Send + Sync + 'static {
    fn voters(&self) -> BTreeSet<NodeId>;

    /// How long a primary serves reads after a majority has confirmed its term.
    fn lease(&self) -> Duration;

    /// Adds an entry to the ledger, and says whether it was in time.
    fn propose(&self, entry: Entry) -> BoxFuture<'_, Result<bool, RequestError>>;

    /// Asks the copy on a node.
    fn ask(&self, node: NodeId, question: Question) -> BoxFuture<'_, Result<Answer, RequestError>>;

    /// Whether a node's machine says that its process has ended.
    fn is_gone(&self, node: NodeId) -> BoxFuture<'_, bool>;

    /// Whether the primary has announced that it restarts in place.
    fn awaits_restart(&self) -> bool {
        false
    }

    /// This node and its replica's report, if changes of that can be awaited.
    fn local_report(&self) -> Option<(NodeId, watch::Receiver<Report>)> {
        None
    }
}

/// What the primary says. If it says nothing, whether it is gone for certain.
async fn look_at(group: &dyn Group, node: NodeId) -> (Option<Report>, bool) {
    let gone = async {
        loop {
            sleep(QUIET).await;
            if group.is_gone(node).await {
                return;
            }
        }
    };
    tokio::select! {
        report = ask_report(group, node) => match report {
            None => (None, group.is_gone(node).await),
            report => (report, false),
        },
        () = gone => (None, true),
    }
}

async fn ask_report(group: &dyn Group, node: NodeId) -> Option<Report> {
    match timeout(ANSWER + rung_sched::allowance(), group.ask(node, Question::Report)).await {
        Ok(Ok(Answer::Report(report))) => Some(report),
        _ => None,
    }
}

/// Has the copies follow that have promised themselves to a later term, while the primary of
/// this one goes on. Says whether all follow.
async fn recall_copies(group: &dyn Group, term: &Term) -> bool {
    let voters = group.voters();
    let others = voters.iter().filter(|node| **node != term.node);
    let reports = join_all(others.map(|node| ask_report(group, *node))).await;
    let holds = |report: &Report| report.doing == Doing::Holds;
    if term.fork.is_some() && reports.iter().flatten().any(holds) {
        let error = group.propose(Entry::Keep { number: term.number + 1 }).await.err();
        let term = term.number;
        tracing::info!(role = "db", term, ?error, "replicas are waiting for an aborted term");
        return false;
    }
    reports.iter().all(Option::is_some)
}

/// A copy that follows and has room on its disk.
async fn with_room(group: &dyn Group, term: &Term) -> Option<NodeId> {
    let voters = group.voters();
    let others = voters.iter().filter(|node| **node != term.node);
    let reports = join_all(others.map(async |node| (*node, ask_report(group, *node).await))).await;
    let can_lead = |report: Report| can_lead(&report, term, false);
    reports.into_iter().find_map(|(node, report)| report.is_some_and(can_lead).then_some(node))
}

/// Whether a copy can take over from a primary that `is_full` or not: one without room would
/// only give the lead back to one that has some.
fn can_lead(report: &Report, term: &Term, is_full: bool) -> bool {
    report.doing == Doing::Follows { term: term.number }
        && (is_full || !report.is_full)
        && !report.is_damaged
        && report.defect.is_none()
}

/// Another copy takes the lead while all is well: the old primary ends first, so that nobody
/// lacks anything. Gives the copy that is appointed, which is another one if that fails meanwhile.
async fn hand_over(group: &dyn Group, ledger: &Ledger, term: &Term, to: NodeId) -> NodeId {
    let step_down = Question::StepDown { term: term.number + 1 };
    let may_serve = match timeout(LONG_ANSWER, group.ask(term.node, step_down)).await {
        Ok(Ok(Answer::Stays)) => return term.node,
        answer => !matches!(answer, Ok(Ok(_))),
    };
    loop {
        // All that are reached have the same, so the others need not be waited for.
        let sealed = seal(group, &group.voters(), term, may_serve, Some(to)).await;
        if let Some(next) = appoint(group, &sealed, ledger, term, Some(to)).await {
            return next;
        }
        sleep(LOOK).await;
    }
}

/// Appoints the copy that has the most, once a majority takes nothing more from the old
/// primary. Says whether that was done.
async fn replace(
    group: &dyn Group,
    ledger: &Ledger,
    term: &Term,
    wish: Option<NodeId>,
    is_gone: bool,
    may_serve: bool,
) -> bool {
    let mut asked = group.voters();
    if is_gone {
        asked.remove(&term.node);
    }
    let sealed = seal(group, &asked, term, may_serve, None).await;
    appoint(group, &sealed, ledger, term, wish).await.is_some()
}

/// Gives the copy that is to lead the next term, if one was appointed.
async fn appoint(
    group: &dyn Group,
    seals: &Seals,
    ledger: &Ledger,
    term: &Term,
    wish: Option<NodeId>,
) -> Option<NodeId> {
    let Seals { sealed, floors } = seals;
    tracing::debug!(role = "db", ?sealed, "fenced replicas from the old primary");
    let voters = group.voters().len();
    let entry =
        choose(sealed, floors, voters, ledger, term, wish).or_else(|| keep(sealed, term))?;
    let next = if let Entry::Appoint { node, .. } = entry { node } else { term.node };
    tracing::info!(role = "db", ?entry, ?sealed, "selected the primary for the next term");
    group.propose(entry).await.ok().map(|_| next)
}

/// The responses of the replicas that accept no more WAL from the old primary.
#[derive(Default)]
struct Seals {
    sealed: Vec<(NodeId, Sealed)>,
    /// One for each replica that is being rewound; see [`Answer::Rewinding`].
    floors: Vec<Place>,
}

/// Fences these replicas from the primary of `term`, and outlasts its lease if it `may_serve`.
/// Returns once a majority of the voters is sealed, and `heir` if there is one.
async fn seal(
    group: &dyn Group,
    asked: &BTreeSet<NodeId>,
    term: &Term,
    may_serve: bool,
    heir: Option<NodeId>,
) -> Seals {
    let voters = group.voters();
    let ask = |node: NodeId| async move {
        let lease = if may_serve && node != term.node { group.lease() } else { Duration::ZERO };
        (node, group.ask(node, Question::Seal { term: term.number + 1, lease }).await)
    };
    let mut asked: FuturesUnordered<_> = asked.iter().map(|node| ask(*node)).collect();
    let mut seals = Seals::default();
    loop {
        let Seals { sealed, floors } = &mut seals;
        // Floors do not shorten the wait: the replica that reaches them may be the slow one.
        let is_majority = sealed.len() * 2 > voters.len();
        if is_majority && sealed.iter().any(|(node, _)| Some(*node) == heir) {
            return seals;
        }
        let patience = match heir {
            _ if !is_majority && (sealed.len() + floors.len()) * 2 > voters.len() => WORKS,
            _ if !is_majority => LONG_ANSWER,
            Some(_) => HEIR,
            None => STRAGGLERS,
        };
        match timeout(patience, asked.next()).await {
            Ok(Some((node, Ok(Answer::Sealed(it))))) => sealed.push((node, it)),
            Ok(Some((_, Ok(Answer::Rewinding { floor })))) => floors.push(floor),
            Ok(Some((node, Err(why)))) => {
                tracing::debug!(role = "db", %node, %why, "a replica did not report its LSN");
            }
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => return seals,
        }
    }
}

/// The copy to appoint: the one that has the most of what a majority says, and of equal ones
/// the one that is wished for. One that is unfit leads only until another has its WAL.
fn choose(
    sealed: &[(NodeId, Sealed)],
    floors: &[Place],
    voters: usize,
    ledger: &Ledger,
    term: &Term,
    wish: Option<NodeId>,
) -> Option<Entry> {
    let most = sealed.iter().map(|(_, it)| ledger.shared(it.place).0).max()?;
    let covered = floors.iter().filter(|floor| **floor <= most).count();
    if (sealed.len() + covered) * 2 <= voters {
        return None;
    }
    let number = term.number + 1;
    let goes_on = |(node, it): &&(NodeId, Sealed)| {
        *node == term.node
            && (it.leads || it.place.timeline == term.timeline && term.fork.is_none())
    };
    if sealed.iter().any(|it| goes_on(&it)) {
        return Some(Entry::Keep { number });
    }
    let able = |(_, it): &&(NodeId, Sealed)| ledger.shared(it.place) == (most, true);
    let best =
        sealed.iter().filter(able).max_by_key(|(node, it)| (!it.is_unfit, Some(*node) == wish))?;
    Some(Entry::Appoint { number, node: best.0, from: most })
}

/// Lets the current primary continue when no other can be appointed. It has every acknowledged
/// commit, so this needs no majority of seals, and replicas can be repaired only from a primary.
fn keep(sealed: &[(NodeId, Sealed)], term: &Term) -> Option<Entry> {
    let (_, primary) = sealed.iter().find(|(node, _)| *node == term.node)?;
    let is_intact = match term.fork {
        // A replica that is ahead proves that the primary's disk has lost WAL.
        Some(_) => {
            primary.place.timeline == term.timeline
                && (primary.leads || sealed.iter().all(|(_, it)| it.place <= primary.place))
        }
        None => primary.place.timeline == term.timeline || primary.place == term.from,
    };
    is_intact.then_some(Entry::Keep { number: term.number + 1 })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rung_runtime::{Actors, Supervisor};

    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    /// A group whose primary is well, and a copy that has promised itself to a term.
    struct Promised {
        ledger: watch::Sender<Ledger>,
        promise: u64,
    }

    impl Group for Promised {
        fn voters(&self) -> BTreeSet<NodeId> {
            [A, B].into()
        }

        fn lease(&self) -> Duration {
            Duration::ZERO
        }

        fn propose(&self, entry: Entry) -> BoxFuture<'_, Result<bool, RequestError>> {
            Box::pin(async move { Ok(self.ledger.send_if_modified(|it| it.apply(&entry))) })
        }

        fn ask(
            &self,
            node: NodeId,
            question: Question,
        ) -> BoxFuture<'_, Result<Answer, RequestError>> {
            assert_eq!(question, Question::Report, "the primary is well");
            let term = self.ledger.borrow().current().unwrap().number;
            let doing = match node {
                A => Doing::Leads { term, voters: self.voters() },
                _ if self.promise > term => Doing::Holds,
                _ => Doing::Follows { term },
            };
            Box::pin(async move { Ok(Answer::Report(Report { doing, ..Report::default() })) })
        }

        fn is_gone(&self, _: NodeId) -> BoxFuture<'_, bool> {
            Box::pin(std::future::ready(false))
        }
    }

    #[tokio::test]
    async fn a_copy_that_has_promised_itself_to_a_term_that_never_came_follows_again() {
        let (ledger, _) = ledger(false);
        let group = Arc::new(Promised { ledger: watch::Sender::new(ledger), promise: 2 });
        let (is_leader, mut terms) = (watch::Sender::new(true), group.ledger.subscribe());
        let spec = coordinator(CoordinatorConfig {
            group: group.clone(),
            is_leader: is_leader.subscribe(),
            ledger: terms.clone(),
            first_entry: None,
            preferred: watch::channel(None).1,
            primary: watch::Sender::default(),
        });
        let _coordinator = Supervisor::root(Actors::new()).spawn(spec, |_| {});
        let follows = terms.wait_for(|it| it.current().unwrap().number == group.promise);
        let follows = timeout(WORKS, follows).await;
        assert_eq!(follows.unwrap().unwrap().current().unwrap().node, A);
    }

    fn place(timeline: u32, position: u64) -> Place {
        Place { timeline, position }
    }

    fn sealed(node: NodeId, timeline: u32, position: u64) -> (NodeId, Sealed) {
        (node, Sealed { place: place(timeline, position), leads: false, is_unfit: false })
    }

    /// A leads; B was appointed next if `unbegun`.
    fn ledger(unbegun: bool) -> (Ledger, Term) {
        let mut ledger = Ledger::default();
        ledger.apply(&Entry::Appoint { number: 1, node: A, from: place(0, 0) });
        if unbegun {
            ledger.apply(&Entry::Appoint { number: 2, node: B, from: place(1, 100) });
        }
        let term = ledger.current().unwrap().clone();
        (ledger, term)
    }

    #[test]
    fn a_copy_without_room_leads_only_if_the_primary_has_none_either() {
        let (_, term) = ledger(false);
        let doing = Doing::Follows { term: term.number };
        let full = Report { doing, is_full: true, ..Report::default() };
        assert!(can_lead(&full, &term, true) && !can_lead(&full, &term, false));
        assert!(can_lead(&Report { is_full: false, ..full }, &term, false));
    }

    #[test]
    fn the_copy_that_has_the_most_is_appointed_by_a_majority_alone() {
        let (ledger, term) = ledger(false);
        let choose = |sealed: &[_], wish| choose(sealed, &[], 3, &ledger, &term, wish);
        assert_eq!(choose(&[sealed(B, 1, 100)], None), None);
        let appoint = |node| Some(Entry::Appoint { number: 2, node, from: place(1, 100) });
        assert_eq!(choose(&[sealed(B, 1, 90), sealed(C, 1, 100)], Some(B)), appoint(C));
        for wish in [B, C] {
            let both = [sealed(B, 1, 100), sealed(C, 1, 100)];
            assert_eq!(choose(&both, Some(wish)), appoint(wish));
        }
        let mut primary = sealed(A, 1, 50);
        primary.1.leads = true;
        let keep = Some(Entry::Keep { number: 2 });
        assert_eq!(choose(&[primary, sealed(B, 1, 40)], Some(B)), keep);
    }

    #[test]
    fn an_unfit_replica_is_appointed_only_if_no_other_has_its_commits() {
        let (ledger, term) = ledger(false);
        let unfit = (B, Sealed { is_unfit: true, ..sealed(B, 1, 100).1 });
        for (position, node) in [(100, C), (99, B)] {
            let chosen = choose(&[sealed(C, 1, position), unfit], &[], 3, &ledger, &term, Some(B));
            assert_eq!(chosen, Some(Entry::Appoint { number: 2, node, from: place(1, 100) }));
        }
    }

    #[test]
    fn a_rewinding_replica_counts_only_for_a_candidate_that_has_reached_its_floor() {
        let (mut ledger, _) = ledger(true);
        ledger.apply(&Entry::Began { number: 2, fork: 100 });
        let term = ledger.current().unwrap().clone();
        let choose = |candidate| choose(&[candidate], &[term.from], 3, &ledger, &term, None);
        assert_eq!(choose(sealed(C, 1, 99)), None);
        let appoint = Entry::Appoint { number: 3, node: C, from: place(2, 150) };
        assert_eq!(choose(sealed(C, 2, 150)), Some(appoint));
    }

    #[test]
    fn without_a_majority_only_an_intact_primary_continues() {
        let (_, term) = ledger(false);
        assert_eq!(keep(&[sealed(A, 1, 100)], &term), Some(Entry::Keep { number: 2 }));
        assert_eq!(keep(&[sealed(B, 1, 100)], &term), None);
        assert_eq!(keep(&[sealed(A, 1, 90), sealed(B, 1, 100)], &term), None);
    }

    #[test]
    fn a_copy_that_was_promoted_and_never_began_counts_for_what_others_can_have_too() {
        let (ledger, term) = ledger(true);
        let choose = |sealed: &[_]| choose(sealed, &[], 3, &ledger, &term, None);
        // B goes on where it is.
        assert_eq!(choose(&[sealed(B, 2, 105), sealed(C, 1, 90)]), Some(Entry::Keep { number: 3 }));
        let appoint = Some(Entry::Appoint { number: 3, node: A, from: place(1, 120) });
        assert_eq!(choose(&[sealed(A, 1, 120), sealed(C, 1, 90)]), appoint);
        // A later term was appointed: what B has alone is known by what it began from.
        let mut ledger = ledger.clone();
        ledger.apply(&Entry::Appoint { number: 3, node: A, from: place(1, 100) });
        let term = ledger.current().unwrap().clone();
        let late = [sealed(B, 2, 105), sealed(C, 1, 90)];
        assert_eq!(super::choose(&late, &[], 3, &ledger, &term, None), None);
    }
}
