//! What `/proc` says of processes and of listening sockets. The parsers take the
//! bytes of the files; apps choose some of them (the name of a process), so they
//! are total.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;

use rung_net::sockets::inodes_of;
pub use rung_net::sockets::{ESTABLISHED, LISTEN, Socket, listeners, parse_sockets, sockets};

/// Most descriptors of one process that are looked at.
const MAX_DESCRIPTORS: usize = 65_536;

/// One process, from `/proc/<pid>/stat`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stat {
    pub pid: u32,
    /// `Z` for one that has ended and was not waited for.
    pub state: u8,
    pub parent: u32,
    pub session: u32,
    /// Clock ticks since boot. With the pid it names a process for ever.
    pub start_time: u64,
    /// CPU time in clock ticks, including that of the children that it has waited for.
    pub cpu_ticks: u64,
}

impl Stat {
    /// Whether it has not ended yet.
    pub fn runs(&self) -> bool {
        self.state != b'Z' && self.state != b'X'
    }
}

/// Reads `/proc/<pid>/stat`. The name in it may hold spaces and parentheses.
pub fn parse_stat(bytes: &[u8]) -> Option<Stat> {
    let open = bytes.iter().position(|b| *b == b'(')?;
    let close = bytes.iter().rposition(|b| *b == b')')?;
    let pid = std::str::from_utf8(bytes.get(..open)?).ok()?.trim().parse().ok()?;
    let rest = std::str::from_utf8(bytes.get(close + 1..)?).ok()?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    let times = fields.get(11..15)?.iter().map(|field| field.parse().unwrap_or(0));
    Some(Stat {
        pid,
        state: *fields.first()?.as_bytes().first()?,
        parent: fields.get(1)?.parse().ok()?,
        session: fields.get(3)?.parse().ok()?,
        start_time: fields.get(19)?.parse().ok()?,
        cpu_ticks: times.fold(0, u64::saturating_add),
    })
}

/// The process with that id, if there is one.
pub fn stat(pid: u32) -> Option<Stat> {
    parse_stat(&fs::read(format!("/proc/{pid}/stat")).ok()?)
}

/// Every process.
pub fn all() -> impl Iterator<Item = Stat> {
    let entries = fs::read_dir("/proc").into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).filter_map(stat)
}

/// The processes of a session, without those that have already ended.
pub fn session_processes(session: u32) -> Vec<Stat> {
    all().filter(|stat| stat.session == session && stat.runs()).collect()
}

/// Reads the effective user from `/proc/<pid>/status`.
pub fn parse_user(bytes: &[u8]) -> Option<u32> {
    let line = bytes.split(|b| *b == b'\n').find_map(|line| line.strip_prefix(b"Uid:"))?;
    std::str::from_utf8(line).ok()?.split_ascii_whitespace().nth(1)?.parse().ok()
}

/// Reads a number from `/proc/<pid>/status`. `name` includes the colon.
pub fn parse_status_field(bytes: &[u8], name: &str) -> Option<u64> {
    let line = bytes.split(|b| *b == b'\n').find_map(|line| line.strip_prefix(name.as_bytes()))?;
    std::str::from_utf8(line).ok()?.split_ascii_whitespace().next()?.parse().ok()
}

/// The processes that run as a user.
pub fn user_processes(uid: u32) -> impl Iterator<Item = Stat> {
    all().filter(move |stat| {
        let status = fs::read(format!("/proc/{}/status", stat.pid)).unwrap_or_default();
        stat.runs() && parse_user(&status) == Some(uid)
    })
}

/// Which boot of the machine this is; pids and start times are of one boot.
pub fn boot_id() -> String {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    text.trim().to_owned()
}

/// A text that nobody on this machine was given before.
pub fn unique_id() -> String {
    let text = fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap_or_default();
    text.trim().to_owned()
}

/// The inodes of all sockets that the processes hold.
pub fn socket_inodes(processes: &[Stat]) -> BTreeSet<u64> {
    processes.iter().flat_map(|stat| inodes_of(stat.pid, MAX_DESCRIPTORS)).collect()
}

/// What is wrong with the addresses that an instance listens on.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ListenerError {
    #[error(
        "it listens on {found}; it must listen on {expected} only ($HOST and $PORT), or set \
         allow_public_listen in rung.toml"
    )]
    Forbidden { found: SocketAddr, expected: SocketAddr },
    #[error(
        "it listens on {found} and not on {expected}; make it use $HOST and $PORT, or set its \
         fixed port as `[web] port` in rung.toml"
    )]
    Elsewhere { found: String, expected: SocketAddr },
    #[error("none of its processes listens on {0}")]
    NotListening(SocketAddr),
}

/// Checks where an instance listens: on its port it must be exactly `address`,
/// and unless `allow_public`, none of its sockets may be reachable from another
/// machine.
///
/// # Errors
/// Says which address is wrong, or that the port is not the instance's own.
pub fn check_listeners(
    sockets: &[Socket],
    own: &BTreeSet<u64>,
    address: SocketAddr,
    allow_public: bool,
) -> Result<(), ListenerError> {
    let mut found = false;
    for socket in sockets.iter().filter(|s| s.state == LISTEN && own.contains(&s.inode)) {
        let on_port = socket.local.port() == address.port();
        let exact = socket.local == address;
        found |= exact || (on_port && allow_public);
        let wrong = if on_port { !exact } else { !socket.local.ip().is_loopback() };
        if wrong && !allow_public {
            return Err(ListenerError::Forbidden { found: socket.local, expected: address });
        }
    }
    if found {
        return Ok(());
    }
    Err(listens_elsewhere(sockets, own, address).unwrap_or(ListenerError::NotListening(address)))
}

