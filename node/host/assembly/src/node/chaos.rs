//! Faults that an operator makes on purpose, to see what the cluster does about them:
//! `ctl chaos`. Only nodes that were started with `--simulate-links` take part.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rung_api::{ChaosDone, Fault, FaultRequest};
use rung_control_plane::state::{NodeRecord, State};
use rung_host::Host;
use rung_host::cluster::protocol::service;
use rung_proto::{Code, Failure, NodeId, encoding};
use rung_runtime::{CrashError, Task};
use rung_transport::{CallError, CallRefusal, Lane, LinkShape};
use rustix::process::Signal;

/// No fault lasts longer, so that one that was forgotten ends.
const LONGEST_MS: u64 = 3_600_000;
/// How long another node may take to answer.
const ANSWER: Duration = Duration::from_secs(3);
/// Whoever asked hears of it before the node is gone.
const LAST_WORDS: Duration = Duration::from_millis(100);

/// What this node does to its own links now.
#[derive(Default)]
pub struct Chaos {
    allowed: bool,
    /// What ends the shape of the links to a data center.
    ends: Mutex<BTreeMap<String, Task<()>>>,
}

impl Chaos {
    pub fn new(allowed: bool) -> Self {
        Self { allowed, ends: Mutex::default() }
    }

    /// Does on this node what a fault takes.
    pub fn apply(&self, host: &Arc<Host>, request: &FaultRequest) -> Result<(), Failure> {
        if !self.allowed {
            let name = host.name();
            return Err(Failure::new(
                Code::Precondition,
                format!("fault injection is disabled on {name}"),
            )
            .next("start it with `rungd --simulate-links`"));
        }
        tracing::warn!(fault = ?request.fault, by = request.requested_by, "injecting a fault");
        let lasts = Duration::from_millis(request.for_ms.min(LONGEST_MS));
        match &request.fault {
            Fault::Link { between, delay_ms, loss, bytes_per_second, cut } => {
                let shape = LinkShape {
                    delay_ms: *delay_ms,
                    loss: *loss,
                    bandwidth: *bytes_per_second,
                    cut: *cut,
                };
                for dc in others(between, &host.settings.dc) {
                    self.shape(host, dc, Some((shape, lasts)));
                }
                Ok(())
            }
            Fault::Heal { between } => {
                for dc in others(between, &host.settings.dc) {
                    self.shape(host, dc, None);
                }
                Ok(())
            }
            Fault::Kill { .. } => {
                host.tasks.spawn(async {
                    tokio::time::sleep(LAST_WORDS).await;
                    let _ = rustix::process::kill_process(rustix::process::getpid(), Signal::KILL);
                });
                Ok(())
            }
            Fault::Pause { .. } => pause(lasts),
            Fault::StallDisk { .. } => {
                host.wal.stall_syncs(lasts);
                Ok(())
            }
            Fault::Crash { actor, .. } => host.actors.crash(actor).map_err(|error| {
                let (code, next) = match error {
                    CrashError::NotFound(_) => {
                        (Code::NotFound, "`ctl top --tree` lists the actors")
                    }
                    CrashError::Ambiguous { .. } => (Code::Usage, "specify one of these paths"),
                    CrashError::Restarting(_) => (Code::Precondition, "try again in a moment"),
                };
                let what = format!("no actor was crashed on {}", host.name());
                Failure::new(code, what).because(error).next(next)
            }),
        }
    }

    fn shape(&self, host: &Arc<Host>, dc: &str, shape: Option<(LinkShape, Duration)>) {
        host.mesh.shape(dc, shape.map(|(shape, _)| shape));
        let end = shape.map(|(_, lasts)| {
            let (mesh, dc) = (host.mesh.clone(), dc.to_owned());
            let ends = async move {
                tokio::time::sleep(lasts).await;
                mesh.shape(&dc, None);
                tracing::info!(dc, "a simulated link fault has ended");
            };
            rung_runtime::spawn(ends)
        });
        let mut ends = self.ends.lock();
        let before = match end {
            Some(end) => ends.insert(dc.to_owned(), end),
            None => ends.remove(dc),
        };
        drop(before);
    }
}

