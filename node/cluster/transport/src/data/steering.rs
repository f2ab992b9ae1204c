//! Several threads receive on the mesh's one port, and the kernel selects each packet's socket by
//! its QUIC connection ID.
//!
//! The ID of a data connection has 16 bytes: [`MAGIC`], a slot (`u16`), the requested window
//! (`u8`, only in the ID that the dialer chooses), and random bytes. All other packets go to the
//! first socket, which the core runtime reads.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use quinn::ConnectionId;
use socket2::{Domain, SockRef, Socket, Type};

use super::Window;

const MAGIC: [u8; 4] = *b"rung";
const ID_BYTES: usize = 16;
const WINDOW_OFFSET: usize = 6;
/// Absorbs bursts while a thread serves requests. The kernel caps it at `net.core.rmem_max`.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

pub(super) fn connection_id(slot: u16, window: Window) -> ConnectionId {
    let mut id: [u8; ID_BYTES] = rand::random();
    id[..MAGIC.len()].copy_from_slice(&MAGIC);
    id[MAGIC.len()..WINDOW_OFFSET].copy_from_slice(&slot.to_be_bytes());
    id[WINDOW_OFFSET] = window as u8;
    ConnectionId::new(&id)
}

/// Returns `None` unless the ID opens a data connection.
pub(crate) fn requested_window(id: &[u8]) -> Option<Window> {
    let index = id.get(WINDOW_OFFSET).filter(|_| id.starts_with(&MAGIC))?;
    Window::ALL.get(usize::from(*index)).copied()
}

/// Generates the IDs that lead to one thread's socket.
pub(super) struct SlotIds(pub u16);

impl quinn::ConnectionIdGenerator for SlotIds {
    fn generate_cid(&mut self) -> ConnectionId {
        connection_id(self.0, Window::Small)
    }

    fn cid_len(&self) -> usize {
        ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

pub(super) fn data_socket(address: SocketAddr, shares_port: bool) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    socket.set_reuse_port(shares_port)?;
    socket.set_nonblocking(true)?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Binds the core runtime's socket, and one for each thread if the kernel can steer packets.
pub(crate) fn bind_sockets(
    address: SocketAddr,
    threads: u16,
) -> io::Result<(UdpSocket, Vec<UdpSocket>)> {
    // Bound without `SO_REUSEPORT`, so that it fails if another node has the port.
    let first = UdpSocket::bind(address)?;
    first.set_nonblocking(true)?;
    let others = share_port(&first, threads).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot share the mesh's port; the core runtime serves all streams");
        Vec::new()
    });
    Ok((first, others))
}

fn share_port(first: &UdpSocket, threads: u16) -> io::Result<Vec<UdpSocket>> {
    SockRef::from(first).set_reuse_port(true)?;
    let sockets = (0..threads).map(|_| data_socket(first.local_addr()?, true));
    let sockets = sockets.collect::<io::Result<Vec<_>>>()?;
    attach_program(first, threads)?;
    // Until now the kernel distributed packets by address. Their senders retransmit them.
    for socket in &sockets {
        let _ = (0..1024).try_for_each(|_| socket.recv(&mut [0]).map(drop));
    }
    Ok(sockets)
}

/// The classic BPF program, which needs no privileges, returns a socket's index in the order of
/// binding. Reading past the end of a packet returns 0.
#[allow(unsafe_code, reason = "socket2 and rustix lack SO_ATTACH_REUSEPORT_CBPF")]
fn attach_program(socket: &UdpSocket, threads: u16) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    use libc::{
        BPF_A, BPF_ABS, BPF_ADD, BPF_ALU, BPF_B, BPF_H, BPF_IMM, BPF_IND, BPF_JEQ, BPF_JMP,
        BPF_JSET, BPF_LD, BPF_LDX, BPF_MOD, BPF_RET, BPF_W,
    };

    let skip_unless = |code: u32, k, jf| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let step = |code, k| skip_unless(code, k, 0);
    let mut steps = [
        // The ID is at offset 1 of a short header, and at 6 of a long one (RFC 8999, section 5).
        step(BPF_LDX | BPF_IMM, 1),
        step(BPF_LD | BPF_B | BPF_ABS, 0),
        skip_unless(BPF_JMP | BPF_JSET, 0x80, 1),
        step(BPF_LDX | BPF_IMM, 6),
        step(BPF_LD | BPF_W | BPF_IND, 0),
        skip_unless(BPF_JMP | BPF_JEQ, u32::from_be_bytes(MAGIC), 4),
        step(BPF_LD | BPF_H | BPF_IND, MAGIC.len() as u32),
        step(BPF_ALU | BPF_MOD, threads.into()),
        step(BPF_ALU | BPF_ADD, 1),
        step(BPF_RET | BPF_A, 0),
        step(BPF_RET, 0),
    ];
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // SAFETY: `program` and `steps` outlive the call, which copies them, and both lengths match.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_REUSEPORT_CBPF,
            (&raw const program).cast(),
            size_of_val(&program) as libc::socklen_t,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
