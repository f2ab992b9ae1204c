//! HTTP content codings: negotiation, and gzip and zstd encoders.
//!
//! Load balancers use it for app responses, and edges for static files. It performs no I/O.

mod accept;
mod encoder;

pub use accept::AcceptEncoding;
pub use encoder::{Encoder, compress};

/// Smaller bodies fit into one packet anyway, so they are not compressed.
pub const MIN_BYTES: u64 = 1024;

/// A value of `Content-Encoding`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Coding {
    Brotli,
    Zstd,
    Gzip,
}

impl Coding {
    /// In order of preference.
    pub const ALL: [Coding; 3] = [Coding::Brotli, Coding::Zstd, Coding::Gzip];
    /// The codings that have an encoder, in order of preference.
    pub const GENERATED: [Coding; 2] = [Coding::Zstd, Coding::Gzip];

    pub fn name(self) -> &'static str {
        match self {
            Coding::Brotli => "br",
            Coding::Zstd => "zstd",
            Coding::Gzip => "gzip",
        }
    }

    /// The suffix of a precompressed file.
    pub fn suffix(self) -> &'static str {
        match self {
            Coding::Brotli => ".br",
            Coding::Zstd => ".zst",
            Coding::Gzip => ".gz",
        }
    }
}

const COMPRESSIBLE_TYPES: [&str; 15] = [
    "application/javascript",
    "application/json",
    "application/vnd.apple.mpegurl",
    "application/vnd.ms-fontobject",
    "application/wasm",
    "application/x-javascript",
    "application/x-mpegurl",
    "application/x-ndjson",
    "application/xml",
    "application/yaml",
    "font/otf",
    "font/ttf",
    "image/bmp",
    "image/vnd.microsoft.icon",
    "image/x-icon",
];

/// Whether a body with this `Content-Type` should be compressed.
///
/// Event streams are not: each would hold an encoder's memory for hours. Neither is gRPC, which
/// compresses its own messages.
pub fn is_compressible(content_type: &[u8]) -> bool {
    let essence = content_type.split(|byte| *byte == b';').next().unwrap_or_default();
    let essence = essence.trim_ascii().to_ascii_lowercase();
    if essence == b"text/event-stream" || essence.starts_with(b"application/grpc") {
        return false;
    }
    essence.starts_with(b"text/")
        || essence.ends_with(b"+json")
        || essence.ends_with(b"+xml")
        || COMPRESSIBLE_TYPES.iter().any(|known| essence == known.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_compressible_and_media_and_event_streams_are_not() {
        for yes in ["Text/HTML; charset=utf-8", "application/json", "image/svg+xml ;a=b"] {
            assert!(is_compressible(yes.as_bytes()), "{yes}");
        }
        for no in ["", "image/png", "font/woff2", "text/event-stream;a", "application/grpc+json"] {
            assert!(!is_compressible(no.as_bytes()), "{no}");
        }
    }
}
