//! Errors, and what to do about each.

use std::io;
use std::path::{Path, PathBuf};

use rung_proto::{ClusterId, Code, Failure};
use rung_s3_client::{ErrorKind, S3Error};

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AgeError {
    #[error("its format is invalid")]
    Format,
    #[error("the recovery key does not decrypt it")]
    WrongKey,
    #[error("it was not written under this name with this recovery key")]
    Forged,
    #[error("it is truncated or its contents were changed")]
    Corrupt,
}

/// No variant contains a secret or any text of a key file or credentials file.
#[derive(Debug, thiserror::Error)]
pub enum RepositoryError {
    #[error("invalid recovery key: {why}")]
    InvalidKey { why: String },
    #[error("invalid credentials file: {why}")]
    InvalidCredentials { why: String },
    #[error("invalid backup target: {why}")]
    InvalidTarget { why: String },
    #[error("{name:?} is not a valid name for a backup object")]
    InvalidName { name: String },
    #[error("{url} contains no Rung backups: repository.json is missing")]
    NoRepository { url: String },
    #[error("{url} is not empty and contains no Rung backups: it has {example:?}")]
    NotEmpty { url: String, example: String },
    #[error("{url} contains the backups of another cluster, {name:?} ({cluster})")]
    OtherCluster { url: String, name: String, cluster: ClusterId },
    #[error("the recovery key does not match the backups in {url}")]
    WrongKey { url: String, recipient: String },
    #[error("the backups in {url} have format {version}, which this version cannot read")]
    NewerFormat { url: String, version: u32 },
    #[error("{url} does not list objects correctly")]
    Inconsistent { url: String },
    #[error("the backup object {name} does not exist")]
    NotFound { name: String },
    #[error("the backup object {name} is damaged or was tampered with: {why}")]
    Damaged { name: String, why: AgeError },
    #[error("the backup object {name} is larger than {max_bytes} bytes")]
    TooLarge { name: String, max_bytes: u64 },
    #[error("the backup target was opened read-only")]
    ReadOnly,
    #[error("the data for the backup object {name} could not be read: {why}")]
    Source { name: String, why: String },
    #[error("the backup directory {} does not respond", path.display())]
    Stalled { path: PathBuf },
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error(transparent)]
    S3(#[from] S3Error),
    #[error("a backup task was interrupted: {0}")]
    Interrupted(#[from] tokio::task::JoinError),
}

impl RepositoryError {
    /// Whether the target is reachable and the requested object is not in it.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound { .. })
    }

    /// Whether the target is reachable and the requested object is missing or unreadable.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::NotFound { .. } | Self::Damaged { .. } | Self::TooLarge { .. })
    }

    /// Turns the refusal of a deletion into success, since a key need not have that permission.
    pub fn ignore_denied(self) -> Result<(), Self> {
        match self {
            Self::S3(error) if error.kind == ErrorKind::Denied => Ok(()),
            other => Err(other),
        }
    }

    pub fn io(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Io { path: path.to_owned(), error }
    }
}

impl From<RepositoryError> for Failure {
    fn from(error: RepositoryError) -> Self {
        use RepositoryError as E;
        let (code, next) = match &error {
            E::S3(error) => return s3_failure(error),
            E::WrongKey { recipient, .. } => {
                return Failure::new(Code::Precondition, error.to_string())
                    .because(format_args!("they are encrypted to {}", recipient.escape_debug()))
                    .next("use the key file that `ctl backup setup` wrote for this target");
            }
            E::InvalidKey { .. } => (Code::Usage, "use the key file that `ctl backup setup` wrote"),
            E::InvalidCredentials { .. } => (
                Code::Usage,
                "write the two lines AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=...",
            ),
            E::InvalidTarget { .. } => (Code::Usage, "specify s3://BUCKET/PREFIX or a directory"),
            E::NoRepository { .. } => {
                (Code::NotFound, "check the bucket and prefix, or that the directory is mounted")
            }
            E::NotEmpty { .. } => (Code::Precondition, "choose an empty prefix or directory"),
            E::OtherCluster { .. } => (
                Code::Precondition,
                "choose an empty prefix or directory; a restored cluster needs a target of its own",
            ),
            E::NewerFormat { .. } => (Code::DataNewer, "upgrade Rung"),
            E::Inconsistent { .. } => (Code::Precondition, "choose another backup target"),
            E::NotFound { .. } => (Code::NotFound, ""),
            E::Damaged { .. } | E::TooLarge { .. } => (
                Code::ArchiveUnusable,
                "restore another point in time, or recover the object from a copy of the target",
            ),
            E::Stalled { .. } => (Code::Unreachable, "check the file server"),
            E::Io { error, .. } => match error.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                    (Code::DiskFull, "free some space there")
                }
                _ => (Code::DiskFailed, ""),
            },
            E::Source { .. } => (Code::DiskFailed, ""),
            E::InvalidName { .. } | E::ReadOnly | E::Interrupted(_) => (Code::Internal, ""),
        };
        Failure::new(code, error.to_string()).next(next)
    }
}

/// An S3 error as users see it.
pub fn s3_failure(error: &S3Error) -> Failure {
    let code = match error.kind {
        ErrorKind::Config => Code::Usage,
        ErrorKind::NoSuchBucket | ErrorKind::NoSuchKey => Code::NotFound,
        ErrorKind::ClockSkew => Code::ClockSkew,
        ErrorKind::Full => Code::DiskFull,
        ErrorKind::Throttled => Code::Overloaded,
        ErrorKind::Server | ErrorKind::Connection | ErrorKind::Timeout => Code::Unreachable,
        ErrorKind::Changed | ErrorKind::NoSuchUpload | ErrorKind::Refused => Code::Precondition,
        ErrorKind::Source => Code::DiskFailed,
        ErrorKind::WrongKeys
        | ErrorKind::Denied
        | ErrorKind::WrongRegion
        | ErrorKind::Tls
        | ErrorKind::Protocol => Code::Config,
    };
    Failure::new(code, error.kind.to_string()).because(&error.detail).next(error.kind.advice())
}
