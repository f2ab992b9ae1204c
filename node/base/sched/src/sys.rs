//! System calls that rustix does not wrap. Each acts on the calling thread.
#![allow(unsafe_code)]

/// Makes new threads and processes start at nice 0 if this thread's nice value is negative.
/// Returns whether that is now the case.
pub(crate) fn reset_priority_on_fork() -> bool {
    // `sched_param` starts with the priority, which is 0 for the normal policy.
    let param: [libc::c_int; 1] = [0];
    // SAFETY: the kernel reads one integer through the pointer, which outlives the call.
    unsafe {
        let policy = libc::syscall(libc::SYS_sched_getscheduler, 0);
        let wanted = libc::c_long::from(libc::SCHED_OTHER | libc::SCHED_RESET_ON_FORK);
        // Any other policy is the operator's choice.
        policy == wanted
            || policy == libc::c_long::from(libc::SCHED_OTHER)
                && libc::syscall(libc::SYS_sched_setscheduler, 0, wanted, param.as_ptr()) == 0
    }
}

/// Sets the best-effort I/O priority, from 0 (highest) to 7. It needs no privilege, and a
/// kernel that refuses it merely keeps the default of 4.
pub(crate) fn set_io_level(level: u8) {
    const WHO_THREAD: libc::c_int = 1;
    const BEST_EFFORT: libc::c_int = 2 << 13;
    let priority = BEST_EFFORT | libc::c_int::from(level);
    // SAFETY: the call takes integers only.
    unsafe { libc::syscall(libc::SYS_ioprio_set, WHO_THREAD, 0, priority) };
}
