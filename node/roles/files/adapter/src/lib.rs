//! The role files on a node: buckets, the S3 port and shared directories.
