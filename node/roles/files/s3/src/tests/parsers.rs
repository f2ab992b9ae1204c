//! Signatures from the examples of the Amazon S3 API Reference, checksums and XML.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderMap, Method};
use jiff::Timestamp;
use rung_bucket::memory::MemoryBucket;
use rung_sigv4::SigningKey;

use super::{SECRET, config};
use crate::auth::authenticate;
use crate::buckets::Buckets;
use crate::checksum::Verifier;
use crate::chunked::SignatureChain;
use crate::error::Code;
use crate::fuzz::{self, decode_chunked, parse_request};
use crate::operations::write::parse_delete;
use crate::request::to_header;

const GET: &str = "/test.txt
host: examplebucket.s3.amazonaws.com
range: bytes=0-9
x-amz-content-sha256: e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855
x-amz-date: 20130524T000000Z
authorization: AWS4-HMAC-SHA256 Credential=app/20130524/us-east-1/s3/aws4_request,\
SignedHeaders=host;range;x-amz-content-sha256;x-amz-date,\
Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41";

const PRESIGNED: &str = "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256\
&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request\
&X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host\
&X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404
host: examplebucket.s3.amazonaws.com";

const DELETE: &str = "<?xml version='1.0'?><Delete xmlns='x'>\n<Object><Key> a&amp;&#13;\
    <![CDATA[<]]> </Key></Object><Quiet>true</Quiet></Delete>";

/// Returns whether the request is signed, `age` seconds after the time of the examples.
fn verify(request: &str, age: i64) -> Result<bool, Code> {
    let configs = ["app", "AKIAIOSFODNN7EXAMPLE"].map(|name| config(name, Arc::default()));
    let (request, buckets) =
        (parse_request(Method::GET, request).unwrap(), Buckets::new(configs.into()));
    let now = Timestamp::from_second(1_369_353_600 + age).unwrap();
    authenticate(&request, &buckets, now).map(|it| it.is_some()).map_err(|error| error.code)
}

#[test]
fn signatures_hold_only_within_their_time() {
    for (request, age, expected) in [
        (GET, 900, Ok(true)),
        (GET, 901, Err(Code::RequestTimeTooSkewed)),
        (GET, -901, Err(Code::RequestTimeTooSkewed)),
        (PRESIGNED, 86_400, Ok(true)),
        (PRESIGNED, 86_401, Err(Code::AccessDenied)),
        (PRESIGNED, -901, Err(Code::AccessDenied)),
        ("/test.txt", 0, Ok(false)),
    ] {
        assert_eq!(verify(request, age), expected, "{request} after {age} s");
    }
}

#[test]
fn changed_requests_are_refused() {
    for (request, from, to, code) in [
        (GET, "0-9", "0-8", Code::SignatureDoesNotMatch),
        (GET, "/test.txt", "/test.txt?acl", Code::SignatureDoesNotMatch),
        (GET, "db41", "db4", Code::SignatureDoesNotMatch),
        (GET, "range: ", "x-amz-meta-a: b\nrange: ", Code::AccessDenied),
        (GET, "=host;", "=", Code::AccessDenied),
        (GET, "=host;", "=host;host;", Code::AuthorizationHeaderMalformed),
        (GET, "app/20130524", "app/20130523", Code::AuthorizationHeaderMalformed),
        (GET, "/s3/", "/sts/", Code::AuthorizationHeaderMalformed),
        (GET, "=app/", "=nobody/", Code::InvalidAccessKeyId),
        (GET, "AWS4-HMAC-SHA256", "AWS", Code::InvalidRequest),
        (PRESIGNED, "86400", "86401", Code::SignatureDoesNotMatch),
        (PRESIGNED, "86400", "604801", Code::AuthorizationQueryParametersError),
        (PRESIGNED, "examplebucket", "other", Code::SignatureDoesNotMatch),
    ] {
        assert_eq!(verify(&request.replace(from, to), 0), Err(code), "{to}");
    }
}

fn chain(seed: &str) -> Option<SignatureChain> {
    let key = Arc::new(SigningKey::new(SECRET, "20130524", "us-east-1"));
    Some(SignatureChain { key, timestamp: "20130524T000000Z".into(), previous: seed.into() })
}

