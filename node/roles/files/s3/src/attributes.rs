//! The headers that are stored with an object.

use http::{HeaderMap, HeaderName};
use rung_bucket::{Attributes, MAX_ATTRIBUTE_BYTES, Object, Staged};
use rung_sigv4::hex;

use crate::checksum::Checksum;
use crate::error::{Code, Result};
use crate::response::{Response, SetHeader};

/// Each can also be overridden in a response, with the parameter `response-NAME`.
pub const STANDARD: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
pub const DEFAULT_CONTENT_TYPE: &str = "binary/octet-stream";
/// `ETAG HEADER VALUE`. The ETag invalidates the checksum when a writer that knows nothing of it,
/// such as a shared directory, replaces the content and retains the attributes.
pub const CHECKSUM: &str = "rung-checksum";
const METADATA_PREFIX: &str = "x-amz-meta-";
const MAX_METADATA_BYTES: usize = 2048;
/// The rest is reserved for the checksum and the ACL.
const MAX_HEADER_BYTES: usize = MAX_ATTRIBUTE_BYTES - 160;

pub fn is_stored(name: &str) -> bool {
    name.starts_with(METADATA_PREFIX) || STANDARD.contains(&name)
}

pub fn from_headers(headers: &HeaderMap) -> Result<Attributes> {
    let mut attributes = Attributes::new();
    for (name, value) in headers.iter().filter(|(name, _)| is_stored(name.as_str())) {
        let value = str::from_utf8(value.as_bytes())
            .map_err(|_| Code::InvalidArgument.because(format!("{name} must be UTF-8")))?;
        let entry = attributes.entry(name.as_str().to_owned());
        entry.and_modify(|joined| joined.extend([",", value])).or_insert_with(|| value.to_owned());
    }
    if let Some(encoding) = attributes.remove("content-encoding") {
        let codings: Vec<_> = encoding.split(',').filter(|it| it.trim() != "aws-chunked").collect();
        if !codings.is_empty() {
            attributes.insert("content-encoding".to_owned(), codings.join(",").trim().to_owned());
        }
    }
    attributes.entry("content-type".to_owned()).or_insert_with(|| DEFAULT_CONTENT_TYPE.to_owned());
    let size = |prefix: &str| -> usize {
        let entries = attributes.iter();
        entries
            .filter_map(|(name, value)| Some(name.strip_prefix(prefix)?.len() + value.len()))
            .sum()
    };
    if size(METADATA_PREFIX) > MAX_METADATA_BYTES || size("") > MAX_HEADER_BYTES {
        let message = "user metadata is limited to 2 KiB, and all stored headers to 8 KiB";
        return Err(Code::MetadataTooLarge.because(message));
    }
    Ok(attributes)
}

pub fn add_checksum(attributes: &mut Attributes, content: &Staged, checksum: Option<&Checksum>) {
    if let Some(Checksum { name, value }) = checksum {
        attributes.insert(CHECKSUM.to_owned(), format!("{} {name} {value}", hex(&content.md5)));
    }
}

pub fn checksum(object: &Object) -> Option<Checksum> {
    let stored = object.attributes.get(CHECKSUM)?.strip_prefix(&object.etag)?.strip_prefix(' ')?;
    let (name, value) = stored.split_once(' ')?;
    Some(Checksum { name: name.to_owned(), value: value.to_owned() })
}

/// Sets a header whose name is not known at compile time.
pub fn set_named(response: &mut Response, name: &str, value: &str) {
    if let Ok(name) = HeaderName::try_from(name) {
        response.set(name, value);
    }
}

/// The content type for a key's extension.
pub fn guess_content_type(key: &str) -> String {
    let guess = mime_guess::from_path(key).first_raw().unwrap_or("application/octet-stream");
    if guess.starts_with("text/") { format!("{guess}; charset=utf-8") } else { guess.to_owned() }
}
