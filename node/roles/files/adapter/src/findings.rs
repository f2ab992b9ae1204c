//! What `ctl doctor` reports about buckets, beyond the state of their replicas.

use rung_api::soft::BucketStatus;
use rung_api::{BucketInfo, Finding, Severity};
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};
use rung_host::finding;

pub const CHECK: &str = "files";
const WARN_QUOTA_PERCENT: u64 = 90;

pub fn buckets(state: &State, view: &View) -> Vec<Finding> {
    let mut findings: Vec<_> =
        crate::requests::list(state, view).iter().filter_map(quota).collect();
    for (node, soft) in view.soft.iter().filter(|(node, _)| view.is_up(**node)) {
        let node = state.node_name(*node);
        findings.extend(soft.buckets.iter().filter_map(|bucket| replica(&node, bucket)));
    }
    findings.extend(state.apps.keys().filter_map(|app| ignored_acls(app, state)));
    findings
}

fn ignored_acls(app: &str, state: &State) -> Option<Finding> {
    let bucket = state.apps.get(app)?.bucket()?;
    let is_undecided = !bucket.public.is_empty() && bucket.honor_private_acl.is_none();
    is_undecided.then(|| {
        let prefixes = bucket.public.join(", ");
        let message =
            format!("objects of {app} below {prefixes} are public even with a private ACL");
        let next = "set `[files] honor_private_acl = true` and deploy; `false` keeps them public";
        finding(Severity::Warning, CHECK, message, next).of_store(&StoreKind::Files.name_for(app))
    })
}

fn quota(bucket: &BucketInfo) -> Option<Finding> {
    let percent = bucket.usage.as_ref()?.bytes.saturating_mul(100).checked_div(bucket.quota?)?;
    let message = format!("the bucket of {} uses {percent}% of its quota", bucket.app);
    let next = "delete objects, or raise `[files] quota` and deploy";
    let finding = finding(Severity::Warning, CHECK, message, next).failing_if(percent >= 100);
    (percent >= WARN_QUOTA_PERCENT)
        .then(|| finding.of_store(&StoreKind::Files.name_for(&bucket.app)))
}

fn replica(node: &str, bucket: &BucketStatus) -> Option<Finding> {
    let BucketStatus { missing, unavailable, damaged, problem, .. } = bucket;
    let blobs = |count| if count == 1 { "blob" } else { "blobs" };
    let (severity, what, next) = if *unavailable > 0 {
        let what =
            format!("lacks {unavailable} {} that no reachable replica has", blobs(*unavailable));
        (Severity::Problem, what, "start the nodes that are down, or restore from a backup")
    } else if let Some(problem) = problem {
        (Severity::Problem, format!("has a problem: {problem}"), "`ctl logs files`")
    } else if *missing > 0 {
        (
            Severity::Warning,
            format!("lacks {missing} {}", blobs(*missing)),
            "wait; they are being fetched",
        )
    } else if *damaged > 0 {
        (
            Severity::Warning,
            format!("found {damaged} damaged {}", blobs(*damaged)),
            "check that node's disk",
        )
    } else {
        return None;
    };
    let message = format!("the bucket of {} on {node} {what}", bucket.app);
    let store = StoreKind::Files.name_for(&bucket.app);
    Some(finding(severity, CHECK, message, next).of_store(&store).on_node(node))
}
