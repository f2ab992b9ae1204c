//! Listings of objects, multipart uploads and parts.

use std::borrow::Cow;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rung_bucket::{ListQuery, Listing, MAX_PAGE};
use rung_sigv4::encode_path;

use super::Call;
use crate::error::{Code, Result};
use crate::request::Request;
use crate::response::Response;
use crate::xml::Document;

/// Sorts after the id of every upload.
const LAST_UPLOAD_ID: &str = "\u{10ffff}";

/// The parameters that listings of objects and of uploads share.
struct Scope<'a> {
    prefix: &'a str,
    delimiter: &'a str,
    is_url_encoded: bool,
}

impl<'a> Scope<'a> {
    fn new(request: &'a Request) -> Result<Self> {
        let is_url_encoded = match request.parameter("encoding-type") {
            None | Some("") => false,
            Some("url") => true,
            Some(_) => return Err(Code::InvalidArgument.because("encoding-type must be url")),
        };
        let [prefix, delimiter] =
            ["prefix", "delimiter"].map(|name| request.parameter(name).unwrap_or_default());
        Ok(Self { prefix, delimiter, is_url_encoded })
    }

    fn encode<'k>(&self, key: &'k str) -> Cow<'k, str> {
        if self.is_url_encoded { encode_path(key.as_bytes()).into() } else { key.into() }
    }

    /// The common prefix that a key is grouped into.
    fn group<'k>(&self, key: &'k str) -> Option<&'k str> {
        let rest = key.strip_prefix(self.prefix).filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..self.prefix.len() + rest.find(self.delimiter)? + self.delimiter.len()])
    }

    fn write(&self, document: &mut Document, prefixes: &[impl AsRef<str>]) {
        document.text("Prefix", &self.encode(self.prefix));
        if !self.delimiter.is_empty() {
            document.text("Delimiter", &self.encode(self.delimiter));
        }
        if self.is_url_encoded {
            document.text("EncodingType", "url");
        }
        for prefix in prefixes {
            document.element("CommonPrefixes", |common| {
                common.text("Prefix", &self.encode(prefix.as_ref()));
            });
        }
    }
}

fn page_size(request: &Request, parameter: &str) -> Result<usize> {
    Ok(request.number(parameter)?.unwrap_or(MAX_PAGE).min(MAX_PAGE))
}

/// ListObjects and ListObjectsV2.
pub async fn objects(call: Call<'_>) -> Result<Response> {
    let request = call.request;
    let (scope, max) = (Scope::new(request)?, page_size(request, "max-keys")?);
    let is_v2 = request.parameter("list-type") == Some("2");
    let start = request.parameter(if is_v2 { "start-after" } else { "marker" });
    let token = request.parameter("continuation-token").filter(|token| is_v2 && !token.is_empty());
    let after = token.map_or_else(|| Ok(start.unwrap_or_default().to_owned()), decode_token)?;
    let (prefix, delimiter) = (scope.prefix.to_owned(), scope.delimiter.to_owned());
    let listing = match max {
        0 => Listing::default(),
        _ => call.bucket().list(ListQuery { prefix, delimiter, after, max }).await?,
    };
    let mut document = Document::new("ListBucketResult");
    document.text("Name", &call.config.name).value("MaxKeys", max);
    document.value("IsTruncated", listing.next.is_some());
    let next = listing.next.as_deref();
    let markers = if is_v2 {
        document.value("KeyCount", listing.objects.len() + listing.prefixes.len());
        vec![
            ("StartAfter", start.map(|start| scope.encode(start))),
            ("ContinuationToken", token.map(Cow::from)),
            ("NextContinuationToken", next.map(|next| BASE64_URL_SAFE_NO_PAD.encode(next).into())),
        ]
    } else {
        let marker = scope.encode(start.unwrap_or_default());
        vec![("Marker", Some(marker)), ("NextMarker", next.map(|next| scope.encode(next)))]
    };
    for (name, value) in markers.into_iter().filter_map(|(name, value)| Some((name, value?))) {
        document.text(name, &value);
    }
    let has_owner = !is_v2 || request.parameter("fetch-owner") == Some("true");
    for object in &listing.objects {
        document.element("Contents", |entry| {
            entry.text("Key", &scope.encode(&object.key)).time("LastModified", object.modified_ms);
            entry.etag(&object.etag).value("Size", object.size).text("StorageClass", "STANDARD");
            if has_owner {
                entry.account("Owner", &call.config.name);
            }
        });
    }
    scope.write(&mut document, &listing.prefixes);
    Ok(document.response())
}

fn decode_token(token: &str) -> Result<String> {
    let key = BASE64_URL_SAFE_NO_PAD.decode(token).ok().and_then(|it| String::from_utf8(it).ok());
    key.ok_or(Code::InvalidArgument.because("the continuation token is invalid"))
}

/// ListMultipartUploads. With a delimiter, a truncated page can have fewer entries than requested.
pub async fn uploads(call: Call<'_>) -> Result<Response> {
    let (request, app) = (call.request, &call.config.name);
    let (scope, max) = (Scope::new(request)?, page_size(request, "max-uploads")?.max(1));
    let [key_marker, id_marker] =
        ["key-marker", "upload-id-marker"].map(|name| request.parameter(name).unwrap_or_default());
    let after = (key_marker, if id_marker.is_empty() { LAST_UPLOAD_ID } else { id_marker });
    let mut uploads = call.bucket().list_uploads(scope.prefix, after, max + 1).await?;
    let mut document = Document::new("ListMultipartUploadsResult");
    document.text("Bucket", app).value("MaxUploads", max).value("IsTruncated", uploads.len() > max);
    document.text("KeyMarker", &scope.encode(key_marker)).text("UploadIdMarker", id_marker);
    uploads.truncate(max);
    if let Some(last) = uploads.last() {
        document.text("NextKeyMarker", &scope.encode(&last.key));
        document.text("NextUploadIdMarker", &last.id);
    }
    let mut prefixes = Vec::new();
    for upload in &uploads {
        let Some(group) = scope.group(&upload.key) else {
            document.element("Upload", |entry| {
                entry.text("Key", &scope.encode(&upload.key)).text("UploadId", &upload.id);
                entry.account("Initiator", app).account("Owner", app);
                entry.text("StorageClass", "STANDARD").time("Initiated", upload.created_ms);
            });
            continue;
        };
        if group > key_marker && prefixes.last() != Some(&group) {
            prefixes.push(group);
        }
    }
    scope.write(&mut document, &prefixes);
    Ok(document.response())
}

/// ListParts.
pub async fn parts(call: Call<'_>) -> Result<Response> {
    let (app, max) = (&call.config.name, page_size(call.request, "max-parts")?);
    let after = call.request.number("part-number-marker")?.unwrap_or(0);
    let mut parts = call.bucket().list_parts(call.upload(), after, max + 1).await?;
    let mut document = Document::new("ListPartsResult");
    document.text("Bucket", app).text("Key", call.key).text("UploadId", call.upload().1);
    document.account("Initiator", app).account("Owner", app).text("StorageClass", "STANDARD");
    document.value("MaxParts", max).value("IsTruncated", max > 0 && parts.len() > max);
    parts.truncate(max);
    document.value("PartNumberMarker", after);
    document.value("NextPartNumberMarker", parts.last().map_or(after, |part| part.number));
    for part in &parts {
        document.element("Part", |entry| {
            entry.value("PartNumber", part.number).time("LastModified", part.modified_ms);
            entry.etag(&part.etag).value("Size", part.size);
        });
    }
    Ok(document.response())
}
