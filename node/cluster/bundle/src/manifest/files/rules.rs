//! The keys of `[static]` for immutable files and response headers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::{ManifestError, RawFiles, Reader};
use crate::ignore::Selection;

/// Both limits apply to each table of headers.
const MAX_HEADERS: usize = 16;
const MAX_HEADER_BYTES: usize = 4096;
/// These describe one file, connection or client.
const RESERVED_HEADERS: &str = "accept-ranges age cache-status connection content-encoding \
    content-length content-range content-type date etag keep-alive last-modified \
    proxy-connection set-cookie te trailer transfer-encoding upgrade";

/// How static files are served. Header names are in lower case.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FileRules {
    /// The patterns of a [`Selection`] of files whose names change with their content.
    pub immutable: Option<Vec<String>>,
    pub headers: BTreeMap<String, String>,
    pub immutable_headers: BTreeMap<String, String>,
    pub omits_charset: bool,
    /// URL prefixes, without a final slash, that go to the app. Since format 22.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub except: Vec<String>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected true, false or patterns such as [\"/assets/\"]")]
pub(super) enum RawImmutable {
    All(bool),
    Patterns(Vec<String>),
}

pub(super) type RawHeaders = BTreeMap<String, Spanned<String>>;

/// `None` if the section has none of the keys. Older nodes reject even an empty one.
pub(super) fn rules(
    reader: Reader<'_>,
    raw: &RawFiles,
    has_processes: bool,
) -> Result<Option<FileRules>, ManifestError> {
    let immutable = reader.optional(&raw.immutable, |immutable| match immutable {
        RawImmutable::All(all) => Ok(Vec::from_iter(all.then(|| "*".to_owned()))),
        RawImmutable::Patterns(patterns) => {
            Selection::new(patterns).map(|_| patterns.clone()).map_err(|error| error.to_string())
        }
    })?;
    if immutable.is_none() && raw.immutable_headers.is_some() {
        let message = "[static] immutable_headers needs `immutable`".to_owned();
        return Err(ManifestError { line: None, message });
    }
    let except = reader.optional(&raw.except, |paths| match has_processes {
        true => super::prefixes(paths),
        false => Err("`except` leaves paths to the app, so it needs a web process".to_owned()),
    })?;
    if immutable.is_none() && raw.headers.is_none() && raw.charset.is_none() && except.is_none() {
        return Ok(None);
    }
    Ok(Some(FileRules {
        immutable,
        headers: headers(reader, raw.headers.as_ref())?,
        immutable_headers: headers(reader, raw.immutable_headers.as_ref())?,
        omits_charset: raw.charset == Some(false),
        except: except.unwrap_or_default(),
    }))
}

fn headers(
    reader: Reader<'_>,
    raw: Option<&RawHeaders>,
) -> Result<BTreeMap<String, String>, ManifestError> {
    let (mut headers, mut bytes) = (BTreeMap::new(), 0);
    for (name, value) in raw.into_iter().flatten() {
        reader.read(value, |value| {
            bytes += name.len() + value.len();
            let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            if headers.len() == MAX_HEADERS || bytes > MAX_HEADER_BYTES {
                Err(format!("expected at most {MAX_HEADERS} headers of {MAX_HEADER_BYTES} bytes"))
            } else if name.is_empty() || !name.bytes().all(is_name_byte) {
                Err(format!("expected a header name such as Cache-Control, got {name:?}"))
            } else if RESERVED_HEADERS.split(' ').any(|it| it.eq_ignore_ascii_case(name)) {
                Err(format!("{name} depends on the file or the client; remove it"))
            } else if !value.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
                Err(format!("the value of {name} must be one line of printable ASCII"))
            } else if headers.insert(name.to_ascii_lowercase(), value.trim().to_owned()).is_some() {
                Err(format!("{name} is set twice; join the values with a comma"))
            } else {
                Ok(())
            }
        })?;
    }
    Ok(headers)
}
