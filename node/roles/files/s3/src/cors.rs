//! Cross-origin requests from the app's own pages.

use http::StatusCode;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
};

use crate::buckets::{BucketConfig, host_name};
use crate::error::{Code, Result};
use crate::request::Request;
use crate::response::{Response, SetHeader, empty};

pub fn preflight(request: &Request, config: &BucketConfig) -> Result<Response> {
    if allowed_origin(request, config).is_none() {
        let message = "cross-origin requests are allowed only from the app's own host names";
        return Err(Code::AccessForbidden.because(message));
    }
    let mut response = empty(StatusCode::OK);
    response.set_static(ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD, PUT, POST, DELETE");
    response.set_static(ACCESS_CONTROL_MAX_AGE, "3600");
    if let Some(headers) = request.header("access-control-request-headers") {
        response.set(ACCESS_CONTROL_ALLOW_HEADERS, headers);
    }
    Ok(response)
}

/// Applies to errors too, so that scripts can read them.
pub fn add_headers(request: &Request, config: &BucketConfig, response: &mut Response) {
    if let Some(origin) = allowed_origin(request, config) {
        response.set(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        response.set_static(ACCESS_CONTROL_EXPOSE_HEADERS, "ETag, Location, *");
    }
}

fn allowed_origin<'a>(request: &'a Request, config: &BucketConfig) -> Option<&'a str> {
    let origin = request.header("origin")?;
    let host = host_name(origin.strip_prefix("https://").or(origin.strip_prefix("http://"))?);
    let matches = |pattern: &String| {
        // A host of the app matches with any scheme and port.
        let name = if pattern.contains("://") { origin } else { &host };
        match pattern.split_once('*') {
            Some((scheme, suffix)) => name.starts_with(scheme) && name.ends_with(suffix),
            None => name == pattern,
        }
    };
    config.origins.iter().any(matches).then_some(origin)
}
