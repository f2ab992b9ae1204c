//! The admin API's part of the dashboard. The node supplies the files of its pages.

use bytes::Bytes;
use http::header::{CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY, X_FRAME_OPTIONS};
use http::{HeaderMap, Response, StatusCode};
use rung_api::{Operation, Status, Top};
use rung_proto::{Code, Failure};

use crate::respond::{self, Payload, Reply};

/// Returns the dashboard's file at a path, with its headers.
pub type DashboardFiles = fn(&str) -> Option<Response<Bytes>>;

const OPENED: &str = "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
    <meta name=\"viewport\" content=\"width=device-width\"><link rel=\"icon\" href=\"/assets/icon.svg\">\
    <meta http-equiv=\"refresh\" content=\"0; url=/\"><title>Rung</title>\
    <p><a href=\"/\">Open the dashboard</a></p></html>";

const LOCKED: &str = "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
    <meta name=\"viewport\" content=\"width=device-width\"><link rel=\"icon\" href=\"/assets/icon.svg\">\
    <title>Rung</title><h1>This page needs a link</h1>\
    <p>Run <code>ctl dashboard</code> for the full dashboard. For a read-only view on this port, \
    run <code>ctl ui</code> on the node and open its link, which works once, within a minute.</p>\
    </html>";

/// Serves a file, or `/login-method`, from which the page learns how to authenticate on this port.
/// Neither contains anything about the cluster.
pub fn file(files: DashboardFiles, path: &str, login_method: &str) -> Option<Reply> {
    if path == "/login-method" {
        return Some(respond::json(&login_method));
    }
    Some(files(path)?.map(|body| Payload::Whole(Some(body))))
}

/// Follows the opening of a link. The browser goes on from a page of our own,
/// because a redirect from a foreign page would not carry the new cookie.
pub fn opened() -> Reply {
    html(StatusCode::OK, OPENED)
}

/// For those without a session.
pub fn locked() -> Reply {
    html(StatusCode::UNAUTHORIZED, LOCKED)
}

fn html(status: StatusCode, body: &'static str) -> Reply {
    let mut reply = respond::whole(status, "text/html; charset=utf-8", body);
    let headers = reply.headers_mut();
    let policy = "default-src 'none'; img-src 'self'; frame-ancestors 'none'";
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(policy));
    headers.insert(X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    reply
}

/// The refusal of a request that a browser sends for a page of another origin, which includes
/// another port of this host.
pub fn refuse_cross_site(headers: &HeaderMap) -> Option<Reply> {
    let site = headers.get("sec-fetch-site")?;
    let refusal = Failure::new(Code::Usage, "requests from other sites are refused");
    (site != "same-origin" && site != "none")
        .then(|| respond::failure_as(StatusCode::FORBIDDEN, &refusal))
}

/// Whether the plain TCP port serves this path below `/api/v1/`, in addition to those of
/// [`crate::read`]. These responses have no log lines, secrets or stored data.
pub fn is_public(path: &[&str]) -> bool {
    matches!(
        path,
        ["can-lose", _]
            | ["capacity"]
            | ["roles", "queue" | "cache" | "redis" | "files"]
            | ["roles", "lb", "certificates"]
            | ["roles", "web", "releases", _]
            | ["roles", "db", _, "shards"]
    )
}

/// Removes the fields that quote the output of failed processes.
pub fn redact_status(status: &mut Status) {
    for app in &mut status.apps {
        let workers = app.workers.iter_mut().flat_map(|workers| &mut workers.instances);
        app.web.instances.iter_mut().chain(workers).for_each(|instance| instance.problem = None);
    }
    status.operations.iter_mut().for_each(redact_operation);
    // They can also quote statements, and the addresses of backup targets and receivers.
    for failure in &mut status.failures {
        let subject = failure.store.as_ref().or(failure.app.as_ref()).or(failure.node.as_ref());
        let subject = subject.map_or("the cluster", String::as_str);
        failure.message = format!("the check `{}` fails for {subject}", failure.check);
        (failure.output, failure.next) = (None, "`ctl doctor`".to_owned());
    }
}

/// See [`redact_status`].
pub fn redact_top(top: &mut Top) {
    for instance in top.nodes.iter_mut().flat_map(|node| &mut node.instances) {
        instance.problem = None;
    }
}

/// See [`redact_status`].
pub fn redact_operation(operation: &mut Operation) {
    operation.steps.iter_mut().for_each(|step| step.note.clear());
    if let Some(failure) = &mut operation.failure {
        failure.why.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_a_browser_marks_as_cross_site_are_refused() {
        let is_refused = |site: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert("sec-fetch-site", HeaderValue::from_static(site));
            refuse_cross_site(&headers).is_some()
        };
        assert!(refuse_cross_site(&HeaderMap::new()).is_none());
        assert!(!is_refused("none") && !is_refused("same-origin"));
        assert!(is_refused("same-site") && is_refused("cross-site"));
    }
}