fn chunks([first, second, last]: [&str; 3]) -> String {
    format!(
        "10000;chunk-signature={first}\r\n{}\r\n400;chunk-signature={second}\r\n{}\r\n\
         0;chunk-signature={last}\r\n",
        "a".repeat(0x10000),
        "a".repeat(0x400)
    )
}

#[test]
fn signed_chunks_are_verified() {
    let seed = "4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9";
    let body = chunks([
        "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648",
        "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497",
        "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9",
    ]) + "\r\n";
    let decode = |body: &str, size| decode_chunked(body.as_bytes(), size, chain(seed));
    for size in [1, 100, usize::MAX] {
        assert_eq!(decode(&body, size), Ok((vec![b'a'; 66_560], None)));
    }
    let changed = decode(&body.replacen("aaaa", "aaab", 1), 100);
    assert_eq!(changed.unwrap_err().code, Code::SignatureDoesNotMatch);
    let truncated = decode(&body[..body.rfind("0;chunk").unwrap()], 100);
    assert_eq!(truncated.unwrap_err().code, Code::IncompleteBody);
}

#[test]
fn a_signed_trailer_is_verified() {
    let seed = "106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e";
    let unsigned = chunks([
        "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2",
        "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7",
        "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992",
    ]) + "x-amz-checksum-crc32c:sOO8/Q==\r\n";
    let signature = "d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435";
    let body = format!("{unsigned}x-amz-trailer-signature:{signature}\r\n\r\n");
    let decode = |body: &str| decode_chunked(body.as_bytes(), 999, chain(seed));
    assert_eq!(decode(&body).unwrap().1.unwrap().value, "sOO8/Q==");
    let changed = decode(&body.replace("sOO8", "AAAA"));
    assert_eq!(changed.unwrap_err().code, Code::SignatureDoesNotMatch);
    assert_eq!(decode(&unsigned).unwrap_err().code, Code::MalformedTrailerError);
}

#[test]
fn checksums_have_their_standard_check_values() {
    for (algorithm, check) in [
        ("crc32", &0xcbf4_3926_u32.to_be_bytes()[..]),
        ("crc32c", &0xe306_9283_u32.to_be_bytes()[..]),
        ("crc64nvme", &0xae8b_1486_0a79_9888_u64.to_be_bytes()[..]),
    ] {
        let name = format!("x-amz-checksum-{algorithm}");
        let headers = HeaderMap::from_iter(to_header(&name, &BASE64_STANDARD.encode(check)));
        for (data, is_valid) in [("123456789", true), ("123456780", false)] {
            let mut verifier = Verifier::from_headers(&headers).unwrap().unwrap();
            verifier.update(data.as_bytes());
            assert_eq!(verifier.verify(None).is_ok(), is_valid, "{algorithm}");
        }
    }
}

#[test]
fn xml_retains_white_space_and_is_bounded() {
    assert_eq!(parse_delete(DELETE.as_bytes()), Ok((vec![" a&\r< ".to_owned()], true)));
    let object = "<Object><Key>a</Key></Object>";
    for body in [
        format!("<Delete>{}</Delete>", object.repeat(1001)),
        format!("<Delete>{object}{}{}</Delete>", "<a>".repeat(9), "</a>".repeat(9)),
        format!("<!DOCTYPE Delete><Delete>{object}</Delete>"),
        format!("<Delete>{object}&unknown;</Delete>"),
        format!("<Delete>{object}"),
        format!("<Other>{object}</Other>"),
    ] {
        assert_eq!(parse_delete(body.as_bytes()).unwrap_err().code, Code::MalformedXML, "{body}");
    }
}

#[test]
fn the_properties_of_the_fuzz_targets_hold_for_every_changed_byte() {
    let bucket = Arc::new(MemoryBucket::new());
    let chunked = "3\r\nabc\r\n0\r\nx-amz-checksum-crc32:NSRBwg==\r\n\r\n";
    let policy = r#"{"expiration":"2030-01-01T00:00:00Z","conditions":[["eq","$key","a"]]}"#;
    for seed in [GET, PRESIGNED, DELETE, chunked, policy] {
        for at in 0..seed.len() {
            for replacement in ["", "é", "9", "\n", "/"] {
                let text = format!("{}{replacement}{}", &seed[..at], &seed[at + 1..]);
                fuzz::request(&text, bucket.clone());
                fuzz::chunked(text.as_bytes());
                fuzz::document(text.as_bytes());
            }
        }
    }
}