/// Where the links lead that a node of `dc` shapes: each side shapes what it sends.
fn others<'a>(between: &'a [String; 2], dc: &str) -> impl Iterator<Item = &'a str> {
    let [one, two] = between;
    let pairs = [(one, two), (two, one)];
    pairs.into_iter().filter(move |(from, _)| *from == dc).map(|(_, to)| to.as_str())
}

/// Stops this process for a time. Another one wakes it.
fn pause(lasts: Duration) -> Result<(), Failure> {
    let script = "sleep 0.1; kill -STOP \"$1\"; sleep \"$2\"; kill -CONT \"$1\"";
    let pid = std::process::id().to_string();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", script, "sh", &pid, &lasts.as_secs_f64().to_string()]);
    shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = shell.spawn().map_err(|error| {
        Failure::new(Code::Internal, "cannot start the process that pauses and resumes the node")
            .because(error)
    })?;
    std::thread::spawn(move || child.wait());
    Ok(())
}

/// The nodes that a fault is made on.
fn meant<'a>(fault: &Fault, state: &'a State) -> Result<Vec<&'a NodeRecord>, Failure> {
    let none = |what: String| Failure::new(Code::NotFound, what);
    match fault {
        Fault::Link { between, .. } | Fault::Heal { between } => {
            if between[0] == between[1] {
                return Err(Failure::new(Code::Usage, "a link needs two different data centers"));
            }
            let known = state.data_centers();
            if let Some(unknown) = between.iter().find(|dc| !known.contains(dc)) {
                return Err(none(format!("there is no data center {unknown}"))
                    .because(format!("known data centers: {}", known.join(", "))));
            }
            Ok(state.nodes.values().filter(|node| between.contains(&node.dc)).collect())
        }
        Fault::Kill { node }
        | Fault::Pause { node }
        | Fault::StallDisk { node }
        | Fault::Crash { node, .. } => {
            let found = state.node_named(node);
            Ok(vec![found.ok_or_else(|| none(format!("there is no node {node}")))?])
        }
    }
}

/// Makes a fault on all nodes that it takes. Those that do not answer are left out: one that
/// is down sends nothing, either.
///
/// # Errors
/// When a node refuses, or none answers.
pub async fn make(
    host: &Arc<Host>,
    chaos: &Chaos,
    request: &FaultRequest,
) -> Result<ChaosDone, Failure> {
    let state = host.control.state();
    let nodes = meant(&request.fault, &state)?;
    let (mine, others): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|it| it.id == host.id);
    let asked = others.iter().map(|node| async move { (node, ask(host, node.id, request).await) });
    let mut done = ChaosDone::default();
    for (node, answer) in join_all(asked).await {
        match answer {
            Ok(()) => done.nodes.push(node.name.clone()),
            Err(CallError::Refused(CallRefusal::Failed(failure))) => return Err(failure),
            Err(_) => done.silent.push(node.name.clone()),
        }
    }
    // Last, since this node may not be able to ask anybody afterwards.
    for node in mine {
        chaos.apply(host, request)?;
        done.nodes.push(node.name.clone());
    }
    if done.nodes.is_empty() {
        let silent = done.silent.join(" ");
        return Err(Failure::new(Code::Unreachable, format!("{silent} does not respond")));
    }
    Ok(done)
}

async fn ask(host: &Host, node: NodeId, request: &FaultRequest) -> Result<(), CallError> {
    let body = bytes::Bytes::from(encoding::encode(request));
    host.mesh.call(node, Lane::Control, service::CHAOS, body, ANSWER).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_side_of_a_link_shapes_what_it_sends_to_the_other() {
        let between = ["east".to_owned(), "west".to_owned()];
        let to = |dc: &str| others(&between, dc).collect::<Vec<_>>();
        assert_eq!((to("east"), to("west")), (vec!["west"], vec!["east"]));
        assert!(to("north").is_empty());
    }
}
