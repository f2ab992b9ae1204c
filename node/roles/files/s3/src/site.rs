//! Serves a shared directory as an app's static files, for balancers and edges.

use http::StatusCode;
use http::header::{
    ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS,
};
use rung_bucket::MAX_KEY_BYTES;

use crate::attributes::{DEFAULT_CONTENT_TYPE, guess_content_type, set_named};
use crate::buckets::{BucketConfig, Site};
use crate::error::{Code, Result};
use crate::operations::read;
use crate::request::Request;
use crate::response::{Response, SetHeader};

/// Names the app. Balancers remove it from the requests of clients.
pub const HEADER: &str = "rung-site";

pub async fn respond(request: &Request, config: Option<&BucketConfig>) -> Response {
    let mut response = serve(request, config).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "the file was not served");
        plain(error.code.status())
    });
    // Uploads come from the app's users, and are served on the app's own origin.
    response.set_static(X_CONTENT_TYPE_OPTIONS, "nosniff");
    response.set_static(CONTENT_SECURITY_POLICY, "sandbox");
    response.set_static(CACHE_CONTROL, "no-cache");
    response
}

/// An error for browsers, without S3's XML.
pub fn plain(status: StatusCode) -> Response {
    let reason = status.canonical_reason().unwrap_or_default();
    let mut response = Response::new(format!("{reason}\n").into());
    *response.status_mut() = status;
    response.set_static(CONTENT_TYPE, "text/plain; charset=utf-8");
    if status == StatusCode::METHOD_NOT_ALLOWED {
        response.set_static(ALLOW, "GET, HEAD");
    }
    response
}

async fn serve(request: &Request, config: Option<&BucketConfig>) -> Result<Response> {
    if !request.is_read() {
        return Err(Code::MethodNotAllowed.because("static files are read-only"));
    }
    let key = config.and_then(|config| key_of(config.site.as_ref()?, &request.path));
    let (config, key) = config.zip(key).ok_or(Code::NoSuchKey.because("not a static file"))?;
    let (object, mut response) =
        read::fetch(request, &*config.bucket, &key, config.honor_private_acl).await?;
    if response.status().is_success() {
        match object.attributes.get("content-type") {
            Some(stored) if stored != DEFAULT_CONTENT_TYPE => response.set(CONTENT_TYPE, stored),
            _ => response.set(CONTENT_TYPE, &guess_content_type(&key)),
        }
        for name in ["content-disposition", "content-encoding", "content-language"] {
            if let Some(value) = object.attributes.get(name) {
                set_named(&mut response, name, value);
            }
        }
    }
    Ok(response)
}

/// Returns `None` for a path outside the site, a directory, or anything in or of a dotfile.
fn key_of(site: &Site, path: &str) -> Option<String> {
    let relative = path.strip_prefix(site.path.trim_end_matches('/'))?.strip_prefix('/')?;
    let is_visible = relative.split('/').all(|name| !name.is_empty() && !name.starts_with('.'));
    let key = format!("{}/{relative}", site.prefix.trim_end_matches('/'));
    (is_visible && key.len() <= MAX_KEY_BYTES).then_some(key)
}
