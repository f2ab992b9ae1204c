//! Encrypted and authenticated objects in a bucket or a directory.
