//! The status of volumes, and the nodes to which they bind processes.

use rung_api::soft::VolumeStatus;
use rung_proto::{Code, Failure, NodeId};

use crate::queries::databases::node_removal;
use crate::queries::progress::Progress;
use crate::queries::view::View;
use crate::state::operation::Work;
use crate::state::words::utc;
use crate::state::{
    AppRecord, Generation, NodeRecord, RunRecord, State, VolumePhase, VolumeRecord,
};

/// How long a drain waits for a node that is down and has a volume.
pub(crate) const DOWN_MS: u64 = 30_000;

/// The kind of the operation that leaves a volume behind if its node is down.
pub(crate) const FAILOVER: &str = "failover";

/// Where processes may run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Affinity {
    Anywhere,
    /// Only with the volume or the instance's own files, even if their node is cordoned or
    /// draining. `None` while they are unusable.
    Volume(Option<NodeId>),
}

impl Affinity {
    pub fn of_process(app: &AppRecord, process: Option<&str>, state: &State) -> Self {
        let unmounts = |dc: &String| {
            let manifest =
                app.target(dc).and_then(|it| app.releases.get(&it)).map(|it| &it.manifest);
            manifest.is_some_and(|it| it.project.is_some() && !it.mounts_volume(process))
        };
        // A service can leave a lost volume behind.
        let is_leaving = || !app.targets.is_empty() && state.data_centers().iter().all(unmounts);
        if app.mounts_volume(process) && !is_leaving() {
            Self::pinned(app, state)
        } else {
            Self::Anywhere
        }
    }

    pub fn of_run(run: &RunRecord, state: &State) -> Self {
        let needs_volume = |app: &&AppRecord| {
            app.releases
                .get(&run.release)
                .is_some_and(|it| it.manifest.run_mounts_volume(&run.kind))
        };
        let app = state.apps.get(&run.app).filter(needs_volume);
        app.map_or(Self::Anywhere, |app| Self::pinned(app, state))
    }

    fn pinned(app: &AppRecord, state: &State) -> Self {
        let volume = state.volumes.get(&app.name).filter(|_| !app.restoring);
        Self::Volume(volume.and_then(VolumeRecord::usable).map(|it| it.node))
    }

    /// `is_eligible` decides for processes without a volume.
    pub fn allows(self, node: NodeId, is_eligible: bool) -> bool {
        match self {
            Self::Anywhere => is_eligible,
            Self::Volume(home) => home == Some(node),
        }
    }

    /// Excludes a volume's node while it is down.
    pub fn if_up(self, view: &View) -> Self {
        match self {
            Self::Anywhere => self,
            Self::Volume(home) => Self::Volume(home.filter(|node| view.is_up(*node))),
        }
    }
}

/// The report on a generation, if its node is up.
pub fn status(generation: Generation, view: &View) -> Option<&VolumeStatus> {
    let soft = view.soft.get(&generation.node).filter(|_| view.is_up(generation.node))?;
    soft.volumes.iter().find(|it| it.generation == generation.id)
}

/// Whether any node still has a generation.
pub(crate) fn is_reported(id: u64, view: &View) -> bool {
    view.soft.values().flat_map(|soft| &soft.volumes).any(|it| it.generation == id)
}

/// Why a volume cannot be used until its node returns or an operator acts.
pub fn outage(volume: &VolumeRecord, state: &State, view: &View) -> Option<Failure> {
    let (app, current) = (&volume.app, volume.current?);
    let restore = format!("`ctl backup restore {app} --accept-data-loss");
    let discard = format!("`ctl volume rm {app} --accept-data-loss` discards only the volume");
    let lost = format!("{restore}` restores it; {discard}");
    let (why, next) = match state.nodes.get(&current.node).map(|node| &node.name) {
        None => ("its node was removed".to_owned(), lost),
        Some(node) if !view.is_up(current.node) => (
            format!("{node} is down, and volumes are not replicated"),
            format!(
                "start {node}; if it is lost, shut it down and run {restore} --confirm-fenced`; \
                 {discard}"
            ),
        ),
        Some(node) if !status(current, view)?.is_complete => {
            (format!("web/volumes/{app}.{} is missing on {node}", current.id), lost)
        }
        Some(_) => return None,
    };
    let failure = Failure::new(Code::Precondition, format!("the volume of {app} is unavailable"));
    Some(failure.because(why).next(next))
}

