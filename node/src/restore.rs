//! The flags of `rungd --restore`, and the checks that precede any change of the data directory.

use std::path::{Path, PathBuf};

use clap::Args;
use rung_backup::{ListRanges, Recovery, RecoveryOptions};
use rung_proto::api::Engine;
use rung_proto::{Code, Failure};

const LIST_RANGES: ListRanges = |engine, folder| {
    Box::pin(async move {
        match engine {
            Engine::Embedded => rung_storage::offsite::ranges(&folder).await,
            Engine::Postgres => rung_postgres::restorable_ranges(&folder).await.map_err(|error| {
                Failure::new(Code::Unreachable, "a backup cannot be listed").because(error)
            }),
        }
    })
};

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Disaster recovery")]
pub struct RestoreOptions {
    /// Create a new cluster from the backups at s3://BUCKET/PREFIX or in a directory. Resumes an
    /// interrupted restore, and has no effect after a complete one
    #[arg(long, value_name = "TARGET", requires = "key", conflicts_with = "join")]
    restore: Option<String>,
    /// File with the recovery key from `ctl backup setup`
    #[arg(long, value_name = "FILE", requires = "restore")]
    key: Option<PathBuf>,
    /// URL of the S3 service [default: AWS]
    #[arg(long, value_name = "URL", requires = "restore")]
    endpoint: Option<String>,
    /// Region of the bucket
    #[arg(long, requires = "restore")]
    region: Option<String>,
    /// AWS credentials file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY as NAME=value lines
    #[arg(long, value_name = "FILE", requires = "restore")]
    credentials_file: Option<PathBuf>,
    /// Point in time to restore, such as 2026-11-29T12:00:00Z [default: latest]
    #[arg(long, value_name = "TIME", requires = "restore", value_parser = parse_point)]
    at: Option<Point>,
}

/// Milliseconds since 1970, or `None` for the latest point.
#[derive(Clone, Copy, Debug)]
struct Point(Option<u64>);

fn parse_point(text: &str) -> Result<Point, &'static str> {
    if text == "latest" {
        return Ok(Point(None));
    }
    let time = text.parse::<jiff::Timestamp>().ok();
    let ms = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    ms.map(|ms| Point(Some(ms))).ok_or("expected latest, or a time such as 2026-11-29T12:00:00Z")
}

impl RestoreOptions {
    /// What is left to restore into a data directory.
    ///
    /// # Errors
    /// See [`Recovery::prepare`].
    pub fn prepare(&self, data: &Path) -> Result<Option<Recovery>, Failure> {
        let Self { restore, key, endpoint, region, credentials_file, at } = self.clone();
        let options = restore.zip(key).map(|(target, key_file)| RecoveryOptions {
            target,
            endpoint,
            region,
            credentials_file,
            key_file,
            at_ms: at.and_then(|point| point.0),
            list_ranges: LIST_RANGES,
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| {
            Failure::new(Code::Internal, "a runtime could not start").because(error)
        })?;
        runtime.block_on(Recovery::prepare(data, options.as_ref()))
    }
}
