//! Checks the listeners of many instances with few reads of `/proc/net/tcp`, each of which may walk
//! the kernel's whole connection table.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::procfs::{self, ListenerError, Socket};

/// Delays only the detection of a `listen` on a socket that was open during the previous check.
const MAX_AGE: Duration = Duration::from_secs(29);

/// The listeners of the network namespace, and when they were read.
static RECENT: Mutex<Option<(Instant, Vec<Socket>)>> = Mutex::new(None);

/// The inodes of an instance's sockets at its last check, if that succeeded.
#[derive(Default)]
pub(super) struct Listeners(Mutex<BTreeSet<u64>>);

impl Listeners {
    /// Like [`procfs::check_listeners`]. A new socket or an error forces a new read. Blocks.
    pub fn check(
        &self,
        own: BTreeSet<u64>,
        address: SocketAddr,
        allow_public: bool,
    ) -> Result<(), ListenerError> {
        let check =
            |sockets: &[Socket]| procfs::check_listeners(sockets, &own, address, allow_public);
        let verified = std::mem::take(&mut *self.0.lock());
        let passes = |(at, sockets): &(Instant, Vec<Socket>)| {
            at.elapsed() < MAX_AGE && check(sockets).is_ok()
        };
        let is_verified = own.is_subset(&verified) && RECENT.lock().as_ref().is_some_and(passes);
        if !is_verified {
            let (at, sockets) = (Instant::now(), procfs::listeners());
            check(&sockets)?;
            *RECENT.lock() = Some((at, sockets));
        }
        *self.0.lock() = own;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_new_listener_is_found_despite_a_recent_read() {
        let inode = |socket: &TcpListener| rustix::fs::fstat(socket).unwrap().st_ino;
        let (listeners, first) = (Listeners::default(), TcpListener::bind("127.0.0.1:0").unwrap());
        let address = first.local_addr().unwrap();
        assert_eq!(listeners.check([inode(&first)].into(), address, false), Ok(()));
        let second = TcpListener::bind(("127.0.0.2", address.port())).unwrap();
        for _ in 0..2 {
            let result = listeners.check([inode(&first), inode(&second)].into(), address, false);
            assert!(matches!(result, Err(ListenerError::Forbidden { .. })), "{result:?}");
        }
    }
}