/// Returns an error if an instance has listeners, but none that accepts connections to `address`.
pub fn listens_elsewhere(
    sockets: &[Socket],
    own: &BTreeSet<u64>,
    address: SocketAddr,
) -> Option<ListenerError> {
    let own = sockets.iter().filter(|s| s.state == LISTEN && own.contains(&s.inode));
    let found: BTreeSet<SocketAddr> = own.map(|socket| socket.local).collect();
    let accepts = |local: &SocketAddr| {
        *local == address || (local.port() == address.port() && local.ip().is_unspecified())
    };
    if found.is_empty() || found.iter().any(accepts) {
        return None;
    }
    let found: Vec<String> = found.iter().take(5).map(SocketAddr::to_string).collect();
    Some(ListenerError::Elsewhere { found: found.join(", "), expected: address })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TCP: &[u8] = b"  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 41 1 0 100 0 0 10 0\n\
   1: 00000000:1F91 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 42 1 0 100 0 0 10 0\n\
   2: 0100007F:1F90 0100007F:8000 01 00000000:00000000 00:00000000 00000000     0        0 43 1 0 100 0 0 10 0\n\
   broken\n";

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_process_name_cannot_forge_the_fields_after_it() {
        let line =
            b"42 (evil) R 1 1 1 (x) S 1 42 42 0 -1 4194560 1 0 0 0 1 2 3 4 20 0 1 0 777 1 1\n";
        let stat = parse_stat(line).unwrap();
        assert_eq!((stat.pid, stat.state, stat.session, stat.start_time), (42, b'S', 42, 777));
        assert_eq!((stat.parent, stat.cpu_ticks), (1, 10));
        assert_eq!(parse_stat(b""), None);
        assert_eq!(parse_stat(b"1 )("), None);
    }

    #[test]
    fn processes_are_found_by_their_user() {
        assert_eq!(parse_user(b"Name:\tUid: 5\nUid:\t1\t2\t3\t4\n"), Some(2));
        assert_eq!(parse_user(b"Uid:\tx"), None);
        let own = rustix::process::geteuid().as_raw();
        assert!(user_processes(own).any(|stat| stat.pid == std::process::id()));
        assert!(!user_processes(own + 1).any(|stat| stat.pid == std::process::id()));
    }

    #[test]
    fn this_process_is_found_in_its_session() {
        let own = stat(std::process::id()).unwrap();
        assert!(session_processes(own.session).iter().any(|stat| stat.pid == own.pid));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn sockets_are_read_with_their_addresses() {
        let sockets = parse_sockets(TCP);
        assert_eq!(sockets.len(), 3);
        assert_eq!(sockets[0].local, address("127.0.0.1:8080"));
        assert_eq!(sockets[2].state, ESTABLISHED);
        let mapped =
            parse_sockets(b"\n0: 0000000000000000FFFF00000100007F:1F90 0:0 0A 0 0 0 0 0 7 1")[0];
        assert_eq!(mapped.local, address("127.0.0.1:8080"));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn only_the_given_address_passes_unless_more_is_allowed() {
        let sockets = parse_sockets(TCP);
        let loopback = BTreeSet::from([41]);
        let public = BTreeSet::from([41, 42]);
        let on = address("127.0.0.1:8080");
        assert_eq!(check_listeners(&sockets, &loopback, on, false), Ok(()));
        let error = check_listeners(&sockets, &public, on, false).unwrap_err();
        assert!(error.to_string().contains("0.0.0.0:8081"), "{error}");
        assert_eq!(check_listeners(&sockets, &public, on, true), Ok(()));
        let error = check_listeners(&sockets, &BTreeSet::new(), on, true).unwrap_err();
        assert!(error.to_string().contains("none"), "{error}");
        let error =
            check_listeners(&sockets, &loopback, address("127.0.0.1:9000"), false).unwrap_err();
        assert!(
            error.to_string().contains("listens on 127.0.0.1:8080 and not on 127.0.0.1:9000"),
            "{error}"
        );
        let error = listens_elsewhere(&sockets, &loopback, address("127.0.0.2:8080")).unwrap();
        assert!(error.to_string().contains("`[web] port`"), "{error}");
        let wildcard = BTreeSet::from([42]);
        assert_eq!(check_listeners(&sockets, &wildcard, address("127.0.0.1:8081"), true), Ok(()));
        assert!(check_listeners(&sockets, &wildcard, address("127.0.0.1:8081"), false).is_err());
    }

    proptest::proptest! {
        #[test]
        fn the_parsers_never_panic(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..300)) {
            let _ = parse_stat(&bytes);
            let _ = parse_sockets(&bytes);
            let _ = parse_user(&bytes);
            let _ = parse_status_field(&bytes, "");
        }
    }
}
