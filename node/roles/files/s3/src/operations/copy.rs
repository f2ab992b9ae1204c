//! CopyObject and UploadPartCopy.

use rung_bucket::{BucketError, Condition, MAX_PART_BYTES, NewObject, Object};

use super::{Call, acl, multipart};
use crate::attributes::{self, CHECKSUM};
use crate::conditions::{self, OF_COPY_SOURCE, Verdict};
use crate::error::{Code, Result, S3Error};
use crate::request::{Request, decode};
use crate::response::Response;
use crate::route::{check_key, check_owner};
use crate::xml::Document;

const SOURCE: &str = "x-amz-copy-source";
/// For a source that is overwritten between its lookup and the copy.
const MAX_ATTEMPTS: usize = 4;

pub fn is_copy(request: &Request) -> bool {
    request.headers.contains_key(SOURCE)
}

pub async fn object(call: Call<'_>) -> Result<Response> {
    let (from, condition) = (source_key(call)?, conditions::of_write(call.request)?);
    let replacement = match call.request.header("x-amz-metadata-directive") {
        Some("REPLACE") => Some(attributes::from_headers(&call.request.headers)?),
        Some("COPY") | None if from == call.key => {
            let message = "copying an object to itself needs x-amz-metadata-directive: REPLACE";
            return Err(Code::InvalidRequest.because(message));
        }
        Some("COPY") | None => None,
        Some(_) => {
            let message = "x-amz-metadata-directive must be COPY or REPLACE";
            return Err(Code::InvalidArgument.because(message));
        }
    };
    let mut refused_version = None;
    for _ in 0..MAX_ATTEMPTS {
        let mut source = call.bucket().head(&from).await?.ok_or(BucketError::NoSuchKey)?;
        check_source(call, &source)?;
        let version = Some((source.version, source.etag.clone()));
        // The source is unchanged, so the condition on the destination has failed.
        if refused_version == version && condition != Condition::Any {
            return Err(BucketError::PreconditionFailed.into());
        }
        let inherited = [CHECKSUM, acl::ATTRIBUTE].map(|it| source.attributes.remove_entry(it));
        let mut attributes = replacement.clone().unwrap_or(source.attributes);
        attributes.extend(inherited.into_iter().flatten());
        acl::record(call.request.header(acl::HEADER), &mut attributes);
        let (condition, etag) = (condition.clone(), Some(source.etag));
        let to = NewObject { attributes, condition, etag, ..NewObject::new(call.key) };
        match call.bucket().copy(&from, source.version, to).await {
            Ok(copy) => return Ok(result("CopyObjectResult", &copy.etag, copy.modified_ms)),
            Err(BucketError::PreconditionFailed) => refused_version = version,
            Err(error) => return Err(error.into()),
        }
    }
    Err(Code::SlowDown.because("the source is being overwritten continuously; retry"))
}

pub async fn part(call: Call<'_>) -> Result<Response> {
    let (from, number) = (source_key(call)?, multipart::check_part(call).await?);
    let (source, content) = call.bucket().open(&from).await?.ok_or(BucketError::NoSuchKey)?;
    check_source(call, &source)?;
    let size = source.size;
    let range = call.request.header("x-amz-copy-source-range");
    let range = range.map_or(Some(0..size), conditions::closed_range);
    let range = range.filter(|range| range.end <= size).ok_or_else(|| {
        Code::InvalidArgument.because(format!(
            "x-amz-copy-source-range must be bytes=FIRST-LAST within the source's {size} bytes"
        ))
    })?;
    let length = range.end - range.start;
    if length > MAX_PART_BYTES {
        return Err(BucketError::TooLarge.into());
    }
    let staged = call.bucket().stage(length, content.read(range)).await?;
    let part = call.bucket().put_part(call.upload(), number, staged).await?;
    Ok(result("CopyPartResult", &part.etag, part.modified_ms))
}

fn source_key(call: Call<'_>) -> Result<String> {
    let source = call.request.header(SOURCE).unwrap_or_default();
    let source = match source.split_once("?versionId=") {
        Some((source, "null")) => source,
        Some(_) => return Err(S3Error::not_implemented("versions")),
        None => source,
    };
    let source = decode(source)?;
    let parts = source.strip_prefix('/').unwrap_or(&source).split_once('/');
    let (bucket, key) =
        parts.ok_or(Code::InvalidArgument.because("x-amz-copy-source must be BUCKET/KEY"))?;
    check_owner(call.config, bucket)?;
    check_key(key).map(|()| key.to_owned())
}

fn check_source(call: Call<'_>, source: &Object) -> Result<()> {
    match conditions::evaluate(call.request, OF_COPY_SOURCE, source) {
        Verdict::Proceed => Ok(()),
        _ => Err(Code::PreconditionFailed.because("the source does not meet the condition")),
    }
}

fn result(root: &'static str, etag: &str, modified_ms: u64) -> Response {
    let mut document = Document::new(root);
    document.time("LastModified", modified_ms).etag(etag);
    document.response()
}
