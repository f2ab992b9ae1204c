//! The response to every path, with every method and for every kind of caller. `decisions.txt`
//! lists the paths and their results, so that a change of a right or a status shows in review.

use std::fmt::Write;
use std::path::Path;

use rung_admin::Limits;
use rung_api::OperatorRole;
use rung_proto::Failure;

use crate::fake::Script;
use crate::fake_remote::RemoteNode;
use crate::remote::call;
use crate::wire::{Answered, over_unix};

const TABLE: &str = include_str!("decisions.txt");
const METHODS: [&str; 5] = ["GET", "HEAD", "POST", "PUT", "DELETE"];

#[tokio::test]
async fn every_path_and_method_gets_the_recorded_decision() {
    let root = tempfile::tempdir().unwrap();
    let node = RemoteNode::start(root.path(), Limits::default(), 10_000).await;
    node.fake.state().script = Script::Nothing;
    let tokens = [
        ("V", node.operators.add("viewer", OperatorRole::Viewer, None)),
        ("D", node.operators.add("deployer", OperatorRole::Deployer, Some("photos"))),
        ("O", node.operators.add("other", OperatorRole::Deployer, Some("photo"))),
        ("A", node.operators.add("admin", OperatorRole::Admin, None)),
    ];
    let mut actual = String::new();
    for line in TABLE.lines().filter(|line| !line.starts_with(' ')) {
        writeln!(actual, "{line}").unwrap();
        let Some(path) = line.strip_prefix('/') else { continue };
        let mut by_method = Vec::new();
        for method in METHODS {
            let response = over_unix(root.path(), method, &format!("/api/v1/{path}"), "").await;
            let mut by_caller = vec![("S", summary(&response))];
            for (letter, token) in &tokens {
                let mut result = summary(&call(&node, Some(token), method, path, "").await);
                let audit = std::mem::take(&mut node.operators.state().audit);
                for entry in audit {
                    write!(result, " [audit: {entry}]").unwrap();
                }
                by_caller.push((letter, result));
            }
            by_method.push((method, group(by_caller, "").join(" | ")));
        }
        for results in group(by_method, ",") {
            writeln!(actual, "  {results}").unwrap();
        }
    }
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("decisions.txt");
    std::fs::write(&file, &actual).unwrap();
    assert!(actual == TABLE, "compare decisions.txt with {}", file.display());
}

/// The status, the allowed methods, and the error or else the type of the content.
fn summary(response: &Answered) -> String {
    let allow = response.header("allow").map(|methods| format!(" ({methods})"));
    let detail = match serde_json::from_str::<Failure>(&response.body) {
        Ok(failure) if failure.what.contains("does not serve that request") => "unlisted".into(),
        Ok(_) if response.status == 405 => String::new(),
        Ok(failure) => failure.what.replace("this request needs the role", "needs"),
        Err(_) if response.status != 200 => String::new(),
        Err(_) => response.header("content-type").unwrap_or_default().replace("application/", ""),
    };
    // What reaches a role is part of the result.
    let detail = detail.replace("the fake does not support RoleRequest ", "to the role: ");
    // The name of an upload is random.
    let detail = detail.split(r#", body: b"{\"path"#).next().unwrap();
    let summary = format!("{}{} {detail}", response.status, allow.unwrap_or_default());
    summary.trim_end().to_owned()
}

/// Lists each distinct result once, after the labels that have it.
fn group(results: Vec<(&str, String)>, separator: &str) -> Vec<String> {
    let mut groups: Vec<(Vec<&str>, String)> = Vec::new();
    for (label, result) in results {
        match groups.iter_mut().find(|(_, known)| *known == result) {
            Some((labels, _)) => labels.push(label),
            None => groups.push((vec![label], result)),
        }
    }
    groups.iter().map(|(labels, result)| format!("{} {result}", labels.join(separator))).collect()
}
