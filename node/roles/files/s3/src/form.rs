//! PostObject: uploads from HTML forms, authorized by a signed policy.

pub mod policy;
mod spool;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;

use bytes::Bytes;
use futures_util::future::poll_fn;
use futures_util::{Stream, StreamExt, stream};
use http::header::{ETAG, LOCATION};
use http::{HeaderMap, Method, StatusCode};
use jiff::Timestamp;
use multer::{Field, Multipart};
use rung_bucket::{NewObject, Object};
use rung_sigv4::{ALGORITHM, canonical_query};

use self::policy::Policy;
use self::spool::Spool;
use crate::auth::{self, Credential, constant_time_eq};
use crate::buckets::{Buckets, Target};
use crate::checksum::{ContentMd5, Verifier};
use crate::connection::RequestBody;
use crate::error::{Code, Result, S3Error};
use crate::operations::acl;
use crate::operations::multipart::url;
use crate::request::{Request, to_header};
use crate::response::{Response, SetHeader, empty, quoted};
use crate::route::{check_key, check_owner};
use crate::server::Shared;
use crate::xml::Document;
use crate::{attributes, unsupported};

/// Reading pauses after this many bytes, until the policy is verified.
const MAX_FIELD_BYTES: usize = 64 << 10;
const MAX_FIELDS: usize = 100;

/// By lower-case name.
pub type Fields = BTreeMap<String, String>;

pub fn is_upload(request: &Request, target: &Target<'_>) -> bool {
    request.method == Method::POST && target.key.is_empty() && boundary(request).is_some()
}

fn boundary(request: &Request) -> Option<String> {
    multer::parse_boundary(request.header("content-type")?).ok()
}

pub async fn upload(
    shared: &Shared,
    buckets: &Buckets,
    request: &Request,
    target: &Target<'_>,
    body: &mut RequestBody,
) -> Result<Response> {
    let config = target.existing()?;
    let barrier = Barrier::default();
    let mut form = Multipart::new(barrier.limit(body), boundary(request).unwrap_or_default());
    let fields = barrier.within_limit(read_fields(&mut form));
    let fields = tokio::time::timeout(shared.config.limits.body_timeout, fields).await;
    let (fields, mut file) = fields
        .map_err(|_| Code::RequestTimeout.because("timed out reading the form's fields"))??;
    let sizes = authorize(&fields, buckets, &config.name)?.sizes;
    let key = fields.get("key").map_or("", String::as_str);
    check_key(key)?;
    let headers = to_headers(&fields)?;
    let mut attributes = attributes::from_headers(&headers)?;
    let canned = fields.get("acl").or_else(|| fields.get(acl::HEADER));
    acl::record(canned.map(String::as_str), &mut attributes);
    let (md5, mut verifier) =
        (ContentMd5::from_headers(&headers)?, Verifier::from_headers(&headers)?);
    barrier.is_open.store(true, Relaxed);

    let max = shared.config.limits.form_bytes.min(*sizes.end());
    let mut spool = Spool::new(shared);
    while let Some(piece) = file.chunk().await.map_err(from_multer)? {
        if spool.size() + piece.len() as u64 > max {
            return Err(Code::EntityTooLarge.because(format!("the file exceeds {max} bytes")));
        }
        if let Some(verifier) = &mut verifier {
            verifier.update(&piece);
        }
        spool.write(&piece).await?;
    }
    if spool.size() < *sizes.start() {
        let message = format!("the file must have at least {} bytes", sizes.start());
        return Err(Code::EntityTooSmall.because(message));
    }
    let checksum = verifier.map(|verifier| verifier.verify(None)).transpose()?;
    let content = spool.stage(&*config.bucket).await?;
    md5.verify(content.md5)?;
    attributes::add_checksum(&mut attributes, &content, checksum.as_ref());
    let object =
        config.bucket.put(NewObject { attributes, ..NewObject::new(key) }, content).await?;
    Ok(success(request, &fields, &config.name, &object))
}

/// Bounds what an unauthenticated client can make the parser buffer. The parser reads ahead, so
/// reaching the limit is an error only if the parser cannot finish with what it has.
#[derive(Default)]
struct Barrier {
    is_open: AtomicBool,
    is_reached: AtomicBool,
}

impl Barrier {
    fn limit<'a>(
        &'a self,
        body: &'a mut RequestBody,
    ) -> impl Stream<Item = Result<Bytes>> + Send + 'a {
        let pieces = stream::try_unfold(body, |body| async move {
            Ok(body.next().await?.map(|piece| (piece, body)))
        });
        let (mut pieces, mut received) = (pieces.boxed(), 0_usize);
        stream::poll_fn(move |context| {
            if received >= MAX_FIELD_BYTES && !self.is_open.load(Relaxed) {
                // No waker is needed: `within_limit` does not wait after this.
                self.is_reached.store(true, Relaxed);
                return Poll::Pending;
            }
            let piece: Poll<Option<Result<Bytes>>> = pieces.poll_next_unpin(context);
            if let Poll::Ready(Some(Ok(piece))) = &piece {
                received = received.saturating_add(piece.len());
            }
            piece
        })
    }

    async fn within_limit<T>(&self, parse: impl Future<Output = Result<T>>) -> Result<T> {
        let mut parse = pin!(parse);
        poll_fn(|context| match parse.as_mut().poll(context) {
            Poll::Pending if self.is_reached.load(Relaxed) => Poll::Ready(Err(too_many_fields())),
            poll => poll,
        })
        .await
    }
}

