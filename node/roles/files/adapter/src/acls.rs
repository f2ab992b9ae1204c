//! Finds the objects that an app's next release would hide by honoring their ACLs.

use std::time::Duration;

use rung_bucket::{Bucket, BucketError, ListQuery, MAX_PAGE};
use rung_control_plane::state::{AppRecord, StoreKind};
use tokio::time::{Instant, timeout_at};

use crate::FilesRole;

/// Below the deadline of an admin request.
const SEARCH_TIME: Duration = Duration::from_secs(4);

/// The first prefix that has an object with a private ACL, or that could not be searched in time.
pub async fn find_private(role: &FilesRole, app: &str, prefixes: Vec<String>) -> Option<String> {
    let state = role.host.control.state();
    let section = state.apps.get(app).and_then(AppRecord::bucket);
    if section.is_some_and(|it| it.honor_private_acl == Some(true))
        || !state.databases.contains_key(&StoreKind::Files.name_for(app))
    {
        return None;
    }
    let (bucket, deadline) = (role.files.bucket(app), Instant::now() + SEARCH_TIME);
    for prefix in prefixes {
        if !matches!(timeout_at(deadline, has_private(&*bucket, &prefix)).await, Ok(Ok(false))) {
            return Some(prefix);
        }
    }
    None
}

async fn has_private(bucket: &dyn Bucket, prefix: &str) -> Result<bool, BucketError> {
    let mut next = Some(String::new());
    while let Some(after) = next {
        let (prefix, delimiter) = (prefix.to_owned(), String::new());
        let page = bucket.list(ListQuery { prefix, delimiter, after, max: MAX_PAGE }).await?;
        if page.objects.iter().any(rung_s3::is_private) {
            return Ok(true);
        }
        next = page.next;
    }
    Ok(false)
}
