//! The URL, credentials and recovery key of a backup target.
//!
//! `ctl` needs these without the encryption and storage of `rung-repository`.

mod credentials;
mod error;
mod key;
pub mod target;

pub use self::credentials::{Credentials, parse_credentials};
pub use self::error::{AgeError, RepositoryError, s3_failure};
pub use self::key::RecoveryKey;
pub use self::target::{parse_target, refuse_url, split_s3_url};

type Result<T, E = RepositoryError> = std::result::Result<T, E>;

/// Whether a path stays below its root, and means the same in a directory and in a bucket.
pub fn is_plain_path(path: &str) -> bool {
    !path.contains(char::is_control) && path.split('/').all(|part| !matches!(part, "" | "." | ".."))
}
