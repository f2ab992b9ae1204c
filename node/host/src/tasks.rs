//! What runs on every node for as long as it does, whatever roles it has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rung_consensus::{GroupRole, GroupStatus};
use rung_membership::MemberState;
use rung_proto::format::FORMAT;
use rung_proto::{Failure, NodeId, Role, encoding};
use rung_runtime::{ChildSpec, Shutdown, TaskResult};
use tokio::time::timeout;

use crate::host::{CONTACTS_FILE, Host, OUTDATED, stored_contacts};
use crate::leader::Leader;
use crate::protocol::{Contact, LeaderRequest};
use crate::{certificates, control_recovery, follow, kept_logs, request_actors, role_actor, seed};

/// How often the machine is measured.
const MEASURE: Duration = Duration::from_secs(5);
/// What changes is written to disk this much later, all at once.
const GATHER: Duration = Duration::from_millis(500);
/// How often a replica asks whether it still is one.
const ASK_MEMBERS: Duration = Duration::from_secs(3);
/// How soon the leader is told again of a start that it does not know yet.
const ANNOUNCE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// The actors that every node has.
pub(crate) fn specs(node: &Arc<Host>) -> Vec<ChildSpec> {
    let mut control = request_actors::specs(node);
    control.extend([
        task(node, "leader", |node| async move {
            let leader = Leader {
                node: node.id,
                control: node.control.clone(),
                membership: node.membership.clone(),
                soft: node.soft.clone(),
                scaling: node.leader_requests.scaling.clone(),
            };
            leader.run().await;
            Ok(())
        }),
        task(node, "follow", follow_control),
        task(node, "replica", watch_replica),
        task(node, "generations", control_recovery::follow_generations),
    ]);
    let mut specs = vec![
        ChildSpec::group(role_actor::name(Role::Control), control).role(Role::Control),
        task(node, "peers", follow_members),
        task(node, "remember", remember),
        task(node, "host", measure),
        task(node, "kept-logs", kept_logs::run),
        task(node, "announce", announce),
        task(node, "certificate", certificates::run),
        task(node, "releases", |node| async move {
            let control = node.control.clone();
            node.bundles.clone().keep_releases(control).await;
            Ok(())
        }),
    ];
    if node.seed.is_some() {
        specs.push(task(node, "seed", seed::run).transient());
    }
    specs
}

fn task<F>(
    node: &Arc<Host>,
    name: &str,
    run: impl Fn(Arc<Host>) -> F + Send + Sync + 'static,
) -> ChildSpec
where
    F: Future<Output = TaskResult> + Send + 'static,
{
    let node = Arc::clone(node);
    endless(name, move || run(Arc::clone(&node)))
}

