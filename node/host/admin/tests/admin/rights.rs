//! Every endpoint and change, with every role and without a token. `rights.txt` has the
//! expectations.

use std::fs;
use std::path::{Path, PathBuf};

use rung_admin::Limits;
use rung_admin::access::{ROUTES, find_route};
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
            find_route(&case.method, &path).is_some_and(|(found, _)| found == route)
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

/// Handlers match on slices of strings, which the compiler cannot compare with the table. This
/// test finds those patterns in the source of the admin API and of all roles.
#[test]
fn every_route_in_the_source_is_listed() {
    let mut found = Vec::new();
    for file in ["src/local.rs", "src/read.rs"] {
        let text = fs::read_to_string(source(file)).unwrap();
        // That function repeats the paths, for the header `Allow`.
        let routes = routes_in(text.split("\nfn allowed(").next().unwrap());
        found.extend(routes.into_iter().filter(|(_, path)| !path.contains('@')));
    }
    let mut roles = vec![("control".to_owned(), source("../../operations/backup/src"))];
    for entry in fs::read_dir(source("../../roles")).unwrap().map(Result::unwrap) {
        roles.push((entry.file_name().into_string().unwrap(), entry.path().join("adapter/src")));
    }
    for (role, directory) in roles.into_iter().filter(|(_, directory)| directory.is_dir()) {
        for file in files_in(&directory) {
            let role = if file.ends_with("web/adapter/src/worker.rs") { "worker" } else { &role };
            let text = fs::read_to_string(&file).unwrap();
            let routes = if text.contains("Verb::") { routes_in(&text) } else { Vec::new() };
            found.extend(routes.into_iter().map(|(verb, it)| (verb, format!("roles/{role}/{it}"))));
        }
    }
    assert!(found.len() > 70, "the scan has missed routes: {found:#?}");
    found.retain(|(method, path)| {
        find_route(method, &Vec::from_iter(path.split_terminator('/'))).is_none()
    });
    assert!(found.is_empty(), "add these to src/access/routes.rs: {found:#?}");
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// The slice patterns of match arms, with the method that was named last.
fn routes_in(text: &str) -> Vec<(&'static str, String)> {
    let (mut routes, mut method, mut matches_path) = (Vec::new(), "GET", false);
    for line in text.lines().map(str::trim) {
        matches_path = line.contains("match path") || matches_path && !line.starts_with("_ =>");
        let Some((pattern, _)) = line.split_once("=>") else { continue };
        let methods = ["GET", "POST", "PUT", "DELETE", "PATCH"];
        let lowercase = pattern.to_lowercase();
        let named = methods.into_iter().find(|it| {
            let it = it.to_lowercase();
            lowercase.contains(&format!("verb::{it}")) || lowercase.starts_with(&format!("(\"{it}"))
        });
        method = named.unwrap_or(method);
        if named.is_none() && !(matches_path && pattern.starts_with('[')) {
            continue;
        }
        for slice in pattern.split('[').skip(1).filter_map(|rest| Some(rest.split_once(']')?.0)) {
            let mut paths = vec![String::new()];
            for segment in slice.split(',').filter(|segment| !segment.is_empty()) {
                let names = segment.split('|').map(|name| name.trim().trim_matches('"'));
                let extend = |name| paths.iter().map(move |path| format!("{path}{name}/"));
                paths = names.flat_map(extend).collect();
            }
            routes.extend(paths.into_iter().map(|path| (method, path)));
        }
    }
    routes
}
