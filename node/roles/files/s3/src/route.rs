//! Authorizes a request and selects its operation.

use http::header::{CACHE_CONTROL, VARY};
use http::request::Parts;
use http::{Method, StatusCode};
use jiff::Timestamp;
use rung_bucket::{BucketError, MAX_KEY_BYTES};

use crate::auth::{self, Signature};
use crate::buckets::{BucketConfig, Buckets, Target};
use crate::connection::RequestBody;
use crate::error::{Code, Result, S3Error};
use crate::operations::{Call, acl, bucket, copy, list, multipart, read, write};
use crate::request::Request;
use crate::response::{Response, SetHeader};
use crate::server::Shared;
use crate::{cors, form, site, unsupported};

/// For a public object that has no `Cache-Control` of its own.
const PUBLIC_CACHE_CONTROL: &str = "public, max-age=60";
/// The query parameters that select an operation.
const SUBRESOURCES: [&str; 8] =
    ["acl", "delete", "location", "tagging", "uploadId", "uploads", "versioning", "partNumber"];

pub async fn respond(shared: &Shared, head: Parts, body: &mut RequestBody) -> Response {
    let is_site = head.headers.contains_key(site::HEADER);
    let refuse = |error: S3Error| match is_site {
        true => site::plain(error.code.status()),
        false => error.response(),
    };
    let buckets = shared.buckets.load_full();
    let Some(buckets) = buckets.as_ref() else {
        return refuse(Code::ServiceUnavailable.because("the node is starting; retry"));
    };
    let mut request = match Request::new(head.method, head.uri, head.headers) {
        Ok(request) => request,
        Err(error) => return refuse(error),
    };
    if let Some(app) = request.header(site::HEADER) {
        return site::respond(&request, buckets.get(app).map(|entry| &entry.config)).await;
    }
    let signature = authenticate(&mut request, buckets);
    let is_anonymous = matches!(signature, Ok(None));
    let is_presigned = matches!(&signature, Ok(Some(signature)) if signature.is_presigned);
    let target = buckets.target(&request);
    let result = match signature {
        // A preflight repeats a presigned URL, whose signature is for another method.
        _ if request.method == Method::OPTIONS => {
            target.existing().and_then(|config| cors::preflight(&request, config))
        }
        Ok(Some(signature)) => signed(&request, &target, &signature, body).await,
        Ok(None) if form::is_upload(&request, &target) => {
            Box::pin(form::upload(shared, buckets, &request, &target, body)).await
        }
        Ok(None) => anonymous(&request, &target).await,
        Err(error) => Err(error),
    };
    let mut response = result.unwrap_or_else(|error| report(&error, target.name));
    if let Some(config) = target.config {
        cors::add_headers(&request, config, &mut response);
    }
    set_caching(&mut response, is_anonymous && request.is_read(), is_presigned);
    response
}

fn authenticate<'a>(request: &mut Request, buckets: &'a Buckets) -> Result<Option<Signature<'a>>> {
    let signature = auth::authenticate(request, buckets, Timestamp::now())?;
    if signature.as_ref().is_some_and(|signature| signature.is_presigned) {
        let hoisted = request.hoisted_headers()?;
        request.headers.extend(hoisted);
    }
    Ok(signature)
}

fn report(error: &S3Error, bucket: &str) -> Response {
    match error.code {
        Code::InternalError => tracing::warn!(role = "files", bucket, %error, "a request failed"),
        _ => tracing::debug!(bucket, %error, "a request was refused"),
    }
    error.response()
}

/// SDKs report `Cache-Control` as a property of the object, so responses to them never get another.
fn set_caching(response: &mut Response, is_anonymous_read: bool, is_presigned: bool) {
    let status = response.status();
    let is_public =
        is_anonymous_read && (status.is_success() || status == StatusCode::NOT_MODIFIED);
    if (is_public || is_presigned) && !response.headers().contains_key(CACHE_CONTROL) {
        let value = if is_public { PUBLIC_CACHE_CONTROL } else { "private" };
        response.set_static(CACHE_CONTROL, value);
    }
    if !is_public {
        response.set_static("cdn-cache-control", "no-store");
    }
    // A signed read must not get the cached, possibly stale response to an anonymous one.
    response.set_static(VARY, if is_public { "Origin, Authorization" } else { "Origin" });
}

async fn anonymous(request: &Request, target: &Target<'_>) -> Result<Response> {
    let denied = || {
        Code::AccessDenied.because(
            "without a signature, only objects below a prefix in `[files] public` can be read",
        )
    };
    if target.name.is_empty() {
        return Err(denied());
    }
    let (config, key) = (target.existing()?, target.key);
    let is_plain_read = request.is_read() && !SUBRESOURCES.iter().any(|name| request.has(name));
    if !is_plain_read || key.is_empty() || !config.is_public(key) {
        return Err(denied());
    }
    if request.query.iter().any(|(name, _)| name.starts_with("response-")) {
        return Err(Code::InvalidRequest.because("response-* parameters need a signature"));
    }
    unsupported::check(request)?;
    check_key(key)?;
    read::get(request, &*config.bucket, key, config.honor_private_acl).await
}

