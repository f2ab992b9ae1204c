//! Verification of Signature Version 4, in headers and in presigned URLs.

use std::borrow::Cow;
use std::sync::Arc;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use parking_lot::RwLock;
use rung_sigv4::{
    ALGORITHM, CanonicalRequest, SigningKey, UNSIGNED_PAYLOAD, canonical_query, encode_path,
};

use crate::buckets::{BucketConfig, Buckets};
use crate::error::{Code, Result, S3Error};
use crate::request::{Request, decimal};

const MAX_SKEW_SECONDS: i64 = 15 * 60;
const MAX_EXPIRES_SECONDS: u64 = 7 * 24 * 3600;
/// A presigned URL is valid for a week, so eight days can be in use at a time.
const MAX_CACHED_KEYS: usize = 16;
pub const CONTENT_SHA256: &str = "x-amz-content-sha256";

/// The signing keys of one bucket that have verified a signature, oldest first.
#[derive(Default)]
pub struct KeyCache(RwLock<Vec<Arc<SigningKey>>>);

impl KeyCache {
    fn find(&self, scope: &str, matches: impl Fn(&SigningKey) -> bool) -> Option<Arc<SigningKey>> {
        self.0.read().iter().rfind(|key| key.scope() == scope && matches(key)).cloned()
    }

    fn insert(&self, key: Arc<SigningKey>) {
        let mut keys = self.0.write();
        if keys.len() == MAX_CACHED_KEYS {
            keys.remove(0);
        }
        keys.push(key);
    }
}

/// `KEY/DATE/REGION/s3/aws4_request`, with any region.
pub struct Credential<'a> {
    access_key: &'a str,
    scope: &'a str,
    date: &'a str,
    region: &'a str,
}

impl<'a> Credential<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let (access_key, scope) = text.split_once('/')?;
        let (date, region) = scope.strip_suffix("/s3/aws4_request")?.split_once('/')?;
        (date.len() == 8).then_some(Self { access_key, scope, date, region })
    }

    /// Returns the credential's bucket and signing key if `matches` accepts the key.
    pub fn verify<'b>(
        &self,
        buckets: &'b Buckets,
        matches: impl Fn(&SigningKey) -> bool,
    ) -> Result<(&'b BucketConfig, Arc<SigningKey>)> {
        let entry = buckets.get(self.access_key).ok_or_else(|| {
            let message = "no app with `[files]` has this access key id; see `ctl files env APP`";
            Code::InvalidAccessKeyId.because(message)
        })?;
        if let Some(key) = entry.keys.find(self.scope, &matches) {
            return Ok((&entry.config, key));
        }
        let secrets = || std::iter::once(&entry.config.secret).chain(&entry.config.other_secrets);
        let mut keys = secrets().flatten().map(|it| SigningKey::new(it, self.date, self.region));
        let Some(key) = keys.find(matches).map(Arc::new) else {
            if secrets().any(Option::is_none) {
                let message = "this node does not have the app's key yet; retry";
                return Err(Code::ServiceUnavailable.because(message));
            }
            return Err(Code::SignatureDoesNotMatch.because(
                "the signature does not match; check the secret key, and that the host, path and \
                 signed headers were not changed after signing",
            ));
        };
        entry.keys.insert(Arc::clone(&key));
        Ok((&entry.config, key))
    }
}

/// A verified signature.
pub struct Signature<'a> {
    pub owner: &'a BucketConfig,
    pub key: Arc<SigningKey>,
    pub timestamp: String,
    /// The seed of the signatures of chunks.
    pub value: String,
    pub is_presigned: bool,
}

/// What a request states about its signature.
struct Claim<'a> {
    credential: Credential<'a>,
    timestamp: &'a str,
    time: i64,
    /// Set for a presigned URL.
    expires: Option<u64>,
    signed_headers: &'a str,
    payload_hash: &'a str,
    signature: &'a str,
}

