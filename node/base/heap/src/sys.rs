//! The interfaces of the kernel and the allocator.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// The private memory of the process, or zero without `/proc`.
pub(crate) fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<usize>().ok());
    kib.unwrap_or(0) * 1024
}

pub(crate) fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Releases free pages, and returns the allocated and the free bytes of the arenas. Separate
/// mappings are omitted, because most of them are QUIC receive buffers that are never touched.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code, reason = "the allocator has no safe interface")]
pub(crate) fn trim() -> (usize, usize) {
    // SAFETY: both take the allocator's locks, and leave allocated memory unchanged.
    let heap = unsafe {
        libc::malloc_trim(0);
        libc::mallinfo2()
    };
    (heap.uordblks, heap.fordblks)
}

#[cfg(target_env = "gnu")]
#[allow(unsafe_code, reason = "the allocator has no safe interface")]
pub(crate) fn set_max_arenas(count: usize) {
    // SAFETY: it only sets a parameter, under the allocator's lock.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, count.try_into().unwrap_or(libc::c_int::MAX)) };
}

#[cfg(not(target_env = "gnu"))]
pub(crate) fn set_max_arenas(_: usize) {}

#[cfg(not(target_env = "gnu"))]
pub(crate) fn trim() -> (usize, usize) {
    (0, 0)
}
