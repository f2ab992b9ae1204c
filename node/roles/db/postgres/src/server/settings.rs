//! The configuration of a server.

pub mod tuning;

use std::collections::BTreeSet;
use std::path::Path;

use rung_proto::NodeId;

/// The default of `max_connections`.
pub const MAX_CONNECTIONS: u32 = 200;

/// By which name a primary knows a copy.
fn name(node: NodeId) -> String {
    format!("rung_{}", node.0)
}

/// Whom a commit waits for: half of the copies beside the primary, which makes a majority
/// with it.
pub fn synchronous(voters: &BTreeSet<NodeId>) -> String {
    match voters.len() {
        0 | 1 => String::new(),
        count => {
            let names: Vec<String> = voters.iter().map(|node| name(*node)).collect();
            format!("ANY {} ({})", count / 2, names.join(", "))
        }
    }
}

/// What a copy has there that follows. It waits for nobody, but a server that runs may be slow
/// to hear that commits wait from now on, and the next one to lead must know it from the start.
pub const FOR_ANY: &str = "ANY 1 (*)";

/// Megabytes of pages that a server keeps, on a machine with so many bytes of memory, which
/// may have many servers.
fn shared_buffers(memory: u64) -> u64 {
    ((memory >> 20) / 64).clamp(128, 1024)
}

/// The same for a server with a memory limit: at most a quarter of it.
fn limited_buffers(limit: u64) -> u64 {
    shared_buffers(machine_memory()).min((limit >> 20) / 4)
}

pub fn machine_memory() -> u64 {
    let system = rustix::system::sysinfo();
    system.totalram.saturating_mul(system.mem_unit.into())
}

/// Megabytes of its log that a server keeps at most for those who are connected and slow, with
/// so many bytes free on its disk.
fn kept_log(free: u64) -> u64 {
    ((free >> 20) / 4).clamp(1 << 10, 64 << 10)
}

/// Bytes that a machine has.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    pub memory: u64,
    pub free_disk: u64,
}

/// All that is set, the same on all copies but for who they are and the room that they have.
/// What clients may see of others' data stays out of the log.
pub fn settings(home: &Path, conninfo: &str, me: NodeId, synchronous: &str, room: Room) -> String {
    let file = |name: &str| quoted(&home.join(name).to_string_lossy());
    let lines = [
        ("listen_addresses", "''".to_owned()),
        // From `data/`: a list of paths, so one with a comma would need more than quotes.
        ("unix_socket_directories", "'../run'".to_owned()),
        ("unix_socket_permissions", "0700".to_owned()),
        ("hba_file", file("hba.conf")),
        ("ident_file", file("ident.conf")),
        ("max_connections", MAX_CONNECTIONS.to_string()),
        ("shared_buffers", format!("{}MB", shared_buffers(room.memory))),
        ("max_wal_size", "2GB".to_owned()),
        ("max_wal_senders", "10".to_owned()),
        ("max_replication_slots", "20".to_owned()),
        ("wal_level", "replica".to_owned()),
        // For copies that were away for a moment; others are cloned.
        ("wal_keep_size", "1GB".to_owned()),
        // One statement can write more than that before a commit waits for anybody. These slots
        // end with their connections, so a copy that is gone fills no disk.
        ("wal_receiver_create_temp_slot", "on".to_owned()),
        ("max_slot_wal_keep_size", format!("{}MB", kept_log(room.free_disk))),
        ("hot_standby", "on".to_owned()),
        ("hot_standby_feedback", "on".to_owned()),
        // Nobody who reads from a copy keeps it from following for longer.
        ("max_standby_streaming_delay", "5s".to_owned()),
        ("wal_retrieve_retry_interval", "10ms".to_owned()),
        ("primary_conninfo", quoted(&format!("{conninfo} application_name={}", name(me)))),
        ("synchronous_commit", "on".to_owned()),
        ("synchronous_standby_names", quoted(synchronous)),
        // By itself it would show clients commits that no other copy has.
        ("restart_after_crash", "off".to_owned()),
        // Ends the statement of a client that has left, also while it waits for a lock.
        ("client_connection_check_interval", "1s".to_owned()),
        ("timezone", "'UTC'".to_owned()),
        ("log_timezone", "'UTC'".to_owned()),
        ("default_text_search_config", "'pg_catalog.english'".to_owned()),
        ("log_line_prefix", "''".to_owned()),
        ("log_min_messages", "log".to_owned()),
        ("log_min_error_statement", "panic".to_owned()),
        ("log_error_verbosity", "terse".to_owned()),
        ("log_checkpoints", "off".to_owned()),
        ("include_if_exists", file(crate::server::extensions::SETTINGS)),
        ("include_if_exists", file(tuning::FILE)),
    ];
    lines.iter().map(|(name, value)| format!("{name} = {value}\n")).collect()
}

/// A value of the configuration file.
pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}

/// The directory of a socket, as connection strings have it.
pub fn conninfo(socket: &Path) -> String {
    let path = socket.to_string_lossy().replace('\\', r"\\").replace('\'', r"\'");
    format!("host='{path}'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_written_as_postgresql_reads_them() {
        let home = Path::new("/srv/it's");
        let room = Room { memory: 24 << 30, free_disk: 40 << 30 };
        let text = settings(home, &conninfo(&home.join("link")), NodeId(7), "", room);
        assert!(text.contains("hba_file = '/srv/it''s/hba.conf'\n"), "{text}");
        let primary = r"primary_conninfo = 'host=''/srv/it\\''s/link'' application_name=rung_7'";
        assert!(text.contains(primary), "{text}");
        assert!(text.contains("synchronous_standby_names = ''\n"));
        assert!(text.contains("shared_buffers = 384MB\n"));
        assert_eq!((shared_buffers(1 << 30), shared_buffers(1 << 40)), (128, 1024));
        assert!(text.contains("max_slot_wal_keep_size = 10240MB\n"));
        assert_eq!((kept_log(0), kept_log(1 << 40)), (1024, 65_536));
    }

    #[test]
    fn a_commit_waits_for_a_majority() {
        let nodes = |count: u64| (1..=count).map(NodeId).collect();
        assert_eq!(synchronous(&nodes(1)), "");
        assert_eq!(synchronous(&nodes(2)), "ANY 1 (rung_1, rung_2)");
        assert_eq!(synchronous(&nodes(3)), "ANY 1 (rung_1, rung_2, rung_3)");
        assert!(synchronous(&nodes(4)).starts_with("ANY 2 "));
        assert!(synchronous(&nodes(5)).starts_with("ANY 2 "));
    }
}
