//! Decides which objects `ctl files cp` stores with a private ACL.

use futures_util::{StreamExt, stream};
use rung_proto::Failure;
use rung_s3_client::ErrorKind;

use super::location::{Location, Remote};
use crate::args::CopyArguments;

const PARALLEL_REQUESTS: usize = 16;
/// The objects that are examined in each folder above the source.
const SAMPLE_OBJECTS: usize = 200;

#[derive(Clone, Copy)]
pub enum Acls {
    Ignored,
    /// Only the ACL that Rung reports with an object counts.
    Reported,
    /// An outside service publishes objects by their ACLs, so each one is queried.
    Queried,
}

impl Acls {
    /// A bucket that is public by policy shows every object as private, so its ACLs count only if
    /// some object is `public-read`.
    pub async fn new(
        from: &Location,
        to: &Location,
        args: &CopyArguments,
    ) -> Result<Self, Failure> {
        let (Location::Remote(from), Location::Remote(_), false) = (from, to, args.no_acl) else {
            return Ok(Self::Ignored);
        };
        if !from.is_outside() {
            return Ok(Self::Reported);
        }
        let source = if args.recursive { from.folder() } else { from.clone() };
        let mut searches = vec![(source.key.clone(), if args.recursive { usize::MAX } else { 1 })];
        let ends = source.key.rmatch_indices('/').map(|(at, _)| at + 1).chain([0]);
        let parents = ends.filter(|end| *end < source.key.len());
        searches.extend(parents.map(|end| (source.key[..end].to_owned(), SAMPLE_OBJECTS)));
        for (prefix, max) in searches {
            if has_public_object(&from.with_key(prefix), max).await? {
                return Ok(Self::Queried);
            }
        }
        Ok(Self::Reported)
    }

    /// `is_reported` is [`rung_s3_client::ObjectInfo::is_private`].
    pub async fn is_private(self, source: &Location, is_reported: bool) -> Result<bool, Failure> {
        Ok(match (self, source) {
            (Self::Ignored, _) => false,
            (Self::Queried, Location::Remote(object)) if !is_reported => {
                !is_public_read(object).await?.unwrap_or_default()
            }
            _ => is_reported,
        })
    }
}

/// Examines up to `max` objects below a prefix.
async fn has_public_object(prefix: &Remote, mut max: usize) -> Result<bool, Failure> {
    let mut listing = prefix.list(false);
    while max > 0 {
        let page = match listing.page().await {
            // The keys may be limited to some objects. The copy reports it if it needs the listing.
            Err(error) if error.kind == ErrorKind::Denied => None,
            page => page.map_err(prefix.failed())?,
        };
        let Some(mut page) = page else { break };
        page.objects.truncate(max);
        max -= page.objects.len();
        let objects = stream::iter(page.objects).map(|it| prefix.with_key(it.key));
        let queries = objects.map(|object| async move { is_public_read(&object).await });
        let mut results = queries.buffer_unordered(PARALLEL_REQUESTS);
        while let Some(result) = results.next().await {
            match result? {
                Some(false) => {}
                found => return Ok(found.is_some()),
            }
        }
    }
    Ok(false)
}

/// `None` if the service has no ACLs.
async fn is_public_read(object: &Remote) -> Result<Option<bool>, Failure> {
    match Box::pin(object.client.is_public_read(&object.key)).await {
        Ok(is_public) => Ok(Some(is_public)),
        Err(error) if error.kind == ErrorKind::NoSuchKey => Ok(Some(false)),
        Err(error) if error.kind == ErrorKind::Refused => Ok(None),
        Err(error) => Err(object.failed()(error).next(
            "allow these keys to read ACLs (s3:GetObjectAcl), or add --no-acl, with which every \
             copy below a public prefix is public",
        )),
    }
}