fn too_many_fields() -> S3Error {
    let message = "a form has at most 100 fields with 64 KiB before its file";
    Code::MaxPostPreDataLengthExceededError.because(message)
}

/// Reads up to the file. As in S3, later fields are ignored.
async fn read_fields<'a>(form: &mut Multipart<'a>) -> Result<(Fields, Field<'a>)> {
    let (mut fields, mut size) = (Fields::new(), 0);
    while let Some(field) = form.next_field().await.map_err(from_multer)? {
        let name = field.name().unwrap_or_default().to_ascii_lowercase();
        if name == "file" {
            let path = field.file_name().unwrap_or_default();
            let file_name = path.rsplit(['/', '\\']).next().unwrap_or_default();
            if let Some(key) = fields.get_mut("key") {
                check_key(key)?;
                *key = key.replace("${filename}", file_name);
            }
            return Ok((fields, field));
        }
        let value = String::from_utf8(field.bytes().await.map_err(from_multer)?.into());
        let value = value.map_err(|_| malformed(&format!("the field {name} is not UTF-8")))?;
        size += name.len() + value.len();
        if size > MAX_FIELD_BYTES || fields.len() == MAX_FIELDS {
            return Err(too_many_fields());
        }
        if fields.insert(name, value).is_some() {
            return Err(malformed("a field is repeated"));
        }
    }
    Err(Code::InvalidArgument.because("the form needs a field named file, after all others"))
}

fn authorize(fields: &Fields, buckets: &Buckets, bucket: &str) -> Result<Policy> {
    let field = |name: &str| {
        let message = || format!("the form needs the field {name}, before its file");
        fields.get(name).ok_or_else(|| Code::AccessDenied.because(message()))
    };
    if fields.contains_key("awsaccesskeyid") || field("x-amz-algorithm")? != ALGORITHM {
        return Err(auth::version_2());
    }
    let (policy, signature) = (field("policy")?, field("x-amz-signature")?);
    let credential = Credential::parse(field("x-amz-credential")?)
        .ok_or(Code::InvalidArgument.because("x-amz-credential is malformed"))?;
    let (owner, _) = credential
        .verify(buckets, |key| constant_time_eq(&key.sign(policy.as_bytes()), signature))?;
    check_owner(owner, bucket)?;
    let policy = Policy::parse(policy)?;
    policy.check(fields, bucket, Timestamp::now())?;
    Ok(policy)
}

/// The fields that have the meaning of a PUT's headers.
fn to_headers(fields: &Fields) -> Result<HeaderMap> {
    if fields.contains_key("tagging") {
        return Err(S3Error::not_implemented("tagging"));
    }
    let is_header = |name: &str| {
        name.starts_with("x-amz-") || name == "content-md5" || attributes::is_stored(name)
    };
    let headers = fields.iter().filter(|(name, _)| is_header(name));
    let headers = headers.map(|(name, value)| to_header(name, value)).collect::<Result<_>>()?;
    unsupported::check_headers(&headers).map(|()| headers)
}

fn success(request: &Request, fields: &Fields, bucket: &str, object: &Object) -> Response {
    let (key, etag) = (object.key.as_str(), quoted(&object.etag));
    let mut location = url(request, &format!("{}/{key}", request.path.trim_end_matches('/')));
    let redirect = fields.get("success_action_redirect").or_else(|| fields.get("redirect"));
    let redirect = redirect.filter(|url| url.starts_with("https://") || url.starts_with("http://"));
    let mut response = match (redirect, fields.get("success_action_status").map(String::as_str)) {
        (Some(url), _) => {
            let query = canonical_query([("bucket", bucket), ("key", key), ("etag", &etag)]);
            location = format!("{url}{}{query}", if url.contains('?') { '&' } else { '?' });
            empty(StatusCode::SEE_OTHER)
        }
        (None, Some("200")) => empty(StatusCode::OK),
        (None, Some("201")) => {
            let mut document = Document::without_namespace("PostResponse");
            document.text("Location", &location).text("Bucket", bucket).text("Key", key);
            document.etag(&object.etag);
            let mut response = document.response();
            *response.status_mut() = StatusCode::CREATED;
            response
        }
        (None, _) => empty(StatusCode::NO_CONTENT),
    };
    response.set(ETAG, &etag);
    response.set(LOCATION, &location);
    response
}

fn from_multer(error: multer::Error) -> S3Error {
    let cause = match &error {
        multer::Error::StreamReadFailed(cause) => cause.downcast_ref::<S3Error>().cloned(),
        _ => None,
    };
    cause.unwrap_or_else(|| malformed(&error.to_string()))
}

fn malformed(reason: &str) -> S3Error {
    Code::MalformedPOSTRequest.because(format!("the form is malformed: {reason}"))
}
