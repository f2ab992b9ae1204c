//! Serves a key prefix of a bucket as a directory.
