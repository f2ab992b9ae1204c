//! Priorities of the threads within a node.

use std::cell::Cell;
use std::ffi::CStr;
use std::io;

use rustix::process::{getpriority_process, setpriority_process};
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

use crate::priority::is_prioritized;
use crate::sys;

/// About nine times the CPU share of a thread at nice 0.
const CORE_NICE: i32 = -10;
/// The name of a thread while it runs the core event loop.
const CORE_NAME: &CStr = c"rung-core";
/// The name of the same runtime's other threads.
const POOL_NAME: &CStr = c"rung-pool";

thread_local! {
    static IS_CORE: Cell<bool> = const { Cell::new(false) };
}

/// Builds the core runtime, whose workers have priority over all other threads of the node.
///
/// Tokio takes workers and blocking threads from one pool, and [`blocking`] swaps their roles.
/// Only workers park, so a thread is raised when it parks.
///
/// # Errors
/// When the system refuses a thread or a descriptor.
pub fn core_runtime(workers: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(workers)
        .thread_name(POOL_NAME.to_string_lossy())
        .on_thread_park(enter_core)
        .enable_all()
        .build()
}

pub(crate) fn enter_core() {
    if !IS_CORE.replace(true) {
        let _ = rustix::thread::set_name(CORE_NAME);
        raise_thread();
    }
}

fn leave_core() {
    if IS_CORE.replace(false) {
        let _ = rustix::thread::set_name(POOL_NAME);
        if is_prioritized() && getpriority_process(None) == Ok(CORE_NICE) {
            // The main thread still has the value that the node was started with.
            let normal = getpriority_process(Some(rustix::process::getpid()));
            let _ = setpriority_process(None, normal.unwrap_or(0));
        }
    }
}

/// Runs file work from synchronous code without blocking the event loop: another thread takes
/// over the remaining tasks first. Asynchronous code should prefer `spawn_blocking`.
///
/// The calling task does block, and so does every task that waits for a lock it holds.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|handle| handle.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(|| {
            leave_core();
            work()
        }),
        _ => work(),
    }
}

/// Gives the calling thread the CPU priority of the core, if the process may. Threads and
/// processes that it starts do not inherit it.
pub fn raise_thread() {
    // A positive value means that the operator wants the whole node in the background.
    let is_normal = getpriority_process(None).is_ok_and(|nice| (CORE_NICE..=0).contains(&nice));
    if is_prioritized() && is_normal && sys::reset_priority_on_fork() {
        // Fails without CAP_SYS_NICE or RLIMIT_NICE; apps are lowered instead.
        let _ = setpriority_process(None, CORE_NICE);
    }
}

/// Like [`raise_thread`], plus the highest best-effort I/O priority. That one is inherited, so
/// the thread should start no others.
pub fn raise_io_thread() {
    raise_thread();
    if is_prioritized() {
        sys::set_io_level(0);
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tests await their own tasks")]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    fn is_core() -> bool {
        rustix::thread::name().unwrap().as_c_str() == CORE_NAME
    }

    async fn parked() {
        while !is_core() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[test]
    fn blocking_work_leaves_the_core_and_the_event_loop_goes_on() {
        let runtime = core_runtime(1).unwrap();
        let handle = runtime.handle().clone();
        let task = runtime.spawn(async move {
            parked().await;
            assert!(!tokio::task::spawn_blocking(is_core).await.unwrap());
            let (sender, receiver) = mpsc::channel();
            blocking(|| {
                assert!(!is_core());
                handle.spawn(async move {
                    parked().await;
                    sender.send(()).unwrap();
                });
                receiver.recv_timeout(Duration::from_secs(30)).expect("another thread is the core");
            });
        });
        runtime.block_on(task).unwrap();
    }
}
