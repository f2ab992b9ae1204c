//! The access log files of the load balancer, the CDN edge and private services.

use std::path::PathBuf;

use rung_api::LogSearch;
use rung_host::Host;
use rung_host::handle::role::{LogFiles, LogFormat};
use rung_lb::AccessLog;
use rung_proto::Role;

use crate::load::Source;

const MAX_FILE_BYTES: u64 = 16 << 20;
const OLDER_FILES: u32 = 4;

pub fn config(host: &Host, source: Source) -> AccessLog {
    AccessLog::File { path: path(host, source, 0), max_bytes: MAX_FILE_BYTES, keep: OLDER_FILES }
}

/// The logs that a search must read. The node may have had a role in the past, so it does not
/// matter which roles it has now.
pub fn files(host: &Host, search: &LogSearch) -> Vec<LogFiles> {
    let is_wanted = |role: Role| search.requests && search.role.is_none_or(|only| only == role);
    let files = |(role, source): (Role, Source)| LogFiles {
        node: host.name().to_owned(),
        source: role.name().to_owned(),
        paths: (0..=OLDER_FILES).map(|age| path(host, source, age)).collect(),
        format: LogFormat::Access,
    };
    let all = [(Role::Lb, Source::Sites), (Role::Cdn, Source::Edge), (Role::Lb, Source::Services)];
    all.into_iter().filter(|(role, _)| is_wanted(*role)).map(files).collect()
}

fn path(host: &Host, source: Source, age: u32) -> PathBuf {
    let name = match source {
        Source::Sites => "logs/access.log",
        Source::Edge => "logs/access-cdn.log",
        Source::Services => "logs/access-services.log",
    };
    if age == 0 { host.data.join(name) } else { host.data.join(&format!("{name}.{age}")) }
}
