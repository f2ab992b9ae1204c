//! What nodes do and say: they start processes slowly, and end them when they are done.

use rung_proto::run::{RunOutcome, RunPhase, RunResult, RunStatus};

use super::*;

impl Process {
    pub(super) fn step(&mut self, now: u64, random: &mut Random) {
        if now < self.next_ms {
            return;
        }
        match self.status.state {
            InstanceState::Starting if self.bad => {
                self.status.restarts += 1;
                self.next_ms = now + random.between(300, 1500);
                if self.status.restarts >= 5 {
                    self.status.state = InstanceState::Failed;
                    self.status.problem = Some("it crashed".to_owned());
                }
            }
            InstanceState::Starting => self.status.state = InstanceState::Healthy,
            InstanceState::Draining => self.status.state = InstanceState::Stopped,
            // Workers take a job and finish it.
            InstanceState::Healthy if self.status.process.is_some() => {
                self.status.held = 1 - self.status.held;
                self.next_ms = now + random.between(100, 3_000);
            }
            InstanceState::Healthy | InstanceState::Failed | InstanceState::Stopped => {}
        }
    }
}

pub(super) fn hardware(node: NodeId) -> NodeSoftState {
    let mut report = NodeSoftState::new(node, Incarnation(1));
    let host = &mut report.host;
    (host.disk_total, host.cores) = (DISK, 8);
    (host.memory_total, host.memory_available) = (32 * GIB, 16 * GIB);
    report
}

impl Node {
    pub(super) fn says(&self) -> NodeSoftState {
        let (state, mut soft) = (&self.follows, self.report.clone());
        soft.host.disk_available = DISK - self.other_bytes;
        soft.purged = state.index;
        for run in state.active_runs().filter(|run| run.node == Some(soft.node)) {
            let ended = |_| RunPhase::Ended(RunResult::new(RunOutcome::Exited { code: 0 }, ""));
            soft.runs
                .push(RunStatus { id: run.id, phase: run.start.map_or(RunPhase::Ready, ended) });
        }
        soft.applied_index = state.index;
        soft.format = self.format;
        soft.serving =
            vec![Role::Dns, Role::Lb, Role::Db, Role::Queue, Role::Cdn, Role::Files, Role::Redis];
        soft.instances = self.processes.values().map(|process| process.status.clone()).collect();
        soft.broken_roles = self.broken.iter().map(|role| (*role, "broken".to_owned())).collect();
        soft
    }

    /// Whether its processes are as the state wants them.
    pub(super) fn reflects(&self) -> bool {
        self.processes.values().all(|process| {
            matches!(process.status.state, InstanceState::Healthy | InstanceState::Failed)
        })
    }

    pub(super) fn reconcile(
        &mut self,
        me: NodeId,
        now: u64,
        random: &mut Random,
        bad: &BTreeSet<rung_proto::Digest>,
    ) {
        let state = &self.follows;
        let mine = |id: &InstanceId| state.instances.get(id).is_some_and(|i| i.node == me);
        self.processes.retain(|id, _| mine(id));
        for record in state.instances.values().filter(|record| record.node == me) {
            let Some(release) =
                state.apps.get(&record.app).and_then(|app| app.releases.get(&record.release))
            else {
                panic!("a release was forgotten that an instance still has: {record:?}");
            };
            match self.processes.get_mut(&record.id) {
                None if record.drain => {}
                None => {
                    let starting = InstanceState::Starting;
                    let status = InstanceStatus {
                        since_ms: now,
                        process: record.process.clone(),
                        ..InstanceStatus::new(record.id, &record.app, record.release, starting)
                    };
                    let next_ms = now + random.between(200, 2_000);
                    let bad = bad.contains(&release.digest)
                        || self.bad_env_version == Some(record.env_version);
                    self.processes.insert(record.id, Process { status, next_ms, bad });
                }
                // A retiring worker is in a job that never ends.
                Some(_) if record.retiring => {}
                Some(process) if record.drain => match process.status.state {
                    InstanceState::Healthy => {
                        process.status.state = InstanceState::Draining;
                        process.status.since_ms = now;
                        process.next_ms = now + random.between(100, 3_000);
                    }
                    InstanceState::Starting | InstanceState::Failed => {
                        process.status.state = InstanceState::Stopped;
                    }
                    InstanceState::Draining | InstanceState::Stopped => {}
                },
                Some(_) => {}
            }
        }
    }
}
