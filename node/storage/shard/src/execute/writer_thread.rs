//! Starts the writer's thread on demand, so that an idle replica has none.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Condvar, MutexGuard};

use crate::core::Core;
use crate::execute::desk::{CheckpointNeed, Desk};
use crate::execute::writer::{self, Writer};
use crate::status::Stop;

/// The condition variable of the writer's thread. Notify it without holding the desk's lock.
pub(crate) struct WriterSignal {
    core: Weak<Core>,
    changed: Condvar,
    /// False while a thread runs, and unless the replica is open. Changes under the desk's lock.
    may_start: AtomicBool,
}

fn is_idle(core: &Core, desk: &Desk) -> bool {
    desk.writer.is_some()
        && desk.transaction.is_none()
        && desk.checkpoint == CheckpointNeed::No
        && !desk.writer_is_wanted(&core.config.limits)
}

/// Creates the writer of a replica whose group has been opened.
pub(crate) fn enable(core: &Arc<Core>) {
    let mut desk = core.desk();
    desk.writer = Some(Writer::new(Arc::clone(core)));
    core.bell.may_start.store(true, Ordering::Relaxed);
    drop(desk);
    core.bell.ensure_thread();
}

impl WriterSignal {
    pub fn new(core: Weak<Core>) -> Self {
        Self { core, changed: Condvar::new(), may_start: AtomicBool::new(false) }
    }

    pub fn notify_all(&self) {
        self.changed.notify_all();
        self.ensure_thread();
    }

    /// Starts the thread if there is work and none runs.
    pub fn ensure_thread(&self) {
        if !self.may_start.load(Ordering::Relaxed) {
            return;
        }
        let Some(core) = self.core.upgrade() else { return };
        let mut desk = core.desk();
        if is_idle(&core, &desk) || !self.may_start.swap(false, Ordering::Relaxed) {
            return;
        }
        let for_thread = Arc::clone(&core);
        let thread = std::thread::Builder::new().name(format!("{}-write", core.config.role));
        match thread.spawn(move || writer::run(&for_thread)) {
            Ok(thread) => desk.thread = Some(thread),
            Err(error) => {
                // Its connection must be closed before the replica is opened again.
                let writer = if desk.closes { desk.writer.take() } else { None };
                self.may_start.store(writer.is_none(), Ordering::Relaxed);
                drop(desk);
                core.stop(Stop::Failed(format!("cannot start the writer's thread: {error}")));
            }
        }
    }

    /// Waits for a notification. Returns `None` if the thread is idle and must exit.
    pub fn wait<'a>(
        &self,
        core: &Core,
        mut desk: MutexGuard<'a, Desk>,
        timeout: Duration,
    ) -> Option<MutexGuard<'a, Desk>> {
        let wait = self.changed.wait_for(&mut desk, timeout);
        if wait.timed_out() && is_idle(core, &desk) {
            desk.thread = None;
            self.may_start.store(true, Ordering::Relaxed);
            return None;
        }
        Some(desk)
    }
}