/// Returns `None` for an anonymous request.
pub fn authenticate<'a>(
    request: &Request,
    buckets: &'a Buckets,
    now: Timestamp,
) -> Result<Option<Signature<'a>>> {
    let in_query = request.has("X-Amz-Algorithm") || request.has("X-Amz-Signature");
    let claim = match (request.header("authorization"), in_query) {
        (Some(_), true) => {
            let message = "a request has either an Authorization header or a presigned URL";
            return Err(Code::InvalidArgument.because(message));
        }
        (Some(authorization), false) => Claim::from_header(request, authorization)?,
        (None, true) => Claim::from_query(request)?,
        (None, false) if request.has("AWSAccessKeyId") => return Err(version_2()),
        (None, false) => return Ok(None),
    };
    claim.check_time(now)?;
    claim.check_coverage(request)?;
    let (owner, key) = claim.credential.verify(buckets, |key| claim.matches(request, key))?;
    let (timestamp, value) = (claim.timestamp.to_owned(), claim.signature.to_owned());
    Ok(Some(Signature { owner, key, timestamp, value, is_presigned: in_query }))
}

pub fn version_2() -> S3Error {
    Code::InvalidRequest.because(
        "only Signature Version 4 is supported. Please use AWS4-HMAC-SHA256: set the region to \
         `rung`, or the signature version to `s3v4`",
    )
}

impl<'a> Claim<'a> {
    fn from_header(request: &'a Request, authorization: &'a str) -> Result<Self> {
        let fields = authorization.strip_prefix(ALGORITHM).ok_or_else(version_2)?;
        let malformed = |part: &str| {
            Code::AuthorizationHeaderMalformed.because(format!("{part} is missing or malformed"))
        };
        let field = |name: &str| {
            let mut fields = fields.split(',').filter_map(|field| field.trim().split_once('='));
            fields.find(|field| field.0 == name).map(|field| field.1).ok_or_else(|| malformed(name))
        };
        let credential =
            Credential::parse(field("Credential")?).ok_or_else(|| malformed("Credential"))?;
        let timestamp = request.header("x-amz-date").or_else(|| request.header("date"));
        let timestamp = timestamp.unwrap_or_default();
        let time = parse_time(timestamp, &credential).ok_or_else(|| malformed("x-amz-date"))?;
        let payload_hash = request.header(CONTENT_SHA256).ok_or_else(|| {
            Code::InvalidRequest.because("the header x-amz-content-sha256 is required")
        })?;
        let (signed_headers, signature) = (field("SignedHeaders")?, field("Signature")?);
        let expires = None;
        Ok(Self { credential, timestamp, time, expires, signed_headers, payload_hash, signature })
    }

    fn from_query(request: &'a Request) -> Result<Self> {
        let malformed = |name: &str| {
            let message = format!("{name} is missing or malformed");
            Code::AuthorizationQueryParametersError.because(message)
        };
        let field = |name: &str| request.parameter(name).ok_or_else(|| malformed(name));
        if field("X-Amz-Algorithm")? != ALGORITHM {
            return Err(version_2());
        }
        let credential = Credential::parse(field("X-Amz-Credential")?);
        let credential = credential.ok_or_else(|| malformed("X-Amz-Credential"))?;
        let timestamp = field("X-Amz-Date")?;
        let expires = decimal(field("X-Amz-Expires")?).filter(|it| *it <= MAX_EXPIRES_SECONDS);
        if expires.is_none() {
            let message = "X-Amz-Expires must be at most 604800 seconds (a week)";
            return Err(Code::AuthorizationQueryParametersError.because(message));
        }
        let payload_hash =
            request.parameter("X-Amz-Content-Sha256").or_else(|| request.header(CONTENT_SHA256));
        Ok(Self {
            time: parse_time(timestamp, &credential).ok_or_else(|| malformed("X-Amz-Date"))?,
            credential,
            timestamp,
            expires,
            signed_headers: field("X-Amz-SignedHeaders")?,
            payload_hash: payload_hash.unwrap_or(UNSIGNED_PAYLOAD),
            signature: field("X-Amz-Signature")?,
        })
    }

