//! Suspends all processes that use a volume, so that a backup sees a single instant.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use parking_lot::Mutex;
use rung_proto::InstanceId;
use rustix::process::Signal;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};

use crate::family::Family;
use crate::instance::off_thread;
use crate::{WebRole, procfs};

const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The instances and runs that have mounted a volume.
#[derive(Default)]
pub(crate) struct Mounters {
    pub ids: BTreeSet<InstanceId>,
    pub is_write_blocked: bool,
}

/// While it is held, no process of the app starts and no health check runs.
pub(crate) type Barrier = OwnedRwLockWriteGuard<Mounters>;

/// By app.
#[derive(Default)]
pub(crate) struct Barriers(Mutex<BTreeMap<String, Arc<RwLock<Mounters>>>>);

impl Barriers {
    pub fn of(&self, app: &str) -> Arc<RwLock<Mounters>> {
        Arc::clone(self.0.lock().entry(app.to_owned()).or_default())
    }
}

/// Suspended processes. Dropping it resumes them.
pub struct Frozen {
    families: Vec<Family>,
    _barrier: Barrier,
}

impl Drop for Frozen {
    fn drop(&mut self) {
        for family in &self.families {
            if !rung_sched::blocking(|| set_freezer(family, "0")) {
                rung_sched::blocking(|| family.signal(Signal::CONT));
            }
        }
    }
}

impl WebRole {
    async fn volume_users(&self, app: &str) -> (Vec<Family>, Barrier) {
        let barrier = self.shared.volumes.of(app).write_owned().await;
        (barrier.ids.iter().filter_map(|id| self.shared.sessions.get(*id)).collect(), barrier)
    }

    /// Whether no process has the app's volume mounted.
    pub async fn is_volume_idle(&self, app: &str) -> bool {
        let (families, _) = self.volume_users(app).await;
        off_thread(move || !families.iter().any(Family::runs)).await
    }

    /// Suspends the instances and runs that use the app's volume.
    ///
    /// # Errors
    /// When a process stays in a system call for too long.
    pub async fn freeze(&self, app: &str) -> io::Result<Frozen> {
        let (families, barrier) = self.volume_users(app).await;
        let frozen = Frozen { families, _barrier: barrier };
        let freeze = move || {
            let deadline = Instant::now() + FREEZE_TIMEOUT;
            while frozen.families.iter().filter(|family| !suspend(family)).count() > 0 {
                if Instant::now() > deadline {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                std::thread::sleep(POLL_INTERVAL);
            }
            Ok(frozen)
        };
        tokio::task::spawn_blocking(freeze).await?
    }
}

fn set_freezer(family: &Family, value: &str) -> bool {
    family.groups().unified().is_some_and(|dir| fs::write(dir.join("cgroup.freeze"), value).is_ok())
}

/// Returns whether every thread has stopped. Without the cgroup freezer, it uses `SIGSTOP`.
fn suspend(family: &Family) -> bool {
    if let Some(dir) = family.groups().unified().filter(|_| set_freezer(family, "1")) {
        return fs::read_to_string(dir.join("cgroup.events"))
            .is_ok_and(|it| it.contains("frozen 1"));
    }
    family.signal(Signal::STOP);
    let is_stopped = || {
        let processes = family.processes().into_iter();
        let threads =
            processes.flat_map(|it| fs::read_dir(format!("/proc/{}/task", it.pid))).flatten();
        let mut stats = threads
            .filter_map(|it| procfs::parse_stat(&fs::read(it.ok()?.path().join("stat")).ok()?));
        stats.all(|stat| matches!(stat.state, b'T' | b't') || !stat.runs())
    };
    // The second listing has the children that were forked during the first.
    (0..2).all(|_| is_stopped())
}
