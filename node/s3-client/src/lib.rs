//! A client for S3 services.