async fn signed(
    request: &Request,
    target: &Target<'_>,
    signature: &Signature<'_>,
    body: &mut RequestBody,
) -> Result<Response> {
    if request.path == "/" && target.name.is_empty() && request.is_read() {
        return Ok(bucket::list_buckets(signature.owner));
    }
    check_owner(signature.owner, target.name)?;
    unsupported::check(request)?;
    let call = Call { request, config: target.existing()?, key: target.key, signature };
    let subresource = subresource(request)?;
    if call.key.is_empty() {
        return Box::pin(on_bucket(call, subresource, body)).await;
    }
    check_key(call.key)?;
    match (&request.method, subresource) {
        (&Method::GET | &Method::HEAD, "") => {
            read::get(request, call.bucket(), call.key, false).await
        }
        (&Method::PUT, "") if !copy::is_copy(request) => write::put(call, body).await,
        // Boxed, so that the two frequent operations have a small future.
        _ => Box::pin(on_object(call, subresource, body)).await,
    }
}

/// Returns an empty string if the request has none.
fn subresource(request: &Request) -> Result<&'static str> {
    if let Some(name) = SUBRESOURCES.into_iter().find(|name| request.has(name)) {
        return Ok(name);
    }
    // S3 gains subresources over time. A write to an unknown one must not replace the object.
    let is_flag = |(name, value): &&(String, String)| value.is_empty() && !name.starts_with("x-");
    match request.query.iter().find(is_flag) {
        Some((name, _)) if !request.is_read() => Err(unknown_operation(request, name)),
        _ => Ok(""),
    }
}

async fn on_bucket(call: Call<'_>, subresource: &str, body: &mut RequestBody) -> Result<Response> {
    match (&call.request.method, subresource) {
        (&Method::GET, "") => list::objects(call).await,
        (&Method::GET, "acl") => acl::get(call).await,
        (&Method::GET, "location") => Ok(bucket::location()),
        (&Method::GET, "uploads") => list::uploads(call).await,
        (&Method::GET, "versioning") => Ok(bucket::versioning()),
        (&Method::HEAD, "") => Ok(bucket::head()),
        (&Method::PUT, "") => bucket::create(call, body).await,
        (&Method::POST, "delete") => write::delete_many(call, body).await,
        (&Method::DELETE, "") => Err(Code::AccessDenied
            .because("a bucket is deleted with its app, by `ctl app rm APP --with-data`")),
        _ => Err(unknown_operation(call.request, subresource)),
    }
}

async fn on_object(call: Call<'_>, subresource: &str, body: &mut RequestBody) -> Result<Response> {
    match (&call.request.method, subresource) {
        (&Method::PUT, "") => copy::object(call).await,
        (&Method::DELETE, "") => write::delete(call).await,
        (&Method::GET, "acl") => acl::get(call).await,
        (&Method::GET, "tagging") => read::tags(call).await,
        (&Method::PUT, "acl") => acl::put(call, body).await,
        (&Method::POST, "uploads") => multipart::create(call).await,
        (&Method::PUT, "uploadId") if copy::is_copy(call.request) => copy::part(call).await,
        (&Method::PUT, "uploadId") => multipart::put_part(call, body).await,
        (&Method::POST, "uploadId") => multipart::complete(call, body).await,
        (&Method::DELETE, "uploadId") => multipart::abort(call).await,
        (&Method::GET, "uploadId") => list::parts(call).await,
        _ => Err(unknown_operation(call.request, subresource)),
    }
}

fn unknown_operation(request: &Request, subresource: &str) -> S3Error {
    let method = &request.method;
    match subresource {
        "" => Code::MethodNotAllowed.because(format!("{method} is not allowed on this resource")),
        _ => S3Error::not_implemented(&format!("{method} with `{subresource}` on this resource")),
    }
}

/// The error is the same whether or not the other bucket exists.
pub fn check_owner(owner: &BucketConfig, bucket: &str) -> Result<()> {
    match owner.name == bucket {
        true => Ok(()),
        false => Err(Code::AccessDenied
            .because(format!("this key gives access only to the bucket `{}`", owner.name))),
    }
}

pub fn check_key(key: &str) -> Result<()> {
    match key.len() {
        0 => Err(Code::InvalidArgument.because("the key is empty")),
        1..=MAX_KEY_BYTES => Ok(()),
        _ => Err(BucketError::InvalidKey.into()),
    }
}
