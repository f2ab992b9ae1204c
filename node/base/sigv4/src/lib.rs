//! AWS Signature Version 4, for clients and servers.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use ring::{digest, hmac};

pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";

const COMPONENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const PATH: &AsciiSet = &COMPONENT.remove(b'/');

/// Percent-encodes a name or value of a query.
pub fn encode_component(text: &[u8]) -> String {
    percent_encode(text, COMPONENT).to_string()
}

/// Percent-encodes a path, and keeps its slashes.
pub fn encode_path(path: &[u8]) -> String {
    percent_encode(path, PATH).to_string()
}

/// Lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

pub fn sha256_hex(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

/// Encodes and sorts decoded query parameters.
pub fn canonical_query<'a>(parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let encode = |text: &str| encode_component(text.as_bytes());
    let mut pairs: Vec<_> = parameters.into_iter().map(|(n, v)| (encode(n), encode(v))).collect();
    pairs.sort_unstable();
    pairs.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&")
}

/// The parts of a request that a signature covers.
pub struct CanonicalRequest<'a> {
    pub method: &'a str,
    /// From [`encode_path`].
    pub path: &'a str,
    /// From [`canonical_query`].
    pub query: &'a str,
    /// Lower-case names in ascending order. The values of a repeated header are joined by commas.
    pub headers: &'a [(&'a str, &'a [u8])],
    pub payload_hash: &'a str,
}

impl CanonicalRequest<'_> {
    /// The value of `SignedHeaders`.
    pub fn signed_headers(&self) -> String {
        self.headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";")
    }

    fn hash(&self) -> String {
        let mut text = format!("{}\n{}\n{}\n", self.method, self.path, self.query).into_bytes();
        for (name, value) in self.headers {
            let words = value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
            let value = words.collect::<Vec<_>>().join(&b' ');
            text.extend([name.as_bytes(), b":", &value, b"\n"].concat());
        }
        text.extend(format!("\n{}\n{}", self.signed_headers(), self.payload_hash).bytes());
        sha256_hex(&text)
    }
}

/// The key of one secret for S3 in one region on one day.
pub struct SigningKey {
    key: hmac::Key,
    scope: String,
}

impl SigningKey {
    /// `date` is `YYYYMMDD`.
    pub fn new(secret: &str, date: &str, region: &str) -> Self {
        let mut key = hmac::Key::new(hmac::HMAC_SHA256, format!("AWS4{secret}").as_bytes());
        for part in [date, region, "s3", "aws4_request"] {
            key = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref());
        }
        Self { key, scope: format!("{date}/{region}/s3/aws4_request") }
    }

    /// The part of `Credential` after the access key id.
    pub fn scope(&self) -> &str {
        &self.scope
    }

    /// Signs a string as it is, such as the policy of a form upload.
    pub fn sign(&self, text: &[u8]) -> String {
        hex(hmac::sign(&self.key, text).as_ref())
    }

    /// `timestamp` is `YYYYMMDDTHHMMSSZ`.
    pub fn sign_request(&self, timestamp: &str, request: &CanonicalRequest<'_>) -> String {
        self.sign(
            format!("{ALGORITHM}\n{timestamp}\n{}\n{}", self.scope, request.hash()).as_bytes(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example "GET Bucket (List Objects)" of the Amazon S3 API Reference.
    #[test]
    fn signs_as_the_reference_does() {
        let (time, empty) = ("20130524T000000Z", sha256_hex(b""));
        let request = CanonicalRequest {
            method: "GET",
            path: "/",
            query: &canonical_query([("prefix", "J"), ("max-keys", "2")]),
            headers: &[
                ("host", b" examplebucket.s3.amazonaws.com "),
                ("x-amz-content-sha256", empty.as_bytes()),
                ("x-amz-date", time.as_bytes()),
            ],
            payload_hash: &empty,
        };
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        assert_eq!(
            SigningKey::new(secret, "20130524", "us-east-1").sign_request(time, &request),
            "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"
        );
    }
}
