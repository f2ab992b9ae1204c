//! `Content-MD5` and the `x-amz-checksum-*` family.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use crc::{CRC_32_ISCSI, CRC_64_NVME, Crc, Table};
use http::HeaderMap;
use ring::digest;

use crate::error::{Code, Result, S3Error};
use crate::request::header;

const PREFIX: &str = "x-amz-checksum-";

static CRC32C: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);
static CRC64NVME: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_NVME);

enum Hasher {
    Crc32(crc32fast::Hasher),
    Crc32c(crc::Digest<'static, u32, Table<16>>),
    Crc64Nvme(crc::Digest<'static, u64, Table<16>>),
    Sha(Box<digest::Context>),
}

impl Hasher {
    fn for_header(name: &str) -> Option<Self> {
        let sha = |algorithm| Self::Sha(Box::new(digest::Context::new(algorithm)));
        Some(match name.strip_prefix(PREFIX)? {
            "crc32" => Self::Crc32(crc32fast::Hasher::new()),
            "crc32c" => Self::Crc32c(CRC32C.digest()),
            "crc64nvme" => Self::Crc64Nvme(CRC64NVME.digest()),
            "sha1" => sha(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            "sha256" => sha(&digest::SHA256),
            _ => return None,
        })
    }

    fn finish(self) -> String {
        match self {
            Self::Crc32(crc) => BASE64_STANDARD.encode(crc.finalize().to_be_bytes()),
            Self::Crc32c(crc) => BASE64_STANDARD.encode(crc.finalize().to_be_bytes()),
            Self::Crc64Nvme(crc) => BASE64_STANDARD.encode(crc.finalize().to_be_bytes()),
            Self::Sha(context) => BASE64_STANDARD.encode(context.finish()),
        }
    }
}

/// A verified checksum, as a header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checksum {
    pub name: String,
    pub value: String,
}

/// Computes the checksum that a request has in a header or announces for its trailer.
pub struct Verifier {
    name: String,
    /// `None` if it comes in the trailer.
    expected: Option<String>,
    hasher: Hasher,
}

impl Verifier {
    pub fn from_headers(headers: &HeaderMap) -> Result<Option<Self>> {
        let trailer = header(headers, "x-amz-trailer").map(|it| it.trim().to_ascii_lowercase());
        let mut names = value_headers(headers).chain(trailer.as_deref());
        let Some(name) = names.next() else { return Ok(None) };
        if names.next().is_some() {
            return Err(Code::InvalidRequest.because("a request has at most one x-amz-checksum-*"));
        }
        let hasher = Hasher::for_header(name).ok_or_else(|| S3Error::not_implemented(name))?;
        let expected = header(headers, name).map(str::to_owned);
        Ok(Some(Self { name: name.to_owned(), expected, hasher }))
    }

    pub fn update(&mut self, data: &[u8]) {
        match &mut self.hasher {
            Hasher::Crc32(crc) => crc.update(data),
            Hasher::Crc32c(crc) => crc.update(data),
            Hasher::Crc64Nvme(crc) => crc.update(data),
            Hasher::Sha(context) => context.update(data),
        }
    }

    pub fn verify(self, trailer: Option<Checksum>) -> Result<Checksum> {
        let Self { name, expected, hasher } = self;
        let expected = match (expected, trailer) {
            (Some(expected), None) => expected,
            (None, Some(trailer)) if trailer.name == name => trailer.value,
            _ => return Err(wrong_trailer()),
        };
        let value = hasher.finish();
        if value != expected {
            let message = format!("{name} is {expected}, but the received body has {value}");
            return Err(Code::BadDigest.because(message));
        }
        Ok(Checksum { name, value })
    }
}

pub fn wrong_trailer() -> S3Error {
    Code::MalformedTrailerError.because("the trailer must be the one that x-amz-trailer names")
}

/// The names of the headers that hold a checksum.
pub fn value_headers(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    headers.keys().map(http::HeaderName::as_str).filter(|name| {
        name.strip_prefix(PREFIX).is_some_and(|it| !matches!(it, "algorithm" | "mode" | "type"))
    })
}

pub fn is_of_empty_body(name: &str, value: &str) -> bool {
    Hasher::for_header(name).is_some_and(|hasher| hasher.finish() == value)
}

/// The `Content-MD5` of a request, if it has one.
pub struct ContentMd5(Option<[u8; 16]>);

impl ContentMd5 {
    pub fn from_headers(headers: &HeaderMap) -> Result<Self> {
        let Some(text) = header(headers, "content-md5") else { return Ok(Self(None)) };
        match BASE64_STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok()) {
            None => Err(Code::InvalidDigest.because("Content-MD5 must be 16 bytes in base64")),
            md5 => Ok(Self(md5)),
        }
    }

    pub fn verify(&self, md5: [u8; 16]) -> Result<()> {
        match self.0.is_none_or(|expected| expected == md5) {
            true => Ok(()),
            false => Err(Code::BadDigest.because("Content-MD5 does not match the received body")),
        }
    }
}
