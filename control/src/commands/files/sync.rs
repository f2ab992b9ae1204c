//! The sizes and modification times that `ctl files cp --sync` compares.

use std::fs;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::{SignedDuration, Timestamp};
use rung_proto::Failure;
use rung_s3_client::{Attributes, ErrorKind, ListedObject};

use super::copy::unusable;
use super::location::Location;

/// Seconds since 1970. Shared directories, rclone and s3fs use the same attribute.
const MTIME: &str = "x-amz-meta-mtime";

pub struct Version {
    size: Option<u64>,
    pub modified: Option<SystemTime>,
    /// How long an overwrite can still get the same time, so that no later run would notice it.
    pub settles_in: Option<Duration>,
    /// See [`rung_s3_client::ObjectInfo::is_private`].
    pub is_private: bool,
}

impl Version {
    pub fn matches(&self, other: &Self) -> bool {
        (self.size, self.modified) == (other.size, other.modified)
    }
}

/// The version of a file or object, if it exists. The default time of an object is `uploaded`.
pub async fn version(
    location: &Location,
    uploaded: Option<SystemTime>,
) -> Result<Option<Version>, Failure> {
    let (mut settles_in, mut is_private) = (None, false);
    let (size, modified) = match location {
        Location::Stream => (None, None),
        Location::Local(path) => match fs::metadata(path) {
            Ok(file) => (Some(file.len()), file.modified().ok().map(|it| it.max(UNIX_EPOCH))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(unusable(path)(error)),
        },
        Location::Remote(remote) => match Box::pin(remote.client.head(&remote.key)).await {
            Ok(object) => {
                is_private = object.is_private;
                let stored = stored_time(&object.attributes);
                if let (None, Some(uploaded)) = (stored, uploaded) {
                    let now = object.date.unwrap_or_else(SystemTime::now);
                    settles_in = until_settled(uploaded, now);
                }
                (object.size, stored.or(uploaded))
            }
            Err(error) if error.kind == ErrorKind::NoSuchKey => return Ok(None),
            Err(error) => return Err(remote.failed()(error)),
        },
    };
    Ok(Some(Version { size, modified, settles_in, is_private }))
}

/// Some servers list the time in milliseconds, while `Last-Modified` has only seconds.
pub fn upload_time(object: &ListedObject) -> Option<SystemTime> {
    object.last_modified.parse::<Timestamp>().ok()?.try_into().ok()
}

/// The time until the second of an upload has passed on the server, whose clock shows `now`.
fn until_settled(uploaded: SystemTime, now: SystemTime) -> Option<Duration> {
    const RESOLUTION: Duration = Duration::from_secs(1);
    let left = uploaded.checked_add(RESOLUTION)?.duration_since(now).ok()?;
    // More than this means that the clocks differ, and waiting would prove nothing.
    (left <= RESOLUTION * 2).then_some(left)
}

fn stored_time(attributes: &Attributes) -> Option<SystemTime> {
    let seconds = str::from_utf8(attributes.get(MTIME)?).ok()?;
    let duration: SignedDuration = format!("PT{seconds}S").parse().ok()?;
    UNIX_EPOCH.checked_add(duration.try_into().ok()?)
}

pub fn time_attribute(time: SystemTime) -> (String, Vec<u8>) {
    let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    (MTIME.to_owned(), format!("{}.{:09}", time.as_secs(), time.subsec_nanos()).into())
}
