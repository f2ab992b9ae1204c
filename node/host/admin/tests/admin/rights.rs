//! Every endpoint and change, with every role and without a token. `rights.txt` has the
//! expectations.

use std::fs;
use std::path::{Path, PathBuf};

use rung_admin::Limits;
use rung_api::endpoints::{ROUTES, Route};
use rung_api::{Change, OperatorRole, OperatorToken};

use crate::fake::Script;
use crate::fake_remote::RemoteNode;
use crate::remote::call;

struct Case {
    allowed: String,
    method: String,
    path: String,
    body: String,
}

fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn cases() -> Vec<Case> {
    let table = fs::read_to_string(source("tests/admin/rights.txt")).unwrap();
    let mut cases = Vec::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<&str> = line.split(' ').collect();
        let mut push = |method: &str, path: &str, body: String| {
            let (allowed, method, path) = (words[0].into(), method.into(), path.into());
            cases.push(Case { allowed, method, path, body });
        };
        if let [_, "change", change] = words[..] {
            let change = change.replace("DIGEST", &"07".repeat(32));
            serde_json::from_str::<Change>(&change).expect(line);
            for path in ["operations", "changes/key", "changes/key/retry"] {
                push("POST", path, format!(r#"{{"change":{change}}}"#));
            }
        } else {
            push(words[1], words[2], words.get(3).copied().unwrap_or_default().to_owned());
        }
    }
    cases
}

#[tokio::test]
async fn every_request_is_permitted_to_exactly_the_listed_roles() {
    let root = tempfile::tempdir().unwrap();
    let node = RemoteNode::start(root.path(), Limits::default(), 10_000).await;
    node.fake.state().script = Script::Nothing;
    let tokens = [
        ('V', node.operators.add("viewer", OperatorRole::Viewer, None)),
        ('D', node.operators.add("deployer", OperatorRole::Deployer, Some("photos"))),
        ('O', node.operators.add("other", OperatorRole::Deployer, Some("photo"))),
        ('A', node.operators.add("admin", OperatorRole::Admin, None)),
    ];
    let unknown = OperatorToken::random(tokens[0].1.ca_hash);
    let mut wrong = Vec::new();
    for Case { allowed, method, path, body } in cases() {
        let mut seen = String::new();
        for (letter, token) in &tokens {
            let changes = node.fake.state().changes.len();
            seen.push(match call(&node, Some(token), &method, &path, &body).await.status {
                403 if node.fake.state().changes.len() == changes => '-',
                0 | 401 | 403 | 429 => '?',
                _ => *letter,
            });
        }
        if seen != allowed {
            wrong.push(format!("{method} {path} {body}: {seen} instead of {allowed}"));
        }
        for token in [None, Some(&unknown)] {
            assert_eq!(call(&node, token, &method, &path, &body).await.status, 401, "{path}");
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn every_listed_route_and_every_kind_of_change_has_a_case() {
    let cases = cases();
    for route in ROUTES {
        let is_covered = cases.iter().any(|case| {
            let path: Vec<&str> = case.path.split('?').next().unwrap().split('/').collect();
            Route::find(&case.method, &path).is_some_and(|(found, _)| found == route)
        });
        assert!(is_covered, "add {route:?} to rights.txt");
    }
    // serde lists all variants when it meets an unknown one.
    let error = serde_json::from_str::<Change>(r#"{"kind":"?"}"#).unwrap_err().to_string();
    let kinds: Vec<&str> = error.split('`').skip(3).step_by(2).collect();
    assert!(kinds.len() > 40, "{error}");
    for kind in kinds {
        let tag = format!(r#""kind":"{kind}""#);
        assert!(cases.iter().any(|case| case.body.contains(&tag)), "add {kind} to rights.txt");
    }
}
