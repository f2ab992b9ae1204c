//! The timer of a QUIC connection.
//!
//! Nearly every packet moves its deadline. Tokio postpones a timer cheaply, but still wakes the
//! thread at the old deadline, so only busy connections use Tokio's timer.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use std::{fmt, io};

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::time::Sleep;

use crate::socket::MeshSocket;

/// A connection is busy while its deadline moves more than once per `QUIET_GAP`, beyond a burst.
const QUIET_GAP: Duration = Duration::from_millis(10);
const BURST: Duration = Duration::from_millis(200);

/// Tokio, with [`ConnectionTimer`] and [`MeshSocket`].
#[derive(Debug)]
pub(crate) struct MeshRuntime;

impl Runtime for MeshRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let wait = Wait::Quiet(Box::pin(rung_sched::sleep_until(deadline.into())));
        Box::pin(ConnectionTimer { wait, previous: None, drained_at: Instant::now() })
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(MeshSocket::new(socket)?))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

enum Wait {
    Quiet(Pin<Box<dyn Future<Output = ()> + Send>>),
    Busy(Pin<Box<Sleep>>),
    Expired,
}

struct ConnectionTimer {
    wait: Wait,
    /// Dropped after `wait` is registered, so that a move takes one system call.
    previous: Option<Wait>,
    /// A leaky bucket of moves.
    drained_at: Instant,
}

impl fmt::Debug for ConnectionTimer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ConnectionTimer")
    }
}

impl AsyncTimer for ConnectionTimer {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        let now = Instant::now();
        self.drained_at = self.drained_at.clamp(now, now + BURST * 2) + QUIET_GAP;
        let is_busy = self.drained_at > now + BURST;
        let next = match &mut self.wait {
            Wait::Busy(sleep) if is_busy => return Sleep::reset(sleep.as_mut(), deadline.into()),
            _ if is_busy => Wait::Busy(Box::pin(tokio::time::sleep_until(deadline.into()))),
            _ => Wait::Quiet(Box::pin(rung_sched::sleep_until(deadline.into()))),
        };
        self.previous = Some(std::mem::replace(&mut self.wait, next));
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let _previous = self.previous.take();
        let poll = match &mut self.wait {
            Wait::Quiet(sleep) => Future::poll(sleep.as_mut(), cx),
            Wait::Busy(sleep) => Future::poll(sleep.as_mut(), cx),
            Wait::Expired => Poll::Ready(()),
        };
        poll.map(|()| self.wait = Wait::Expired)
    }
}
