//! GetObject, HeadObject and GetObjectTagging.

use http::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, LAST_MODIFIED,
};
use http::{Method, StatusCode};
use rung_bucket::{Bucket, BucketError, Object};

use super::{Call, acl};
use crate::attributes::{self, set_named};
use crate::conditions::{self, OF_READ, Selection, Verdict};
use crate::error::{Code, Result};
use crate::request::{Request, to_header};
use crate::response::{Response, ResponseBody, SetHeader, empty, http_time, quoted};
use crate::xml::Document;

pub async fn get(
    request: &Request,
    bucket: &dyn Bucket,
    key: &str,
    denies_private: bool,
) -> Result<Response> {
    let (object, mut response) = fetch(request, bucket, key, denies_private).await?;
    let status = response.status();
    if status.is_client_error() {
        return Ok(response);
    }
    let is_sent = |name: &str| match status {
        StatusCode::NOT_MODIFIED => matches!(name, "cache-control" | "expires"),
        _ => attributes::is_stored(name),
    };
    for (name, value) in object.attributes.iter().filter(|(name, _)| is_sent(name)) {
        set_named(&mut response, name, value);
    }
    // Unlike GetObjectAcl, this does not depend on the bucket's settings. `ctl files cp` reads it.
    if acl::is_private(&object) {
        response.set_static("x-rung-acl", "private");
    }
    // Files from a shared directory have none.
    if status.is_success() && !response.headers().contains_key(CONTENT_TYPE) {
        response.set(CONTENT_TYPE, &attributes::guess_content_type(key));
    }
    for (parameter, value) in &request.query {
        let name = parameter.strip_prefix("response-").unwrap_or_default();
        if attributes::STANDARD.contains(&name) && is_sent(name) {
            let (name, value) = to_header(name, value)?;
            response.headers_mut().insert(name, value);
        }
    }
    if status == StatusCode::OK
        && request.header("x-amz-checksum-mode") == Some("ENABLED")
        && let Some(checksum) = attributes::checksum(&object)
    {
        set_named(&mut response, &checksum.name, &checksum.value);
        response.set_static("x-amz-checksum-type", "FULL_OBJECT");
    }
    Ok(response)
}

/// Applies conditions and the range. The response has none of the object's stored headers yet.
pub async fn fetch(
    request: &Request,
    bucket: &dyn Bucket,
    key: &str,
    denies_private: bool,
) -> Result<(Object, Response)> {
    let found = match request.method {
        Method::HEAD => bucket.head(key).await?.map(|object| (object, None)),
        _ => bucket.open(key).await?.map(|(object, content)| (object, Some(content))),
    };
    let (object, content) = found.ok_or(BucketError::NoSuchKey)?;
    if denies_private && acl::is_private(&object) {
        return Err(Code::AccessDenied.because("the object has a private ACL; sign the request"));
    }
    let mut response = empty(StatusCode::OK);
    response.headers_mut().reserve(12);
    response.set(ETAG, &quoted(&object.etag));
    response.set(LAST_MODIFIED, &httpdate::fmt_http_date(http_time(object.modified_ms)));
    match conditions::evaluate(request, OF_READ, &object) {
        Verdict::Proceed => {}
        Verdict::Failed => return Err(BucketError::PreconditionFailed.into()),
        Verdict::NotModified => {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            return Ok((object, response));
        }
    }
    let size = object.size;
    let range = match conditions::select(request, &object) {
        Selection::Whole => 0..size,
        Selection::Part(range) => {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            response.set(CONTENT_RANGE, &format!("bytes {}-{}/{size}", range.start, range.end - 1));
            range
        }
        Selection::Unsatisfiable => {
            let message = format!("the range is outside the object's {size} bytes");
            let mut response = Code::InvalidRange.because(message).response();
            response.set(CONTENT_RANGE, &format!("bytes */{size}"));
            return Ok((object, response));
        }
    };
    let length = range.end - range.start;
    response.set_static(ACCEPT_RANGES, "bytes");
    response.headers_mut().insert(CONTENT_LENGTH, length.into());
    if let Some(content) = content.filter(|_| length > 0) {
        *response.body_mut() = ResponseBody::stream(content.read(range), length).await?;
    }
    Ok((object, response))
}

/// Tags cannot be stored, so every object has none. The AWS CLI queries them before a large copy.
pub async fn tags(call: Call<'_>) -> Result<Response> {
    call.bucket().head(call.key).await?.ok_or(BucketError::NoSuchKey)?;
    let mut document = Document::new("Tagging");
    document.markup("<TagSet></TagSet>");
    Ok(document.response())
}
