//! What `ctl doctor` says of the copies of databases.

use rung_api::soft::{CopyState, CopyStatus, ScrubStatus};
use rung_api::{DatabaseArchive, Finding, Severity};
use rung_control_plane::queries::databases::recovery;
use rung_control_plane::queries::lifecycle::lost_members;
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};
use rung_host::finding;

use crate::report::status;

/// An archive that has not had everything for so long is a problem.
const ARCHIVE_AGE_MS: u64 = 60_000;

/// Stores without a primary, and copies that are missing or do not serve.
pub fn stores(kind: StoreKind, state: &State, view: &View) -> Vec<Finding> {
    let mut findings = Vec::new();
    for shard in status::shards(kind, state, view) {
        let name = format!("{}/{}", shard.database, shard.shard);
        let mut own = Vec::new();
        let record = state.databases.get(&shard.database);
        let group = record.and_then(|record| record.shards.get(&shard.shard));
        let primary = group.and_then(|record| view.primary(record.group));
        let is_well =
            |copy: &CopyStatus| copy.state == CopyState::Serving && copy.problem.is_none();
        if primary.is_none_or(|(_, copy)| !is_well(copy)) {
            let serves = primary.is_some_and(|(_, copy)| copy.state == CopyState::Serving);
            let why = primary.and_then(|(_, copy)| copy.problem.clone());
            let why = why.unwrap_or_else(|| {
                let mut up = shard.replicas.iter().filter(|replica| replica.state != "down");
                let cause =
                    up.find_map(|it| Some(format!("; on {}, {}", it.node, it.problem.as_ref()?)));
                format!("it has no primary{}", cause.unwrap_or_default())
            });
            let message = format!("nothing can be written to {name}: {why}");
            let next = match group {
                Some(record) if !serves && recovery::needs_operator(record, state, view) => {
                    recovery::advice(&shard.database, shard.shard)
                }
                Some(record)
                    if state.backup.is_some() && lost_members(record, state, view).is_some() =>
                {
                    let app = state.databases[&shard.database].owner();
                    format!("start its nodes; if they are lost, run `ctl backup restore {app}`")
                }
                _ if kind == StoreKind::Postgres => {
                    "start the node that hosts the database; `ctl logs db` shows the server log"
                        .to_owned()
                }
                _ if serves => "free space on that disk; reads continue meanwhile".to_owned(),
                _ => "a majority of its replicas must be up: see `ctl status`, then start their \
                     nodes"
                    .to_owned(),
            };
            own.push(finding(Severity::Problem, "databases", message, &next));
        }
        for copy in shard.replicas.iter().filter(|copy| copy.state != "serving") {
            let problem = copy.problem.as_deref().map(|why| format!(": {why}"));
            let is_wanted = copy.state != "catching-up";
            let severity = if is_wanted { Severity::Problem } else { Severity::Warning };
            let (node, problem) = (&copy.node, problem.unwrap_or_default());
            let message = format!("the replica of {name} on {node} is {}{problem}", copy.state);
            let next =
                "see `ctl logs db`; a damaged replica is rebuilt, and a missing one is replaced";
            own.push(finding(severity, "databases", message, next).on_node(node));
        }
        own.extend(shard.scrub.as_ref().and_then(|it| scrub(&name, it)));
        own.extend(shard.archive.as_ref().and_then(|it| archive(&name, it)));
        let have = shard.replicas.len() + usize::from(shard.primary.is_some());
        let want = record.map_or(0, |record| state.replica_count(record));
        if have < want {
            own.push(finding(
                Severity::Warning,
                "databases",
                format!("{name} has {have} of {want} replicas"),
                "add nodes, uncordon one, or `ctl scale replicas`",
            ));
        }
        findings.extend(own.into_iter().map(|it| it.of_store(&shard.database)));
    }
    findings
}

/// What the last scrub found.
fn scrub(name: &str, scrub: &ScrubStatus) -> Option<Finding> {
    if scrub.undecided {
        let message = format!("the replicas of {name} differ: {}", scrub.damage.join("; "));
        let next = "back up from each node and compare the backups; `ctl move db` removes a \
             replica that is known to be wrong";
        return Some(finding(Severity::Problem, "scrub", message, next));
    }
    if !scrub.damage.is_empty() {
        let message = format!("a scrub of {name} found damage: {}", scrub.damage.join("; "));
        let next = "check the disk of that node; `ctl db scrub` repeats the check";
        return Some(finding(Severity::Warning, "scrub", message, next));
    }
    let problem = scrub.problem.as_ref().filter(|_| !scrub.running)?;
    let message = format!("the last scrub of {name} was incomplete: {problem}");
    Some(finding(Severity::Warning, "scrub", message, "`ctl db scrub` starts a new scrub"))
}

/// An archive that lacks something.
fn archive(name: &str, archive: &DatabaseArchive) -> Option<Finding> {
    let dir = &archive.dir;
    let (severity, what, next) = match (&archive.problem, archive.age_ms) {
        (Some(problem), _) => (
            Severity::Problem,
            problem.clone(),
            "free disk space or mount the directory on every node with a replica; archiving \
             resumes automatically",
        ),
        (None, None) => (
            Severity::Warning,
            "it has not caught up yet".to_owned(),
            "`ctl db show` shows its progress",
        ),
        (None, Some(age_ms)) if age_ms > ARCHIVE_AGE_MS => (
            Severity::Problem,
            format!("the writes of the last {} s are not archived", age_ms / 1000),
            "check whether the directory is slow; see `ctl logs db` on the archiving node",
        ),
        (None, Some(_)) if archive.gaps > 0 => (
            Severity::Warning,
            format!("it fell behind and continued from a new base backup (gaps: {})", archive.gaps),
            "`ctl db archive ls` shows the times that can be restored",
        ),
        (None, Some(_)) => return None,
    };
    let message = format!("the archive of {name} in {dir}: {what}");
    Some(finding(severity, "archives", message, next))
}
