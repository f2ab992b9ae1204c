//! The head of a request, with its path and query decoded.

use std::str::FromStr;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use percent_encoding::percent_decode_str;

use crate::checksum;
use crate::error::{Code, Result};

pub struct Request {
    pub method: Method,
    pub uri: Uri,
    /// Never normalized: `//` and `..` are ordinary parts of a key.
    pub path: String,
    pub query: Vec<(String, String)>,
    pub headers: HeaderMap,
}

impl Request {
    pub fn new(method: Method, uri: Uri, headers: HeaderMap) -> Result<Self> {
        let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        let query = pairs.map(|pair| {
            let pair = pair.replace('+', " ");
            let (name, value) = pair.split_once('=').unwrap_or((&pair, ""));
            Ok((decode(name)?, decode(value)?))
        });
        let (query, path) = (query.collect::<Result<_>>()?, decode(uri.path())?);
        Ok(Self { method, uri, path, query, headers })
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        header(&self.headers, name)
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(it, _)| it == name).map(|(_, value)| value.as_str())
    }

    pub fn has(&self, parameter: &str) -> bool {
        self.parameter(parameter).is_some()
    }

    pub fn number<T: FromStr>(&self, parameter: &str) -> Result<Option<T>> {
        let invalid = |_| {
            Code::InvalidArgument.because(format!("{parameter} must be a non-negative integer"))
        };
        self.parameter(parameter).map(|value| value.parse().map_err(invalid)).transpose()
    }

    pub fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD)
    }

    /// The `x-amz-*` headers that a presigner has moved into the query.
    pub fn hoisted_headers(&self) -> Result<HeaderMap> {
        let mut headers = HeaderMap::new();
        for (name, value) in &self.query {
            let name = name.to_ascii_lowercase();
            // The JavaScript SDK presigns the checksum of an empty body, whatever is uploaded.
            if name.starts_with("x-amz-") && !checksum::is_of_empty_body(&name, value) {
                let (name, value) = to_header(&name, value)?;
                headers.append(name, value);
            }
        }
        Ok(headers)
    }
}

/// A value that is not UTF-8 reads as U+FFFD, so that a condition is never taken for absent.
pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| str::from_utf8(value.as_bytes()).unwrap_or("\u{fffd}"))
}

pub fn to_header(name: &str, value: &str) -> Result<(HeaderName, HeaderValue)> {
    let header = HeaderName::from_str(name).ok().zip(HeaderValue::from_str(value).ok());
    header.ok_or_else(|| {
        Code::InvalidArgument
            .because(format!("{name} contains characters that are invalid in a header"))
    })
}

pub fn decode(text: &str) -> Result<String> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(Into::into).map_err(|_| Code::InvalidURI.because("the URL must encode UTF-8"))
}

/// Unlike `str::parse`, it accepts no sign.
pub fn decimal(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}