/// Whether a side service of a deployed project waits for an unavailable volume. Rollouts skip it.
pub(crate) fn is_stranded(
    app: &AppRecord,
    process: Option<&str>,
    state: &State,
    view: &View,
) -> bool {
    let service = app.target_manifest().and_then(|it| it.service_of(Some(process?)));
    service.is_some_and(|(_, it)| !it.volumes.is_empty() && !it.is_task)
        && app.current.is_some()
        && state.volumes.get(&app.name).is_some_and(|it| outage(it, state, view).is_some())
}

/// Whether a step waits for a move that is working. Its duration depends on the volume's size.
pub(crate) fn is_moving(work: &Work, state: &State, view: &View) -> bool {
    let (Work::NodeEmpty { node } | Work::RoleOff { node, .. }) = work else { return false };
    let here = state.volumes.values().filter(|it| it.node() == Some(*node) && view.is_up(*node));
    here.filter_map(|it| status(it.incoming?.0, view)).any(|it| it.problem.is_none())
}

/// The progress of a drain, while the node has a volume.
pub(crate) fn drain_progress(node: NodeId, state: &State, view: &View) -> Option<Progress> {
    let is_arriving = |it: &VolumeRecord| it.incoming.is_some_and(|(new, _)| new.node == node);
    let volume = state
        .volumes
        .values()
        .find(|it| it.node() == Some(node) || (is_arriving(it) && view.is_up(node)))?;
    let mut running = state.operations.values().filter(|it| !it.state.is_finished());
    let is_failing_over = running.any(|it| {
        it.kind == FAILOVER && it.steps.iter().any(|step| step.work == Work::NodeEmpty { node })
    });
    if !view.is_up(node) && (is_failing_over || node_removal::accepts_loss(node, state)) {
        return None;
    }
    let app = &volume.app;
    let note = match (outage(volume, state, view).filter(|_| !is_arriving(volume)), volume.incoming)
    {
        (Some(failure), _) if view.is_since(node, DOWN_MS) => {
            return Some(Progress::Failed(failure));
        }
        (Some(failure), _) => failure.why,
        (None, None) if view.now_ms < volume.next_move_ms() => {
            format!(
                "moving the volume of {app} failed; it is retried at {}",
                utc(volume.next_move_ms())
            )
        }
        (None, None) => {
            format!("the volume of {app} needs a node that can run all its processes, and has room")
        }
        (None, Some((new, phase))) => {
            let problem = status(new, view).and_then(|it| it.problem.as_deref());
            let usual =
                if phase == VolumePhase::Copy { "the app runs" } else { "the app is stopped" };
            let (to, detail) = (state.node_name(new.node), problem.unwrap_or(usual));
            format!("copying the volume of {app} to {to}: {detail}")
        }
    };
    Some(Progress::Waiting(note))
}

/// The generation that a task of a restore fills.
pub fn restore_target(store: &str, state: &State) -> Option<Generation> {
    let (new, phase) = state.volume_of_store(store)?.incoming?;
    matches!(phase, VolumePhase::Restore { .. }).then_some(new)
}

/// Refuses to replace a volume on which a partitioned process may still be running.
pub(crate) fn require_fence(app: &str, state: &State, view: &View) -> Result<(), Failure> {
    let home = state.volumes.get(app).and_then(|it| state.nodes.get(&it.node()?));
    let Some(NodeRecord { name, .. }) = home.filter(|node| !view.is_up(node.id)) else {
        return Ok(());
    };
    Err(Failure::new(Code::DataLoss, format!("the volume of {app} is on {name}, which is down"))
        .because("the app may still be running there, with data that no backup has")
        .next(
            "start that node; if it is lost, shut it down or isolate it, and add --confirm-fenced",
        ))
}
