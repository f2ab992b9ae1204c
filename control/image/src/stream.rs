//! Readers that decompress and verify.

use std::fmt::{self, Write};
use std::io::{self, Read};

use ring::digest::{Algorithm, Context, SHA256, SHA512};
use serde::Deserialize;

use crate::ImageError;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// An OCI digest such as `sha256:…`. It is safe to use in a path or URL.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct OciDigest(String);

#[derive(Debug, thiserror::Error)]
#[error("expected a SHA-256 or SHA-512 digest")]
pub(crate) struct InvalidDigest;

impl TryFrom<String> for OciDigest {
    type Error = InvalidDigest;

    fn try_from(text: String) -> Result<Self, InvalidDigest> {
        let (name, hex) = text.split_once(':').ok_or(InvalidDigest)?;
        let is_hex = hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        match (name, hex.len()) {
            ("sha256", 64) | ("sha512", 128) if is_hex => Ok(Self(text)),
            _ => Err(InvalidDigest),
        }
    }
}

impl fmt::Display for OciDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl OciDigest {
    fn algorithm(&self) -> (&'static str, &'static Algorithm) {
        if self.0.starts_with("sha512") { ("sha512", &SHA512) } else { ("sha256", &SHA256) }
    }

    pub fn verify(&self, bytes: &[u8]) -> Result<(), ImageError> {
        Verified::new(bytes, self).finish()
    }
}

/// Hashes all that is read through it.
pub(crate) struct Verified<'a, R> {
    inner: R,
    expected: &'a OciDigest,
    hash: Context,
}

impl<'a, R: Read> Verified<'a, R> {
    pub fn new(inner: R, expected: &'a OciDigest) -> Self {
        Self { inner, expected, hash: Context::new(expected.algorithm().1) }
    }

    /// Reads the remaining bytes and compares the digest.
    pub fn finish(mut self) -> Result<(), ImageError> {
        io::copy(&mut self, &mut io::sink()).map_err(ImageError::from_read)?;
        let mut actual = format!("{}:", self.expected.algorithm().0);
        for byte in self.hash.finish().as_ref() {
            let _ = write!(actual, "{byte:02x}");
        }
        if actual == self.expected.0 {
            return Ok(());
        }
        Err(ImageError::Digest { expected: self.expected.to_string(), actual })
    }
}

impl<R: Read> Read for Verified<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hash.update(&buffer[..count]);
        Ok(count)
    }
}

pub(crate) fn is_compressed(start: &[u8]) -> bool {
    start.starts_with(&GZIP_MAGIC) || start.starts_with(&ZSTD_MAGIC)
}

/// Detects gzip and zstd by content, because `docker save` records no media types.
pub(crate) fn decompress<'a>(mut input: impl Read + 'a) -> Result<Box<dyn Read + 'a>, ImageError> {
    let mut start = Vec::new();
    input.by_ref().take(4).read_to_end(&mut start).map_err(ImageError::from_read)?;
    let (is_gzip, is_zstd) = (start.starts_with(&GZIP_MAGIC), start == ZSTD_MAGIC);
    let input = io::Cursor::new(start).chain(input);
    Ok(if is_gzip {
        Box::new(flate2::read::MultiGzDecoder::new(input))
    } else if is_zstd {
        Box::new(zstd::Decoder::new(input).map_err(ImageError::from_read)?)
    } else {
        Box::new(input)
    })
}

/// Copies to a temporary file, and distinguishes errors of the input from those of the disk.
pub(crate) fn spool(mut input: impl Read, out: &mut impl io::Write) -> Result<u64, ImageError> {
    let (mut buffer, mut total) = ([0; 32 * 1024], 0);
    loop {
        let count = input.read(&mut buffer).map_err(ImageError::from_read)?;
        if count == 0 {
            return Ok(total);
        }
        out.write_all(&buffer[..count]).map_err(ImageError::Spool)?;
        total += count as u64;
    }
}
