//! Entry points for the fuzz targets. They panic when a property is violated.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method};
use jiff::Timestamp;
use rung_bucket::{Bucket, MAX_KEY_BYTES, MAX_PAGE, Object};
use rung_sigv4::SigningKey;

use crate::buckets::{BucketConfig, Buckets};
use crate::checksum::{Checksum, ContentMd5, Verifier};
use crate::chunked::{Decoder, SignatureChain};
use crate::conditions::{self, Selection};
use crate::error::Result;
use crate::form::Fields;
use crate::form::policy::Policy;
use crate::operations::{acl, multipart, write};
use crate::request::{Request, to_header};
use crate::{attributes, auth, unsupported};

/// An `aws-chunked` body decodes alike however it is split, and never verifies by chance.
pub fn chunked(bytes: &[u8]) {
    let whole = decode_chunked(bytes, usize::MAX, None);
    for piece_size in [1, 7] {
        assert_eq!(decode_chunked(bytes, piece_size, None), whole);
    }
    let key = Arc::new(SigningKey::new("secret", "20130524", "rung"));
    let chain = SignatureChain { key, timestamp: String::new(), previous: String::new() };
    assert!(decode_chunked(bytes, usize::MAX, Some(chain)).is_err());
}

pub(crate) fn decode_chunked(
    bytes: &[u8],
    piece_size: usize,
    chain: Option<SignatureChain>,
) -> Result<(Vec<u8>, Option<Checksum>)> {
    let (mut decoder, mut data) = (Decoder::new(chain), Vec::new());
    for mut input in bytes.chunks(piece_size).map(Bytes::copy_from_slice) {
        while let Some(piece) = decoder.decode(&mut input)? {
            data.extend_from_slice(&piece);
        }
    }
    Ok((data, decoder.finish()?))
}

/// A URL and header lines never authenticate by chance, and select only bytes that exist.
pub fn request(text: &str, bucket: Arc<dyn Bucket>) {
    let Some(request) = parse_request(Method::GET, text) else { return };
    let buckets = Buckets::new(vec![BucketConfig {
        name: "app".to_owned(),
        secret: Some("secret".to_owned()),
        other_secrets: Vec::new(),
        bucket,
        public: Vec::new(),
        honor_private_acl: false,
        domains: vec!["files.test".to_owned()],
        origins: Vec::new(),
        site: None,
    }]);
    // 20130524T000000Z, the time in the seeds.
    let now = Timestamp::constant(1_369_353_600, 0);
    assert!(!matches!(auth::authenticate(&request, &buckets, now), Ok(Some(_))));
    assert!(request.path.ends_with(buckets.target(&request).key));
    let (key, etag, attributes) = (String::new(), "e".to_owned(), [].into());
    let object = Object { key, size: 100, etag, modified_ms: 0, version: 1, attributes };
    if let Selection::Part(range) = conditions::select(&request, &object) {
        assert!(range.start < range.end && range.end <= object.size);
    }
    conditions::evaluate(&request, conditions::OF_READ, &object);
    let _ = (request.hoisted_headers(), unsupported::check(&request));
    let _ = (attributes::from_headers(&request.headers), conditions::of_write(&request));
    let _ = (Verifier::from_headers(&request.headers), ContentMd5::from_headers(&request.headers));
}

/// Parses a URL on the first line, and one header on each further line.
pub(crate) fn parse_request(method: Method, text: &str) -> Option<Request> {
    let mut lines = text.lines();
    let uri = lines.next()?.parse().ok()?;
    let headers = lines.take(100).filter_map(|line| line.split_once(':'));
    let headers = headers.filter_map(|(name, value)| to_header(name.trim(), value.trim()).ok());
    Request::new(method, uri, headers.collect::<HeaderMap>()).ok()
}

/// Accepted XML bodies and form policies are within their limits.
pub fn document(bytes: &[u8]) {
    if let Ok((keys, _)) = write::parse_delete(bytes) {
        assert!(keys.len() <= MAX_PAGE);
        assert!(keys.iter().all(|key| (1..=MAX_KEY_BYTES).contains(&key.len())));
    }
    if let Ok(parts) = multipart::parse_parts(bytes) {
        assert!(!parts.is_empty() && parts.is_sorted_by(|a, b| a.0 < b.0));
    }
    let _ = acl::parse_policy(bytes, "app");
    if let Some(policy) = Policy::from_json(bytes) {
        // No condition can name this field, because conditions are in lower case.
        let fields = Fields::from([("Extra".to_owned(), String::new())]);
        assert!(policy.check(&fields, "app", Timestamp::UNIX_EPOCH).is_err());
    }
}
