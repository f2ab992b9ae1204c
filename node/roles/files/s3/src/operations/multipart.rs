//! Creating, filling, completing and aborting multipart uploads.

use http::StatusCode;
use md5::{Digest, Md5};
use rung_bucket::{BucketError, MAX_PARTS};
use rung_sigv4::{encode_path, hex};

use super::{Call, acl, write};
use crate::connection::RequestBody;
use crate::error::{Code, Result, S3Error};
use crate::request::Request;
use crate::response::{Response, empty};
use crate::xml::{self, Document, Element};
use crate::{attributes, checksum, conditions};

pub async fn create(call: Call<'_>) -> Result<Response> {
    let mut attributes = attributes::from_headers(&call.request.headers)?;
    acl::record(call.request.header(acl::HEADER), &mut attributes);
    let upload = call.bucket().create_upload(call.key, attributes).await?;
    let mut document = Document::new("InitiateMultipartUploadResult");
    document.text("Bucket", &call.config.name).text("Key", call.key).text("UploadId", &upload.id);
    Ok(document.response())
}

pub async fn put_part(call: Call<'_>, body: &mut RequestBody) -> Result<Response> {
    let number = check_part(call).await?;
    let (content, checksum) = call.payload(body)?.stage(call.bucket()).await?;
    let part = call.bucket().put_part(call.upload(), number, content).await?;
    Ok(write::stored(&part.etag, checksum))
}

/// Returns the part's number if the upload exists, so that no bytes are stored in vain.
pub async fn check_part(call: Call<'_>) -> Result<u32> {
    let number = call.request.number("partNumber")?.filter(|it| (1..=MAX_PARTS).contains(it));
    let number = number.ok_or(Code::InvalidArgument.because("partNumber must be 1 to 10000"))?;
    call.bucket().list_parts(call.upload(), 0, 1).await?;
    Ok(number)
}

pub async fn complete(call: Call<'_>, body: &mut RequestBody) -> Result<Response> {
    if checksum::value_headers(&call.request.headers).next().is_some() {
        let feature = "a checksum of a whole multipart upload; send one with each part";
        return Err(S3Error::not_implemented(feature));
    }
    let condition = conditions::of_write(call.request)?;
    let parts = parse_parts(&call.payload(body)?.collect().await?)?;
    let etag = etag_of(&parts);
    let object = match call.bucket().complete_upload(call.upload(), parts, condition).await {
        // A client repeats the request if the response was lost. The object then has these parts.
        Err(BucketError::NoSuchUpload) => {
            let object = call.bucket().head(call.key).await?;
            object.filter(|it| Some(&it.etag) == etag.as_ref()).ok_or(BucketError::NoSuchUpload)?
        }
        completed => completed?,
    };
    let mut document = Document::new("CompleteMultipartUploadResult");
    document.text("Location", &url(call.request, &call.request.path));
    document.text("Bucket", &call.config.name).text("Key", call.key).etag(&object.etag);
    Ok(document.response())
}

/// The ETag of an object that consists of these parts.
fn etag_of(parts: &[(u32, String)]) -> Option<String> {
    let mut digests = Md5::new();
    for (_, etag) in parts {
        digests.update(u128::from_str_radix(etag, 16).ok()?.to_be_bytes());
    }
    Some(format!("{}-{}", hex(&digests.finalize()), parts.len()))
}

pub async fn abort(call: Call<'_>) -> Result<Response> {
    call.bucket().abort_upload(call.upload()).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

/// The URL of a path at the endpoint that the client has used.
pub fn url(request: &Request, path: &str) -> String {
    let is_secure = request.header("x-forwarded-proto") == Some("https");
    let (scheme, host) = (if is_secure { "https" } else { "http" }, request.header("host"));
    format!("{scheme}://{}{}", host.unwrap_or_default(), encode_path(path.as_bytes()))
}

/// Returns numbers and ETags. The checksums of the parts were verified when they were uploaded.
pub fn parse_parts(bytes: &[u8]) -> Result<Vec<(u32, String)>> {
    let root = Element::parse(bytes, "CompleteMultipartUpload")?;
    let parts = root.all("Part").map(|part| {
        let number = part.text_of("PartNumber")?.trim().parse::<u32>().ok()?;
        Some((number, conditions::unquoted(part.text_of("ETag")?).to_owned()))
    });
    let parts = parts.collect::<Option<Vec<_>>>();
    let parts = parts.filter(|parts| (1..=MAX_PARTS as usize).contains(&parts.len()));
    let parts =
        parts.ok_or_else(|| xml::malformed("expected 1 to 10,000 parts with number and ETag"))?;
    match parts.is_sorted_by(|a, b| a.0 < b.0) {
        true => Ok(parts),
        false => Err(Code::InvalidPartOrder.because("list the parts in ascending order")),
    }
}
