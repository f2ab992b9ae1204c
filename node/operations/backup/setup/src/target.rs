//! The URL or path of a target.

use std::path::{Path, PathBuf};

use rung_api::BackupTarget;
use rung_proto::{Code, Failure};
use rung_s3_client::{Client, Config};

use crate::{RepositoryError, Result, is_plain_path};

/// Splits `s3://BUCKET/KEY` into the bucket and the key, which may be empty.
pub fn split_s3_url(url: &str) -> Option<(&str, &str)> {
    let (_, rest) = url.split_once("://").filter(|(it, _)| it.eq_ignore_ascii_case("s3"))?;
    Some(rest.split_once('/').unwrap_or((rest, "")))
}

/// Validates and normalizes a target. A directory becomes absolute.
pub fn parse_target(
    url: &str,
    endpoint: Option<&str>,
    region: Option<&str>,
) -> Result<BackupTarget> {
    let Some((bucket, prefix)) = split_s3_url(url) else {
        if url.contains("://") || url.to_ascii_lowercase().starts_with("s3:") {
            return Err(invalid(
                "a URL must start with s3://; the service's URL goes in --endpoint",
            ));
        }
        if endpoint.is_some() || region.is_some() {
            return Err(invalid("--endpoint and --region apply only to s3:// targets"));
        }
        let path = std::path::absolute(url).map_err(|error| invalid(&error.to_string()))?;
        let path: PathBuf = path.components().collect();
        let url = path.to_str().ok_or_else(|| invalid("the directory's path is not UTF-8"))?;
        return Ok(BackupTarget { url: url.to_owned(), endpoint: None, region: None });
    };
    let url = match prefix.trim_end_matches('/') {
        "" => format!("s3://{bucket}"),
        prefix if is_plain_path(prefix) => format!("s3://{bucket}/{prefix}"),
        _ => return Err(invalid("the prefix contains `//`, `.`, `..` or a control character")),
    };
    let endpoint = endpoint.map(|endpoint| endpoint.trim_end_matches('/').to_owned());
    let target = BackupTarget { url, endpoint, region: region.map(str::to_owned) };
    Client::new(client_config(&target, bucket))?;
    Ok(target)
}

/// The configuration without its keys.
pub fn client_config(target: &BackupTarget, bucket: &str) -> Config {
    let (endpoint, region) = (target.endpoint.clone(), target.region.clone());
    Config { bucket: bucket.to_owned(), endpoint, region, ..Config::default() }
}

pub fn invalid(why: &str) -> RepositoryError {
    RepositoryError::InvalidTarget { why: why.to_owned() }
}

/// Refuses a URL where only a local path works. It would name a folder such as `s3:`.
pub fn refuse_url(path: &Path) -> Result<(), Failure> {
    let text = path.to_string_lossy();
    let is_scheme = |it: &str| it.chars().all(|c| c.is_ascii_alphanumeric() || c == '+');
    match text.split_once("://") {
        // The rest is not quoted, because it may contain a password.
        Some((scheme, _)) if is_scheme(scheme) => {
            Err(Failure::new(Code::Usage, format!("expected a local path, got {scheme}://..."))
                .next("for backups in an S3 bucket, run `ctl backup setup s3://BUCKET/PREFIX`"))
        }
        _ => Ok(()),
    }
}
