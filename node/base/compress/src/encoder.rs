//! gzip and zstd encoders.

use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use zstd::stream::raw::CParameter;

use crate::Coding;

const STREAM_GZIP_LEVEL: u32 = 3;
const STREAM_ZSTD_LEVEL: i32 = 1;
/// A window of 128 KiB keeps a zstd encoder below 1 MiB.
const STREAM_ZSTD_WINDOW_LOG: u32 = 17;
const FILE_GZIP_LEVEL: u32 = 9;
/// Its window stays within the 8 MiB that browsers support (RFC 9659).
const FILE_ZSTD_LEVEL: i32 = 12;

/// Compresses a stream into a buffer, fast enough to run on a request thread.
pub struct Encoder(Inner);

enum Inner {
    Gzip(GzEncoder<Vec<u8>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    /// `length` is the exact size of the input, if it is known. It lets zstd allocate less.
    ///
    /// # Errors
    /// When the coding is not in [`Coding::GENERATED`], or memory is exhausted.
    pub fn new(coding: Coding, length: Option<u64>) -> io::Result<Self> {
        match coding {
            Coding::Gzip => {
                let level = Compression::new(STREAM_GZIP_LEVEL);
                Ok(Self(Inner::Gzip(GzEncoder::new(Vec::new(), level))))
            }
            Coding::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), STREAM_ZSTD_LEVEL)?;
                encoder.set_parameter(CParameter::WindowLog(STREAM_ZSTD_WINDOW_LOG))?;
                encoder.set_pledged_src_size(length)?;
                Ok(Self(Inner::Zstd(encoder)))
            }
            Coding::Brotli => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// # Errors
    /// When the input exceeds the announced length.
    pub fn write(&mut self, data: &[u8]) -> io::Result<()> {
        match &mut self.0 {
            Inner::Gzip(encoder) => encoder.write_all(data),
            Inner::Zstd(encoder) => encoder.write_all(data),
        }
    }

    /// Makes all input so far decodable from the output.
    ///
    /// # Errors
    /// When an earlier call has failed.
    pub fn flush(&mut self) -> io::Result<()> {
        match &mut self.0 {
            Inner::Gzip(encoder) => encoder.flush(),
            Inner::Zstd(encoder) => encoder.flush(),
        }
    }

    /// Ends the stream.
    ///
    /// # Errors
    /// When the input is shorter than the announced length.
    pub fn finish(&mut self) -> io::Result<()> {
        match &mut self.0 {
            Inner::Gzip(encoder) => encoder.try_finish(),
            Inner::Zstd(encoder) => encoder.do_finish(),
        }
    }

    /// The compressed bytes so far. The caller removes those that it has used.
    pub fn output(&mut self) -> &mut Vec<u8> {
        match &mut self.0 {
            Inner::Gzip(encoder) => encoder.get_mut(),
            Inner::Zstd(encoder) => encoder.get_mut(),
        }
    }
}

/// Compresses a whole file at a high level. This is too slow for a request thread.
///
/// # Errors
/// When the coding is not in [`Coding::GENERATED`], or memory is exhausted.
pub fn compress(coding: Coding, data: &[u8]) -> io::Result<Vec<u8>> {
    match coding {
        Coding::Gzip => {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::new(FILE_GZIP_LEVEL));
            encoder.write_all(data)?;
            encoder.finish()
        }
        Coding::Zstd => zstd::bulk::compress(data, FILE_ZSTD_LEVEL),
        Coding::Brotli => Err(io::ErrorKind::Unsupported.into()),
    }
}
