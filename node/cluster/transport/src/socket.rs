//! The UDP socket of an endpoint, which takes two system calls fewer for each packet than Quinn's.
//!
//! It is not registered for writing, because Linux reports that readiness again after every send.
//! A batch that is not full has emptied the socket, so no further read has to confirm that.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

#[derive(Debug)]
pub(crate) struct MeshSocket {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// Whether the last send found the kernel's buffer full.
    is_full: AtomicBool,
}

impl MeshSocket {
    pub fn new(socket: UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        let socket = register(socket, Interest::READABLE)?;
        Ok(Self { socket, state, is_full: AtomicBool::new(false) })
    }
}

#[allow(deprecated, reason = "an owned socket stays open, and the replacement is unsafe")]
fn register(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

impl AsyncUdpSocket for MeshSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Sender { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // All other errors are logged, and count as packet loss.
        let result = self.state.send(self.socket.get_ref().into(), transmit);
        self.is_full.store(result.is_err(), Ordering::Relaxed);
        result
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut readiness = ready!(self.socket.poll_read_ready(cx))?;
            let received = self.state.recv(self.socket.get_ref().into(), buffers, meta);
            let is_drained = match &received {
                Ok(count) => *count < buffers.len().min(BATCH_SIZE),
                Err(error) => error.kind() == io::ErrorKind::WouldBlock,
            };
            if is_drained {
                readiness.clear_ready();
            }
            // Other errors concern an earlier packet, and would close the endpoint.
            if received.is_ok() {
                return Poll::Ready(received);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

#[derive(Debug)]
struct Sender {
    socket: Arc<MeshSocket>,
    /// A duplicate of the socket that is registered for writing, while the buffer is full.
    waiting: Option<AsyncFd<UdpSocket>>,
}

impl UdpPoller for Sender {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let waiting = self.waiting.take();
        if !self.socket.is_full.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        let duplicate = || register(self.socket.socket.get_ref().try_clone()?, Interest::WRITABLE);
        let Ok(waiting) = waiting.map_or_else(duplicate, Ok) else {
            // Without a free descriptor, the send is retried after the other tasks have run.
            self.socket.is_full.store(false, Ordering::Relaxed);
            cx.waker().wake_by_ref();
            return Poll::Pending;
        };
        let poll = waiting.poll_write_ready(cx).map_ok(drop);
        self.waiting = poll.is_pending().then_some(waiting);
        poll
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn bind() -> Arc<MeshSocket> {
        Arc::new(MeshSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap())
    }

    #[tokio::test]
    async fn every_datagram_is_received_whether_or_not_it_fills_a_batch() {
        let (socket, peer) = (bind(), UdpSocket::bind("127.0.0.1:0").unwrap());
        let (mut storage, mut meta) = ([[0; 8]; 4], [RecvMeta::default(); 4]);
        for mut left in [1, 3, 4, 5, 8, 9, 1] {
            for _ in 0..left {
                peer.send_to(b"x", socket.local_addr().unwrap()).unwrap();
            }
            while left > 0 {
                let mut buffers = storage.each_mut().map(|it| IoSliceMut::new(it));
                let batch = poll_fn(|cx| socket.poll_recv(cx, &mut buffers, &mut meta));
                left -= timeout(TIMEOUT, batch).await.unwrap().unwrap();
            }
        }
    }

    #[tokio::test]
    async fn all_senders_are_woken_when_a_full_socket_is_writable() {
        let socket = bind();
        socket.is_full.store(true, Ordering::Relaxed);
        let senders = [(); 3].map(|()| {
            let mut sender = Arc::clone(&socket).create_io_poller();
            tokio::spawn(poll_fn(move |cx| sender.as_mut().poll_writable(cx)))
        });
        for sender in senders {
            timeout(TIMEOUT, sender).await.unwrap().unwrap().unwrap();
        }
    }
}
