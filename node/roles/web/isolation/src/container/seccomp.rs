//! The system calls that containers cannot make.
#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::io;

use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule,
};

/// These affect the whole machine, or expose large parts of the kernel.
const FORBIDDEN: &[libc::c_long] = {
    use libc::*;
    &[
        SYS_acct,
        SYS_add_key,
        SYS_bpf,
        SYS_clock_settime,
        SYS_delete_module,
        SYS_fanotify_init,
        SYS_finit_module,
        SYS_fsconfig,
        SYS_fsmount,
        SYS_fsopen,
        SYS_fspick,
        SYS_init_module,
        SYS_kcmp,
        SYS_kexec_load,
        SYS_keyctl,
        SYS_migrate_pages,
        SYS_mount,
        SYS_mount_setattr,
        SYS_move_mount,
        SYS_move_pages,
        SYS_open_by_handle_at,
        SYS_open_tree,
        SYS_perf_event_open,
        SYS_pivot_root,
        SYS_quotactl,
        SYS_reboot,
        SYS_request_key,
        SYS_setns,
        SYS_settimeofday,
        SYS_swapoff,
        SYS_swapon,
        SYS_syslog,
        SYS_umount2,
        SYS_userfaultfd,
        SYS_vhangup,
    ]
};
/// Programs have a fallback for these. The flags of `clone3` cannot be inspected.
const HIDDEN: [libc::c_long; 2] = [libc::SYS_clone3, libc::SYS_io_uring_setup];
/// Calls that are newer than this list.
const UNREVIEWED: std::ops::Range<i64> = 467..512;
/// The x32 interface has the architecture's other numbers plus this.
const X32: i64 = 0x4000_0000;

type Rules = BTreeMap<i64, Vec<SeccompRule>>;

pub(super) struct Filter([BpfProgram; 2]);

impl Filter {
    pub fn compile() -> Result<Self, BackendError> {
        let first_argument = |comparison, value| {
            let condition = SeccompCondition::new(0, SeccompCmpArgLen::Dword, comparison, value)?;
            SeccompRule::new(vec![condition])
        };
        let always = |number: i64| (number, Vec::new());
        let mut forbidden = Rules::from_iter(FORBIDDEN.iter().copied().map(always));
        // A new user namespace would grant all capabilities.
        let flag = libc::CLONE_NEWUSER as u64;
        for number in [libc::SYS_clone, libc::SYS_unshare] {
            forbidden.insert(number, vec![first_argument(SeccompCmpOp::MaskedEq(flag), flag)?]);
        }
        let families =
            [libc::AF_VSOCK, libc::AF_ALG].map(|it| first_argument(SeccompCmpOp::Eq, it as u64));
        forbidden.insert(libc::SYS_socket, families.into_iter().collect::<Result<_, _>>()?);
        let hidden = HIDDEN.into_iter().chain(UNREVIEWED).map(always).collect();
        Ok(Self([program(forbidden, libc::EPERM)?, program(hidden, libc::ENOSYS)?]))
    }

    /// Needs `CAP_SYS_ADMIN`. The library's function would set `no_new_privs` instead, which
    /// disables set-user-ID programs. It neither allocates nor locks.
    pub fn install(&self) -> io::Result<()> {
        for program in &self.0 {
            let program = libc::sock_fprog {
                len: program.len() as u16,
                filter: program.as_ptr().cast_mut().cast(),
            };
            // Before Linux 5.16, a filter would otherwise enable slow Spectre mitigations.
            let (mode, flags) =
                (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW);
            // SAFETY: the instructions have the kernel's layout and outlive the call, which reads them.
            if unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) } != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }
}

fn program(mut rules: Rules, error: i32) -> Result<BpfProgram, BackendError> {
    rules.extend(rules.clone().into_iter().map(|(number, rules)| (number + X32, rules)));
    let (denied, architecture) =
        (SeccompAction::Errno(error.cast_unsigned()), std::env::consts::ARCH.try_into()?);
    SeccompFilter::new(rules, SeccompAction::Allow, denied, architecture)?.try_into()
}
