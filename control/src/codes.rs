//! What every error code means and what to do about it.

use rung_proto::Code;

/// Every code with a paragraph, of which the first sentence alone tells the
/// meaning.
pub const EXPLAINED: &[(Code, &str)] = &[
    (
        Code::Usage,
        "The command or request is malformed. Nothing was changed. The error identifies the \
         invalid part. Run `ctl <command> --help` for the accepted arguments and examples.",
    ),
    (
        Code::NotFound,
        "The named resource does not exist. Nothing was changed. Names must match exactly, and \
         finished operations are deleted after some time. List the existing resources with `ctl \
         app ls`, `ctl node ls`, `ctl op ls` or `ctl token ls`.",
    ),
    (
        Code::AlreadyExists,
        "A different resource with this name already exists. Nothing was changed. Choose another \
         name, or remove the existing resource first.",
    ),
    (
        Code::InvalidManifest,
        "The app's rung.toml is invalid. Nothing was changed. The error names the line or field \
         and its allowed values. Unknown fields are also errors, so that a typo is never silently \
         ignored.",
    ),
    (
        Code::InvalidBundle,
        "The app's directory or bundle is invalid. Nothing was changed. A bundle can contain \
         files, directories, and links that stay inside the app's directory, subject to size and \
         count limits. List unneeded files in .rungignore and deploy again.",
    ),
    (
        Code::IndexChanged,
        "The cluster state has changed since the plan was made. Nothing was changed by this \
         request. Another change was applied after the index given with --if-index. Run the \
         command again with --dry-run, review the new plan, and apply it with the new index.",
    ),
    (
        Code::Precondition,
        "The change is not allowed in the current state. Nothing was changed. The error names the \
         unmet condition, for example that a role would be left without a node. Resolve it and \
         try again.",
    ),
    (
        Code::NoCandidate,
        "No node is eligible. Nothing was changed. Every node is down, cordoned or drained, \
         already has the role, or has failed to run it. Add a node, or make one eligible, for \
         example with `ctl node uncordon`.",
    ),
    (
        Code::OperationRunning,
        "Another operation is changing the same resource. Nothing was changed by this request. \
         Only one operation at a time can change an app, node or role. Wait for it with `ctl op \
         watch`, or stop it with `ctl op cancel`, then try again. A deploy or rollback cancels an \
         earlier one automatically, except while its release command is running.",
    ),
    (
        Code::DataLoss,
        "The request may lose data and needs confirmation. Nothing was changed. The error shows \
         the positions of the surviving replicas and the last known positions of the unreachable \
         ones. If you can restart the unreachable replicas, do so, and no data is lost. If they \
         are permanently lost and are shut down or isolated, confirm with --accept-data-loss \
         --confirm-fenced.",
    ),
    (
        Code::MajorityReachable,
        "A majority of the replicas is reachable. Recovery with data loss is unnecessary, and \
         nothing was changed. The replicas elect a primary automatically within a second or two. \
         If writes still fail, `ctl doctor` shows the cause, such as a full disk.",
    ),
    (
        Code::SurvivorBehind,
        "The selected replica is behind another reachable replica. Nothing was changed. The error \
         shows the position of each. Omit --from to use the most advanced replica.",
    ),
    (
        Code::NoQuorum,
        "Too few control voters are reachable to form a quorum. The change was rejected. Running \
         apps are unaffected, and their processes are still restarted if they crash. Start the \
         missing voters, which `ctl status` marks. A quorum is two of three voters, or three of \
         five.",
    ),
    (
        Code::Unreachable,
        "The node or a required part of the cluster did not respond. A read-only request had no \
         effect. Check that `rungd` is running on the data directory that ctl uses (--data or \
         RUNG_DATA), and that the machine is not overloaded.",
    ),
    (
        Code::OutcomeUnknown,
        "The request was sent, but the response was lost. The change may or may not have been \
         applied, so it is not reported as failed. For a change that becomes an operation, ctl \
         first retries for up to 60 s with an idempotency key, unless an upgrade is in progress. \
         Check with `ctl op ls` and `ctl status` before you repeat the command: a second \
         `ctl rollback`, for example, goes back another release.",
    ),
    (
        Code::Overloaded,
        "The node has reached its limit of concurrent requests. This request was rejected \
         immediately and changed nothing. Try again shortly, stop some streaming commands such as \
         `ctl logs -f`, or use another node.",
    ),
    (
        Code::TokenInvalid,
        "The token is not valid for this cluster. It is incomplete, was revoked, or belongs to \
         another cluster. Create a new join token with `ctl token create`, or a new operator \
         token with `ctl operator create`, on a node of the cluster.",
    ),
    (
        Code::TokenExpired,
        "The token has expired. Create a new one with `ctl token create` or `ctl operator create`, \
         with a longer --ttl if necessary, and check that the clocks of both machines agree.",
    ),
    (
        Code::TokenSpent,
        "The join token has no uses left. Each use lets one node join. Create a new one with `ctl \
         token create`, and pass --uses to admit several nodes.",
    ),
    (
        Code::WrongCluster,
        "The peer belongs to a different cluster. A data directory is bound to the first cluster \
         that it joined. Use an address and a token of that cluster, or start with an empty data \
         directory.",
    ),
    (
        Code::NameTaken,
        "Another node in the cluster has this name. Start the new node with a different --name. \
         If the old node is permanently gone, remove it with `ctl node rm`.",
    ),
    (
        Code::ClockSkew,
        "The clocks of two machines differ too much. Certificates have a validity period, so a \
         wrong clock makes them invalid. Correct the clock, preferably with NTP, and restart the \
         node.",
    ),
    (
        Code::IdentityRefused,
        "The peer rejected the caller's identity. For a node, its certificate is not from this \
         cluster, or the node was removed; rejoin with an empty data directory and a new token. \
         For ctl, the socket belongs to another user; run ctl as the user that runs rungd.",
    ),
    (
        Code::Forbidden,
        "The operator's role does not permit this request. Nothing was changed. The error names \
         the role or app that it needs. Commands that use paths on a node are not available \
         remotely; run them on the node with --data.",
    ),
    (
        Code::DataInUse,
        "Another process is using this data directory. Two nodes would corrupt a shared \
         directory, so the second one does not start. Stop the first, or give each node its own \
         directory.",
    ),
    (
        Code::DataNewer,
        "The data directory was written by a newer version of Rung. Opening it with this version \
         could lose data that the newer one added, so the node does not start. Install that \
         version or a later one.",
    ),
    (
        Code::DataCorrupt,
        "Data on disk is corrupt. The error names the file and the location. The node does not \
         use the corrupt data. Check the disk's health first. Then, if the rest of the cluster is \
         healthy, remove the node, empty its data directory and join it again.",
    ),
    (
        Code::DiskFull,
        "The disk is full. The write was rejected, and no acknowledged data was lost. Free some \
         space on the file system of the data directory. `ctl top` shows the free space on each \
         node.",
    ),
    (
        Code::DiskFailed,
        "The disk reported an I/O error. A node stops after a failed fsync, because it cannot \
         know which data is durable. Check the kernel log and the disk's health, and replace the \
         disk if necessary. Then restart the node, or join a new node to replace it.",
    ),
    (
        Code::PortTaken,
        "A port that the node needs is already in use. The error names the address. Stop the \
         other process (`ss -ltnup` shows it), or start the node with a different --bind address \
         or port.",
    ),
    (
        Code::Config,
        "The node's options or configuration file are invalid. The error names the setting and \
         its allowed values. The node did not start and changed nothing.",
    ),
    (
        Code::ArchiveUnusable,
        "The archive directory cannot be used. It does not exist (a share may not be mounted), \
         holds the archive of another database or cluster, or cannot be read or written. The \
         error names the file. Rung never creates archive directories, so that it does not write \
         to an empty mount point. Each database needs its own directory, with space for its base \
         backups and all later transactions. Archiving resumes automatically when the problem is \
         fixed.",
    ),
    (
        Code::AppFailed,
        "The app's process failed. It exited, did not listen on $PORT, or did not become healthy \
         in time. The error shows its last log lines. A failed release is rolled back \
         automatically, and the previous release keeps running. Check `ctl logs <app>`, fix the \
         app and deploy again.",
    ),
    (
        Code::Internal,
        "Rung encountered an internal error. This is a bug. The error and the node's log (`ctl \
         logs control`) have details, and `ctl doctor` shows whether the cluster is healthy. \
         Please include their output in a bug report.",
    ),
];

/// The paragraph of a code.
pub fn text(code: Code) -> &'static str {
    EXPLAINED
        .iter()
        .find(|(explained, _)| *explained == code)
        .map_or("This version of ctl has no explanation for this code.", |(_, text)| text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names of all codes, as serde lists them when it meets an unknown one.
    fn all_codes() -> Vec<String> {
        let error = serde_json::from_str::<Code>("\"no such code\"").unwrap_err().to_string();
        let list = error.split("expected one of ").nth(1).unwrap();
        list.split('`').skip(1).step_by(2).map(str::to_owned).collect()
    }

    #[test]
    fn every_code_is_explained_once() {
        let all = all_codes();
        assert!(all.len() >= 29, "{all:?}");
        for name in &all {
            let code = Code::from_name(name).unwrap();
            let times = EXPLAINED.iter().filter(|(explained, _)| *explained == code).count();
            assert_eq!(times, 1, "{name}");
        }
    }

    #[test]
    fn every_explanation_is_a_paragraph_of_plain_sentences() {
        for (code, text) in EXPLAINED {
            assert!(text.len() > 100 && text.ends_with('.'), "{code}");
            assert!(!text.contains("  ") && !text.contains('\n'), "{code}");
        }
    }
}
