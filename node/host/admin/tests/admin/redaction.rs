//! What each role sees of findings, however they are worded.

use rung_admin::Limits;
use rung_api::{Finding, OperatorRole, Severity, Status};

use crate::fake_remote::{RemoteNode, SECRET};
use crate::remote::call;

const WITHHELD: &str = "[output withheld: the token is not for this app]";

/// The check, the store, the message and the separator of each finding that quotes an app.
const QUOTING: [(&str, &str, &str, &str); 8] = [
    ("cron", "shop", "the cron job report of shop failed in its last run", ": "),
    ("processes", "shop", "the web process of shop keeps failing", ": "),
    (
        "limits",
        "shop",
        "instance 4 of shop on n1: out of memory: the kernel killed a process",
        "; ",
    ),
    ("sessions", "shop", "session 7 of shop on n1 has been in a transaction for 61 s", ": "),
    ("statements", "shop", "a statement of shop was refused by the embedded engine 3 s ago", ": "),
    ("statements", "shop#1", "slow statements of shop#1 took up to 2.0 s", ": "),
    ("statements", "shop_logs", "a transaction of shop_logs held the write lock for 9 s", ": "),
    ("policies", "shop", "the app of shop bypasses their row-level security policies", ": "),
];

const REWORDINGS: [fn(&str) -> String; 5] = [
    str::to_owned,
    |message| format!("note: {message}"),
    |message| Vec::from_iter(message.rsplit(' ')).join(" "),
    |message| message.replace("shop", "blog"),
    |_| String::new(),
];

fn findings(reword: fn(&str) -> String, output: &str) -> Vec<Finding> {
    let new = |check, message| Finding::new(Severity::Problem, check, reword(message), "");
    let quoting = QUOTING.map(|(check, store, message, separator)| {
        new(check, message).of_store(store).quoting(separator, output)
    });
    let plain = new("limits", "instance 4 of shop on n1: limit not enforced; no cgroup");
    quoting.into_iter().chain([plain.of_app("shop"), new("disk", "n1: 5% free")]).collect()
}

#[tokio::test]
async fn each_role_sees_the_same_output_after_every_finding_is_reworded() {
    let root = tempfile::tempdir().unwrap();
    let node = RemoteNode::start(root.path(), Limits::default(), 10).await;
    let output = format!("error: declined; the key is {SECRET}");
    let masked = output.replace(SECRET, "[masked]");
    let roles = [
        (node.operators.add("admin", OperatorRole::Admin, None), output.as_str()),
        (node.operators.add("owner", OperatorRole::Deployer, Some("shop")), &output),
        (node.operators.add("viewer", OperatorRole::Viewer, None), &masked),
        (node.operators.add("other", OperatorRole::Deployer, Some("blog")), WITHHELD),
    ];
    for reword in REWORDINGS {
        node.fake.state().findings = findings(reword, &output);
        node.fake.state().status.failures = findings(reword, &output);
        for (token, visible) in &roles {
            let get = async |path| call(&node, Some(token), "GET", path, "").await.body;
            let doctor: Vec<Finding> = serde_json::from_str(&get("doctor").await).unwrap();
            let status: Status = serde_json::from_str(&get("status").await).unwrap();
            assert_eq!(doctor, findings(reword, visible));
            assert_eq!(status.failures, doctor);
        }
    }
}

#[test]
fn output_is_removed_from_a_message_that_was_extended_later() {
    let mut extended = findings(str::to_owned, SECRET).remove(0);
    extended.message.push_str(", twice");
    extended.replace_output(WITHHELD.to_owned());
    assert_eq!(extended.message, WITHHELD);
}
