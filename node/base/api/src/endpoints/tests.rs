//! Checks the declarations, and generates `docs/reference/admin-api.md` from them.

use std::fmt::Write;
use std::path::Path;

use super::declarations::SECTIONS;
use super::*;

const INTRODUCTION: &str = "\
# Admin API

<!-- Generated from node/base/api/src/endpoints. To update: UPDATE_DOCS=1 cargo test -p rung-api --lib reference -->

`ctl` and the dashboard use this HTTP API. A node serves it on `admin.sock` in its data directory, with every right, and on
the TLS port of `rungd --admin` to [operators](operators.md), who send `Authorization: Bearer TOKEN`.

    curl --unix-socket DATA/admin.sock http://localhost/api/v1/status

- Paths are below `/api/v1/`, with percent-encoded parameters. `databases/...` is also served as `roles/db/...`.
- Bodies are JSON, of the types in the crate `rung-api` (`cargo doc -p rung-api`). `Raw` is a file or an upgraded connection.
- A stream is newline-delimited JSON. If it is interrupted, it has no final chunk.
- An error has the fields `code`, `what`, `why` and `next`. Its status is 400 (invalid request), 401 (invalid token), 403 (missing
  right), 404, 405, 409 (precondition), 503 (no quorum, unreachable, overloaded, or outcome unknown) or 500.
- An admin may use every endpoint except those for the Unix socket. The column *also for* lists the other roles, where
  *its deployer* is a deployer of the app in the path or the query. A request marked with † is written to the audit log before it runs.
";

/// What the reference shows of a declaration.
pub(super) struct Entry {
    pub route: Route,
    pub description: &'static str,
    pub fields: &'static [&'static str],
    pub types: [&'static str; 2],
}

fn row(entry: &Entry) -> String {
    let Route { method, path, need, audit, .. } = entry.route;
    let roles = match need {
        Need::AnyRole => "viewer, deployer",
        Need::Inspect | Need::InspectQuery => "viewer, its deployer",
        Need::InspectAll => "viewer",
        Need::Operate | Need::OperateRun => "its deployer",
        Need::Preview => "deployer of previews",
        Need::AnyApp => "deployer",
        Need::Admin => "",
        Need::Local => "Unix socket only",
    };
    let mark = if audit.is_some() { " †" } else { "" };
    let [request, response] =
        entry.types.map(|name| if name == "()" { String::new() } else { format!("`{name}`") });
    let (path, description) = (path.replace('|', "\\|"), entry.description.trim());
    format!("| `{method} {path}`{mark} | {roles} | {request} | {response} | {description} |")
}

#[test]
fn the_reference_of_endpoints_is_current() {
    let mut page = INTRODUCTION.to_owned();
    for (title, entries) in SECTIONS {
        writeln!(page, "\n##{title}\n").unwrap();
        page.push_str("| request | also for | body | response | description |\n");
        page.push_str("| --- | --- | --- | --- | --- |\n");
        entries.iter().for_each(|entry| writeln!(page, "{}", row(entry)).unwrap());
    }
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/admin-api.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&file, &page).unwrap();
    }
    let is_current = std::fs::read_to_string(&file).is_ok_and(|stored| stored == page);
    assert!(is_current, "run `UPDATE_DOCS=1 cargo test -p rung-api --lib reference`");
}

#[test]
fn every_path_leads_back_to_its_own_route_and_subject() {
    for Entry { route, fields, .. } in SECTIONS.iter().flat_map(|(_, entries)| *entries) {
        let names = route.path.split('/').filter_map(|it| it.strip_prefix('{')?.strip_suffix('}'));
        let names = Vec::from_iter(names);
        assert_eq!(names.len(), fields.len(), "{route:?}");
        let is_named = |(name, field): (&&str, &&str)| name == field || name.contains('|');
        assert!(names.iter().zip(*fields).all(is_named), "{route:?}");

        let values = names.iter().map(|it| it.split('|').next().unwrap().to_owned());
        let values = Vec::from_iter(values);
        let mut path = route.fill(&Vec::from_iter(&values));
        path.extend(route.path.ends_with("...").then(|| "more".to_owned()));
        let path = Vec::from_iter(path.iter().map(String::as_str));
        let (found, subject) = Route::find(route.method, &path).unwrap();
        assert_eq!(found, route, "an earlier declaration hides it");
        let needs_subject = matches!(route.need, Need::Inspect | Need::Operate | Need::OperateRun)
            || route.audit.is_some_and(|entry| entry.contains("{}"));
        assert!(subject.is_some() || !needs_subject, "{route:?} names no app");
    }
}

#[test]
fn a_handler_gets_the_values_that_a_client_has_sent() {
    let sent = ListJobs::new("shop", "a/b", 5).segments();
    assert_eq!(sent, ["roles", "queue", "queues", "shop", "a/b", "jobs", "5"]);
    let path = Vec::from_iter(sent.iter().map(String::as_str));
    let Some(QueueApi::ListJobs(found)) = QueueApi::find("GET", &path) else { panic!("{path:?}") };
    assert_eq!([found.app, found.queue, found.count], ["shop", "a/b", "5"]);
    assert!(QueueApi::find("POST", &path).is_none());
    assert_eq!(CheckLoss.with_segments(&["n1".to_owned()]).segments(), ["can-lose", "n1"]);
}