    fn check_time(&self, now: Timestamp) -> Result<()> {
        let age = now.as_second() - self.time;
        match self.expires {
            None if age.abs() > MAX_SKEW_SECONDS => Err(Code::RequestTimeTooSkewed.because(
                format!("the request's time differs by over 15 minutes from the node's, {now:.0}"),
            )),
            Some(_) if age < -MAX_SKEW_SECONDS => {
                Err(Code::AccessDenied.because("Request is not valid yet"))
            }
            Some(expires) if age > expires as i64 => {
                Err(Code::AccessDenied.because("Request has expired"))
            }
            _ => Ok(()),
        }
    }

    /// Otherwise the holder of a presigned PUT could add `x-amz-copy-source` and read any object.
    fn check_coverage(&self, request: &Request) -> Result<()> {
        let names = request.headers.keys().map(http::HeaderName::as_str);
        let required = names.filter(|name| name.starts_with("x-amz-") && *name != CONTENT_SHA256);
        let is_signed = |name: &str| self.signed_headers.split(';').any(|signed| signed == name);
        if let Some(name) = required.chain(["host"]).find(|name| !is_signed(name)) {
            return Err(Code::AccessDenied.because(format!("the header {name} must be signed")));
        }
        // A repeated name would multiply the size of the canonical request.
        match self.signed_headers.split(';').is_sorted_by(|a, b| a < b) {
            true => Ok(()),
            false => Err(Code::AuthorizationHeaderMalformed
                .because("SignedHeaders must be sorted and have no duplicates")),
        }
    }

    fn matches(&self, request: &Request, key: &SigningKey) -> bool {
        let names = self.signed_headers.split(';');
        let values: Vec<_> = names.clone().map(|name| joined_values(request, name)).collect();
        let headers: Vec<_> = names.zip(values.iter().map(AsRef::as_ref)).collect();
        let parameters = request.query.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let query = canonical_query(parameters.filter(|(name, _)| *name != "X-Amz-Signature"));
        let matches_path = |path: &str| {
            let (method, payload_hash) = (request.method.as_str(), self.payload_hash);
            let canonical =
                CanonicalRequest { method, path, query: &query, headers: &headers, payload_hash };
            constant_time_eq(&key.sign_request(self.timestamp, &canonical), self.signature)
        };
        // Some clients sign the path as they send it, and some proxies encode it differently.
        let (encoded, sent) = (encode_path(request.path.as_bytes()), request.uri.path());
        matches_path(&encoded) || (encoded != sent && matches_path(sent))
    }
}

fn joined_values<'a>(request: &'a Request, name: &str) -> Cow<'a, [u8]> {
    let mut values = request.headers.get_all(name).into_iter().map(http::HeaderValue::as_bytes);
    let first = Cow::Borrowed(values.next().unwrap_or_default());
    values.fold(first, |joined, value| Cow::Owned([&joined[..], b",", value].concat()))
}

/// Parses `YYYYMMDDTHHMMSSZ`, which must be on the credential's day, into Unix seconds.
fn parse_time(text: &str, credential: &Credential<'_>) -> Option<i64> {
    let time = text.strip_prefix(credential.date)?.strip_prefix('T')?.strip_suffix('Z')?;
    let (date, time) = (decimal(credential.date)?, decimal(time).filter(|_| time.len() == 6)?);
    let [month, day, hour, minute, second] =
        [date / 100, date, time / 10_000, time / 100, time].map(|number| (number % 100) as i8);
    let civil = DateTime::new((date / 10_000) as i16, month, day, hour, minute, second, 0).ok()?;
    Some(Offset::UTC.to_timestamp(civil).ok()?.as_second())
}

pub fn constant_time_eq(expected: &str, given: &str) -> bool {
    let pairs = expected.bytes().zip(given.bytes());
    let difference = pairs.fold(0, |sum, (a, b)| std::hint::black_box(sum | (a ^ b)));
    expected.len() == given.len() && difference == 0
}
