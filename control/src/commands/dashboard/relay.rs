//! Responds to one request of the browser.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use rung_api::endpoints::{PREFIX, SubmitChange};
use rung_api::{ChangeAnswer, ChangeRequest};
use rung_proto::{Code, Failure};
use serde::Serialize;
use serde_json::json;

use super::guard::{self, Secrets};
use crate::client::Client;
use crate::mutation;

const MAX_BODY_BYTES: usize = 16 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Relay {
    client: Client,
    secrets: Secrets,
}

impl Relay {
    pub fn new(client: Client, secrets: Secrets) -> Self {
        Self { client, secrets }
    }

    pub async fn handle(&self, request: Request<Incoming>) -> Response<Bytes> {
        let (method, path, headers) = (request.method(), request.uri().path(), request.headers());
        if !guard::is_loopback_host(headers) {
            let failure = Failure::new(Code::Usage, "the request's Host header is not allowed")
                .next("use the link that `ctl dashboard` printed");
            return respond(StatusCode::MISDIRECTED_REQUEST, &failure);
        }
        if method == Method::GET {
            if path == "/login-method" {
                return respond(StatusCode::OK, &"ticket");
            }
            if let Some(file) = rung_dashboard::file(path) {
                return file;
            }
        }
        if guard::is_cross_site(headers) {
            return refuse(&Failure::new(Code::Forbidden, "requests from other sites are refused"));
        }
        if method == Method::POST && path == "/session" {
            return match self.secrets.redeem(headers) {
                Some(session) => respond(StatusCode::OK, &session),
                None => refuse(&no_session("this link is invalid or has already been used")),
            };
        }
        if !self.secrets.has_session(headers) {
            return refuse(&no_session("this browser has no session"));
        }
        self.forward(request).await.unwrap_or_else(|failure| refuse(&failure))
    }

    async fn forward(&self, request: Request<Incoming>) -> Result<Response<Bytes>, Failure> {
        let (head, body) = request.into_parts();
        let path = head.uri.path().strip_prefix(PREFIX).ok_or_else(not_relayed)?;
        match (head.method.as_str(), path) {
            ("GET", "login") if !self.client.is_remote() => {
                let grant = json!({ "role": "admin", "apps": [] });
                let operator = json!({ "name": mutation::requested_by(), "grant": grant });
                Ok(respond(StatusCode::OK, &json!({ "operator": operator })))
            }
            ("GET", path) if guard::is_relayed_path(path) => {
                let target = head.uri.path_and_query().ok_or_else(not_relayed)?;
                Ok(with_headers(self.client.relay(target.as_str()).await?))
            }
            ("POST", "operations") => Ok(respond(StatusCode::OK, &self.change(body).await?)),
            _ => Err(not_relayed()),
        }
    }

    async fn change(&self, body: Incoming) -> Result<ChangeAnswer, Failure> {
        let malformed = || Failure::new(Code::Usage, "the request is malformed");
        let body = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY_BYTES).collect())
            .await
            .map_err(|error| malformed().because(error))?
            .map_err(|error| malformed().because(error))?
            .to_bytes();
        let ChangeRequest { change, dry_run, if_index, .. } =
            serde_json::from_slice(&body).map_err(|error| malformed().because(error))?;
        if !guard::is_relayed_change(&change) {
            return Err(not_relayed());
        }
        let request = ChangeRequest { dry_run, if_index, ..mutation::request(change) };
        self.client.call(SubmitChange, &request).await
    }
}

fn no_session(what: &str) -> Failure {
    Failure::new(Code::TokenInvalid, what).next("run `ctl dashboard` again and open its link")
}

fn not_relayed() -> Failure {
    Failure::new(Code::Forbidden, "`ctl dashboard` does not relay this request").next("use ctl")
}

/// The page acts on the failure's code, and needs only an approximate status.
fn refuse(failure: &Failure) -> Response<Bytes> {
    let status = match failure.code {
        Code::TokenInvalid | Code::TokenExpired => StatusCode::UNAUTHORIZED,
        Code::Forbidden => StatusCode::FORBIDDEN,
        Code::Usage => StatusCode::BAD_REQUEST,
        Code::Unreachable | Code::OutcomeUnknown | Code::NoQuorum | Code::Overloaded => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        _ => StatusCode::CONFLICT,
    };
    respond(status, failure)
}

fn respond(status: StatusCode, value: &impl Serialize) -> Response<Bytes> {
    let body = serde_json::to_vec(value).expect("the API's own types encode");
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    with_headers(response)
}

fn with_headers(mut response: Response<Bytes>) -> Response<Bytes> {
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
