//! The S3 API of buckets.