/// A task that has nothing to put in order: it ends as soon as it shall.
pub fn endless<F>(name: &str, task: impl Fn() -> F + Send + Sync + 'static) -> ChildSpec
where
    F: Future<Output = TaskResult> + Send + 'static,
{
    ChildSpec::task(name, move |mut shutdown: Shutdown| {
        let running = task();
        async move {
            tokio::select! {
                result = running => result,
                () = shutdown.requested() => Ok(()),
            }
        }
    })
}

async fn follow_control(node: Arc<Host>) -> TaskResult {
    let membership = node.membership.clone();
    let known = move || membership.view().active().map(|member| member.node).collect();
    follow::run(node.control.clone(), node.mesh.clone(), node.id, known).await;
    Ok(())
}

/// Gives up a replica that the group does not know any more: this node was
/// replaced while it was down, or the leader that opened it died before it was
/// added, or its farewell was lost. Its own log cannot tell, so it asks.
async fn watch_replica(node: Arc<Host>) -> TaskResult {
    // Where the replica was when it was first said to be none any more.
    let mut doubted: Option<GroupStatus> = None;
    loop {
        tokio::time::sleep(ASK_MEMBERS).await;
        let Some(group) = node.control.group() else {
            doubted = None;
            continue;
        };
        let status = group.status().borrow().clone();
        if let GroupRole::Stopped(why) = &status.role
            && node.control.published().is_outdated()
        {
            // The log stays for the version that can read it.
            tracing::error!(why, "this Rung is too old for the control log; it only follows");
            node.control.rest().await;
            node.report_broken(Role::Control, OUTDATED.to_owned());
            continue;
        }
        if let GroupRole::Stopped(why) = status.role {
            // It neither votes nor follows any more; a start finds out what is
            // on the disk.
            tracing::error!(why, "the control group has stopped on this node; the process ends");
            std::process::exit(1);
        }
        if status.is_leader() || node.is_member().await != Some(false) {
            doubted = None;
            continue;
        }
        // Said twice, with nothing received between: it is not being added now,
        // so nobody counts on what it has.
        let unchanged = doubted
            .as_ref()
            .is_some_and(|before| (before.term, before.last) == (status.term, status.last));
        if !unchanged {
            doubted = Some(status);
            continue;
        }
        tracing::info!("the control group goes on without this node; it follows again");
        node.control.leave_group().await?;
        node.report_mended(Role::Control);
        doubted = None;
    }
}

async fn follow_members(node: Arc<Host>) -> TaskResult {
    let mut members = node.membership.watch();
    let mut state = node.control.watch_state();
    let mut closed = BTreeSet::new();
    let mut down = BTreeSet::new();
    loop {
        let view = members.borrow_and_update().clone();
        if let Some(other) = view.superseded_by {
            // Two processes with one identity would both be believed.
            tracing::error!(%other, "a later start of this node runs elsewhere; this one ends");
            std::process::exit(1);
        }
        node.soft.follow_membership(&view);
        let now_down: BTreeSet<NodeId> = view
            .members
            .values()
            .filter(|it| it.state == MemberState::Down)
            .map(|it| it.node)
            .collect();
        // What its processes have begun here ends now, and not when its connections time out:
        // others may wait for a lock of a transaction.
        now_down.difference(&down).for_each(|node_down| node.mesh.disconnect(*node_down));
        down = now_down;
        let now = state.borrow_and_update().clone();
        node.soft.speak(now.format);
        let removed = now.removed.clone();
        if removed.contains_key(&node.id) {
            tracing::error!("this node was removed from the cluster; the process ends");
            std::process::exit(1);
        }
        for gone in removed.into_keys().filter(|gone| closed.insert(*gone)) {
            node.membership.remove(gone);
            node.mesh.remove_peer(gone);
        }
        tokio::select! {
            changed = members.changed() => changed?,
            changed = state.changed() => changed?,
        }
    }
}

/// Writes down what a start without any voter or peer alive needs.
async fn remember(node: Arc<Host>) -> TaskResult {
    let mut state = node.control.watch_state();
    let mut members = node.membership.watch();
    // A start that ends before anybody was heard of must not forget whom to ask.
    let mut contacts: BTreeMap<NodeId, Contact> =
        stored_contacts(&node.data).into_iter().map(|contact| (contact.node, contact)).collect();
    loop {
        let now = state.borrow_and_update().clone();
        for member in members.borrow_and_update().members.values() {
            let contact = Contact {
                node: member.node,
                mesh: member.address,
                incarnation: member.incarnation,
            };
            contacts.insert(member.node, contact);
        }
        // Before the state is known, nobody can be said not to belong to it.
        if now.index > 0 {
            contacts.retain(|id, _| now.nodes.contains_key(id));
        }
        let known: Vec<Contact> = contacts.values().cloned().collect();
        let here = Arc::clone(&node);
        let written = tokio::task::spawn_blocking(move || -> Result<(), Failure> {
            here.data.mark_format(now.format)?;
            here.data.write_private(follow::STATE_FILE, &encoding::encode(&*now))?;
            here.data.write_private(CONTACTS_FILE, &encoding::encode(&known))
        });
        if let Err(failure) = written.await? {
            tracing::warn!(%failure, "the last known state could not be kept");
        }
        tokio::select! {
            changed = state.changed() => changed?,
            changed = members.changed() => changed?,
        }
        tokio::time::sleep(GATHER).await;
    }
}

async fn measure(node: Arc<Host>) -> TaskResult {
    let mut sampler = rung_admin::host::Sampler::new(node.data.path());
    loop {
        let host = sampler.sample();
        let actors = node.actors.status();
        node.soft.update(|mine| {
            match host {
                Ok(host) => mine.host = host,
                Err(error) => tracing::debug!(%error, "the machine could not be measured"),
            }
            mine.actors = actors;
        });
        tokio::time::sleep(MEASURE).await;
    }
}

/// Tells the leader where this start of the node is, until it knows.
async fn announce(node: Arc<Host>) -> TaskResult {
    let request = LeaderRequest::Started {
        node: node.id,
        incarnation: node.incarnation,
        mesh: node.addresses.mesh,
        admin: node.addresses.admin,
        public: node.addresses.public,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        format: FORMAT,
    };
    let mut state = node.control.watch_state();
    let mut pause = ANNOUNCE.0;
    loop {
        let known = state
            .borrow_and_update()
            .nodes
            .get(&node.id)
            .is_some_and(|record| record.incarnation >= node.incarnation);
        if known {
            state.changed().await?;
            continue;
        }
        if let Err(failure) = node.ask_leader(&request).await {
            tracing::debug!(%failure, "the leader does not know of this start yet");
        }
        // A node that follows late must not fill the log by repeating itself.
        let known = state.wait_for(|state| {
            let record = state.nodes.get(&node.id);
            record.is_some_and(|record| record.incarnation >= node.incarnation)
        });
        let _ = timeout(pause, known).await;
        pause = (pause * 2).min(ANNOUNCE.1);
    }
}
