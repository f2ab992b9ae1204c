//! Drops the packets between two apps on one machine if either is sandboxed.
//!
//! A BPF program on each app's cgroup labels its loopback packets with its user, and another checks
//! the label on delivery. This covers every port and local address without a table to maintain, and
//! the programs disappear with the cgroup. Packets of the node and of other hosts have no label.
//!
//! The label is the packet's priority, which has no effect on loopback. Firewalls and VPNs would
//! interpret its mark. A veth clears both, so a container's label is the index of its interface.

use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;

use crate::Sandbox;
use crate::bpf::{
    self, AND_CONSTANT, CONTEXT, Field, Hook, Instruction, JUMP_IF_CONSTANT, JUMP_IF_NULL,
    JUMP_UNLESS_CONSTANT, LOAD, LOAD_POINTER, Rule, SCRATCH,
};

/// Offsets in the kernel's `struct __sk_buff`.
const PRIORITY: i16 = 32;
const INGRESS_INTERFACE: i16 = 36;
const INTERFACE: i16 = 40;
const SOCKET: i16 = 168;
/// An offset in `struct bpf_sock`, and one of its values.
const SOCKET_STATE: i16 = 72;
const TCP_LISTEN: u32 = 10;
/// The index of `lo`, which carries the packets for all of the machine's own addresses.
const LOOPBACK: u32 = 1;

// The bits of a label.
const PREFIX_MASK: u32 = 0x7f00_0000;
const PREFIX: u32 = 0x5200_0000;
const SANDBOXED: u32 = 0x0080_0000;
const USER_MASK: u32 = SANDBOXED - 1;

pub(crate) fn label(id: u32, is_sandboxed: bool) -> u32 {
    PREFIX | (id & USER_MASK) | if is_sandboxed { SANDBOXED } else { 0 }
}

/// Attaches both programs to a version 2 cgroup.
pub(super) fn isolate(cgroup: Option<&Path>, uid: u32, sandbox: Sandbox) -> io::Result<()> {
    let is_sandboxed = matches!(sandbox, Sandbox::On | Sandbox::Required);
    let cgroup = cgroup.ok_or_else(|| io::Error::other("cannot create a version 2 cgroup"))?;
    let rule = Rule {
        when: vec![Field { offset: INTERFACE, value: LOOPBACK }],
        set: vec![Field { offset: PRIORITY, value: label(uid, is_sandboxed) }],
    };
    bpf::attach(
        cgroup,
        Hook::Egress,
        &[block_containers(INTERFACE, is_sandboxed), bpf::compile(&[rule])].concat(),
    )?;
    let ingress = |is_closed| -> io::Result<_> {
        Ok([block_containers(INGRESS_INTERFACE, is_closed), filter(&[uid], is_closed, 1)?].concat())
    };
    let mut program = ingress(is_sandboxed)?;
    if sandbox == Sandbox::Inbound {
        program.splice(..0, for_listeners(&ingress(true)?)?);
    }
    bpf::attach(cgroup, Hook::Ingress, &program)
}

/// Runs `program` if the packet is for a listening TCP socket, and otherwise continues after it.
fn for_listeners(program: &[Instruction]) -> io::Result<Vec<Instruction>> {
    let skip = i16::try_from(program.len()).map_err(io::Error::other)?;
    let test = [
        Instruction::new(LOAD_POINTER, SCRATCH, CONTEXT, SOCKET, 0),
        Instruction::new(JUMP_IF_NULL, SCRATCH, 0, skip + 2, 0),
        Instruction::new(LOAD, SCRATCH, SCRATCH, SOCKET_STATE, 0),
        Instruction::new(JUMP_UNLESS_CONSTANT, SCRATCH, 0, skip, TCP_LISTEN),
    ];
    Ok([&test[..], program].concat())
}

/// Drops a packet on a container's veth if either side is sandboxed, and otherwise continues.
fn block_containers(interface: i16, is_sandboxed: bool) -> Vec<Instruction> {
    let container = if is_sandboxed { 0 } else { SANDBOXED };
    let test = [
        Instruction::new(LOAD, SCRATCH, CONTEXT, interface, 0),
        Instruction::new(AND_CONSTANT, SCRATCH, 0, 0, PREFIX_MASK | container),
        Instruction::new(JUMP_UNLESS_CONSTANT, SCRATCH, 0, 2, PREFIX | container),
    ];
    [&test[..], &bpf::exit_with(0)].concat()
}

/// Replaces the filter of a socket that the node holds for an app.
///
/// # Errors
/// When the kernel refuses the filter.
pub fn restrict(socket: BorrowedFd<'_>, users: &[u32], is_sandboxed: bool) -> io::Result<()> {
    // A socket's filter returns the number of bytes to keep.
    bpf::filter_socket(socket, &filter(users, is_sandboxed, u32::MAX)?)
}

/// Returns `accept`, unless an app outside `users` sent the packet and either side is sandboxed.
fn filter(users: &[u32], is_sandboxed: bool, accept: u32) -> io::Result<Vec<Instruction>> {
    let load = |mask| {
        [
            Instruction::new(LOAD, SCRATCH, CONTEXT, PRIORITY, 0),
            Instruction::new(AND_CONSTANT, SCRATCH, 0, 0, mask),
        ]
    };
    // Built from the end, so that each jump skips what is there already.
    let mut program = bpf::exit_with(0).to_vec();
    let accept_if = |program: &mut Vec<Instruction>, jump, value| -> io::Result<()> {
        let skip = i16::try_from(program.len()).map_err(io::Error::other)?;
        program.insert(0, Instruction::new(jump, SCRATCH, 0, skip, value));
        Ok(())
    };
    for uid in users {
        accept_if(&mut program, JUMP_IF_CONSTANT, uid & USER_MASK)?;
    }
    program.splice(..0, load(USER_MASK));
    let sender = if is_sandboxed { 0 } else { SANDBOXED };
    accept_if(&mut program, JUMP_UNLESS_CONSTANT, PREFIX | sender)?;
    program.splice(..0, load(PREFIX_MASK | sender));
    program.extend(bpf::exit_with(accept));
    Ok(program)
}
