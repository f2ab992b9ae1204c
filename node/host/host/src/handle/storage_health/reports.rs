//! The findings about storage faults: the node, the cause, and what Rung did.

use std::net::SocketAddr;
use std::time::Duration;

use rung_api::{Finding, Severity};

use super::DIVERGED;
use super::latency::Symptom;
use crate::machine::data_dir::DataDir;
use crate::machine::findings::finding;

const CHECK: &str = "storage";

pub(super) fn disk(node: &str, symptom: Symptom, is_isolated: bool) -> Finding {
    let cause = match symptom {
        Symptom::Stalled(time) => format!("has not completed a sync for {} s", time.as_secs()),
        Symptom::Slow(time) => format!("takes {} ms per sync", time.as_millis()),
        Symptom::Recovering(time) => {
            format!("was slow, and must be healthy for {} s", time.as_secs())
        }
    };
    let (severity, action) = match is_isolated {
        true => (Severity::Problem, "the node is isolated, and the others have taken over"),
        false => (Severity::Warning, "nothing has moved, because no faster node can take over"),
    };
    let next = "check the disk and its load; the node recovers automatically";
    finding(severity, CHECK, format!("the disk of {node} {cause}; {action}"), next)
}

pub(super) fn probation(node: &str, left: Duration) -> Finding {
    let message = format!(
        "the disk of {node} stalled recently; it gets primaries and new replicas only where no \
         other node can, for another {} s",
        left.as_secs().next_multiple_of(10)
    );
    finding(Severity::Warning, CHECK, message, "check the disk and its load")
}

pub(super) fn diverged_backup(store: &str) -> Finding {
    let message = format!(
        "the backup of {store} has writes that the store lacks, as after a revert to a snapshot; \
         a new chain has begun, and the old one remains restorable"
    );
    let next = "to recover those writes, restore a time from before the revert under another name";
    finding(Severity::Warning, CHECK, message, next)
}

pub(super) fn reverted(node: &str, is_waiting: bool) -> Finding {
    let cause = format!("the disk of {node} lost synced writes, as after a revert to a snapshot");
    if is_waiting {
        let next = "start all nodes; if no majority has current data, run `ctl recover --all`";
        let message = format!("{cause}; its replicas do not vote until they have caught up");
        return finding(Severity::Problem, CHECK, message, next);
    }
    let next = "check its volumes, which have no replica; if it was not reverted, replace the disk";
    finding(Severity::Warning, CHECK, format!("{cause}; its replicas have caught up"), next)
}

pub(super) fn clone(node: &str, address: SocketAddr) -> Finding {
    let message = format!("a clone of {node} was started at {address}, and was refused");
    let next = "empty the clone's data directory, and join it as a new node";
    finding(Severity::Warning, CHECK, message, next)
}

pub(super) fn damage(node: &str, store: &str, what: &str, is_rebuilt: bool) -> Finding {
    let (severity, action, next) = match is_rebuilt {
        true => {
            (Severity::Warning, "it is rebuilt from the other replicas", "check the node's disk")
        }
        false => (
            Severity::Problem,
            "it is retained, because the other replicas are no majority",
            "start or add replicas; without an intact one, run `ctl backup restore APP`",
        ),
    };
    finding(
        severity,
        CHECK,
        format!("{store} was found damaged on {node} ({what}); {action}"),
        next,
    )
}

/// Lasts until the files are replayed or deleted. Blocks on the disk.
pub(super) fn set_aside(node: &str, data: &DataDir) -> Option<Finding> {
    let dirs = ["tails", "pg", "control"].map(|dir| std::fs::read_dir(data.join(dir)));
    let files = dirs.into_iter().flatten().flatten().flatten();
    let files = files.filter(|file| file.file_name().to_string_lossy().contains(DIVERGED));
    let all = Vec::from_iter(files.map(|file| file.path().display().to_string()));
    let replayed = || all.iter().filter_map(|path| path.strip_suffix(".replayed"));
    let mut open = all.iter().filter(|path| !replayed().any(|tail| path.starts_with(tail)));
    let (first, more) = (open.next()?, open.count());
    let message = format!(
        "{node} had writes that the cluster lost when another node's disk was reverted; they are \
         set aside in {first} (further files: {more})"
    );
    let next = "`ctl db tail ls` lists them; replay or export them, then delete the files";
    Some(finding(Severity::Problem, CHECK, message, next))
}
