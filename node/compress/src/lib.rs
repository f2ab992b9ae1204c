//! HTTP content codings: negotiation, and gzip and zstd encoders.
