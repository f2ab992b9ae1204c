//! Assembles BPF programs, and attaches them to cgroups and sockets.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::path::Path;

// From `linux/bpf.h`.
const BPF_PROG_LOAD: libc::c_long = 5;
const BPF_PROG_ATTACH: libc::c_long = 8;
const BPF_PROG_TYPE_SOCKET_FILTER: u32 = 1;
const BPF_PROG_TYPE_CGROUP_SKB: u32 = 8;
const BPF_PROG_TYPE_CGROUP_SOCK_ADDR: u32 = 18;
const BPF_F_ALLOW_MULTI: u32 = 2;

// Opcodes. All operands have 32 bits.
pub(crate) const LOAD: u8 = 0x61;
const STORE: u8 = 0x63;
const MOVE_CONSTANT: u8 = 0xb4;
pub(crate) const AND_CONSTANT: u8 = 0x54;
pub(crate) const JUMP_IF_CONSTANT: u8 = 0x16;
pub(crate) const JUMP_UNLESS_CONSTANT: u8 = 0x56;
const EXIT: u8 = 0x95;
// Opcodes for pointers, which have 64 bits.
pub(crate) const LOAD_POINTER: u8 = 0x79;
pub(crate) const JUMP_IF_NULL: u8 = 0x15;

// Registers.
const RESULT: u8 = 0;
pub(crate) const CONTEXT: u8 = 1;
pub(crate) const SCRATCH: u8 = 2;

/// `enum bpf_attach_type`.
#[derive(Clone, Copy)]
pub(crate) enum Hook {
    Ingress = 0,
    Egress = 1,
    Bind4 = 8,
    Bind6 = 9,
}

/// A 32-bit field of the program's context, and a value.
#[derive(Clone, Copy)]
pub(crate) struct Field {
    pub offset: i16,
    pub value: u32,
}

/// If all fields in `when` match, those in `set` are written, and later rules are skipped.
pub(crate) struct Rule {
    pub when: Vec<Field>,
    pub set: Vec<Field>,
}

/// `struct bpf_insn`.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Instruction {
    opcode: u8,
    registers: u8,
    offset: i16,
    constant: u32,
}

impl Instruction {
    pub const fn new(opcode: u8, target: u8, source: u8, offset: i16, constant: u32) -> Self {
        let registers = match cfg!(target_endian = "little") {
            true => source << 4 | target,
            false => target << 4 | source,
        };
        Self { opcode, registers, offset, constant }
    }
}

pub(crate) const fn exit_with(result: u32) -> [Instruction; 2] {
    [Instruction::new(MOVE_CONSTANT, RESULT, 0, 0, result), Instruction::new(EXIT, 0, 0, 0, 0)]
}

/// Lets the `bind` or the packet proceed.
const ALLOW: [Instruction; 2] = exit_with(1);

pub(crate) fn compile(rules: &[Rule]) -> Vec<Instruction> {
    let mut program = Vec::new();
    for Rule { when, set } in rules {
        let next_rule = program.len() + 2 * (when.len() + set.len()) + ALLOW.len();
        for field in when {
            program.push(Instruction::new(LOAD, SCRATCH, CONTEXT, field.offset, 0));
            // The kernel rejects a jump beyond the end.
            let skip = i16::try_from(next_rule - program.len() - 1).unwrap_or(i16::MAX);
            program.push(Instruction::new(JUMP_UNLESS_CONSTANT, SCRATCH, 0, skip, field.value));
        }
        for field in set {
            program.push(Instruction::new(MOVE_CONSTANT, SCRATCH, 0, 0, field.value));
            program.push(Instruction::new(STORE, CONTEXT, SCRATCH, field.offset, 0));
        }
        program.extend(ALLOW);
    }
    program.extend(ALLOW);
    program
}

/// The start of `union bpf_attr` for `BPF_PROG_LOAD`. It has no padding.
#[repr(C)]
#[derive(Default)]
struct LoadAttributes {
    program_type: u32,
    instruction_count: u32,
    instructions: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log_buffer: u64,
    kernel_version: u32,
    flags: u32,
    name: [u8; 16],
    interface: u32,
    expected_attach_type: u32,
}

/// The start of `union bpf_attr` for `BPF_PROG_ATTACH`.
#[repr(C)]
struct AttachAttributes {
    cgroup: RawFd,
    program: RawFd,
    attach_type: u32,
    flags: u32,
}

pub(crate) fn attach(cgroup: &Path, hook: Hook, program: &[Instruction]) -> io::Result<()> {
    let program_type = match hook {
        Hook::Ingress | Hook::Egress => BPF_PROG_TYPE_CGROUP_SKB,
        _ => BPF_PROG_TYPE_CGROUP_SOCK_ADDR,
    };
    let (cgroup, program) = (File::open(cgroup)?, load(program_type, hook as u32, program)?);
    let attributes = AttachAttributes {
        cgroup: cgroup.as_raw_fd(),
        program: program.as_raw_fd(),
        attach_type: hook as u32,
        flags: BPF_F_ALLOW_MULTI,
    };
    // SAFETY: the attributes are those of this command, and contain no pointers.
    unsafe { bpf(BPF_PROG_ATTACH, &attributes) }.map(drop)
}

/// Replaces the filter of a socket. The connections that a listener accepts inherit it.
pub(crate) fn filter_socket(socket: BorrowedFd<'_>, program: &[Instruction]) -> io::Result<()> {
    let program = load(BPF_PROG_TYPE_SOCKET_FILTER, 0, program)?;
    let descriptor = program.as_raw_fd();
    let (value, size) = (std::ptr::from_ref(&descriptor), size_of::<RawFd>() as libc::socklen_t);
    // SAFETY: the value has the given size and outlives the call, which only reads it.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_BPF,
            value.cast(),
            size,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn load(
    program_type: u32,
    expected_attach_type: u32,
    program: &[Instruction],
) -> io::Result<OwnedFd> {
    let attributes = LoadAttributes {
        program_type,
        instruction_count: u32::try_from(program.len()).map_err(io::Error::other)?,
        instructions: program.as_ptr().expose_provenance() as u64,
        // Only programs that call certain kernel functions must declare a license.
        license: c"".as_ptr().expose_provenance() as u64,
        name: *b"rung_apps\0\0\0\0\0\0\0",
        expected_attach_type,
        ..LoadAttributes::default()
    };
    // SAFETY: the attributes are those of this command. The kernel only reads through their two
    // pointers, whose targets outlive the call.
    let descriptor = unsafe { bpf(BPF_PROG_LOAD, &attributes) }?;
    // SAFETY: the kernel has just opened this descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

/// # Safety
/// `attributes` must be valid for `command`, and the command must not write to them.
unsafe fn bpf<T>(command: libc::c_long, attributes: &T) -> io::Result<RawFd> {
    // SAFETY: the pointer is valid for the given size; the caller guarantees the rest.
    let result = unsafe {
        libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attributes), size_of::<T>())
    };
    RawFd::try_from(result).ok().filter(|result| *result >= 0).ok_or_else(io::Error::last_os_error)
}
