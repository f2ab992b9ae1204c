//! The access log files of the load balancer and the CDN edge.

use std::path::PathBuf;

use rung_host::Host;
use rung_host::role::{LogFiles, LogFormat};
use rung_lb::AccessLog;
use rung_proto::Role;
use rung_proto::api::LogSearch;

const MAX_FILE_BYTES: u64 = 16 << 20;
const OLDER_FILES: u32 = 4;

pub fn config(host: &Host, role: Role) -> AccessLog {
    AccessLog::File { path: path(host, role, 0), max_bytes: MAX_FILE_BYTES, keep: OLDER_FILES }
}

/// The logs that a search must read. The node may have had a role in the past, so it does not
/// matter which roles it has now.
pub fn files(host: &Host, search: &LogSearch) -> Vec<LogFiles> {
    let is_wanted = |role: &Role| search.requests && search.role.is_none_or(|only| only == *role);
    let files = |role: Role| LogFiles {
        node: host.name().to_owned(),
        source: role.name().to_owned(),
        paths: (0..=OLDER_FILES).map(|age| path(host, role, age)).collect(),
        format: LogFormat::Access,
    };
    [Role::Lb, Role::Cdn].into_iter().filter(is_wanted).map(files).collect()
}

fn path(host: &Host, role: Role, age: u32) -> PathBuf {
    let name = if role == Role::Cdn { "logs/access-cdn.log" } else { "logs/access.log" };
    if age == 0 { host.data.join(name) } else { host.data.join(&format!("{name}.{age}")) }
}
