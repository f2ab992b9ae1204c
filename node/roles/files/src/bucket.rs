//! The [`Bucket`] trait: validates arguments and turns them into requests.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use md5::{Digest, Md5};
use rung_bucket::{
    Attributes, Body, Bucket, BucketError, Condition, Content, FileId, FileStore, FileWrite,
    ListQuery, Listing, LockChange, MAX_ATTRIBUTE_BYTES, MAX_KEY_BYTES, MAX_PAGE, MAX_PARTS,
    NewObject, Object, Opened, Outcome, Part, Staged, Upload,
};
use rung_proto::encoding;
use tracing::Instrument;

use crate::blob::reader::ObjectContent;
use crate::files::Files;
use crate::protocol::{Mutation, NewContent, Query, Refusal, Request, Response, expect_response};
use crate::state::BucketState;

const MAX_ETAG_BYTES: usize = 128;
/// The slowest rate at which a new voter is expected to fetch a staged blob.
const MIN_BYTES_PER_SECOND: u64 = 10 << 20;

pub(crate) struct ReplicatedBucket {
    pub files: Files,
    pub app: String,
}

fn require(holds: bool, why: &str) -> Result<(), BucketError> {
    if holds { Ok(()) } else { Err(BucketError::InvalidArgument(why.to_owned())) }
}

fn check_key(key: &str) -> Result<(), BucketError> {
    if (1..=MAX_KEY_BYTES).contains(&key.len()) { Ok(()) } else { Err(BucketError::InvalidKey) }
}

pub(crate) fn check_object(
    key: &str,
    attributes: &Attributes,
    etag: Option<&String>,
) -> Result<(), BucketError> {
    check_key(key)?;
    let bytes: usize = attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
    require(bytes <= MAX_ATTRIBUTE_BYTES, "an object's headers are limited to 8 KiB")?;
    require(etag.is_none_or(|etag| etag.len() <= MAX_ETAG_BYTES), "the ETag is too long")
}

fn check(mutation: &Mutation) -> Result<(), BucketError> {
    match mutation {
        Mutation::Put(new, _) | Mutation::Import(new, _) | Mutation::Copy { to: new, .. } => {
            check_object(&new.key, &new.attributes, new.etag.as_ref())
        }
        Mutation::CreateUpload(key, attributes) => check_object(key, attributes, None),
        Mutation::Delete(keys, _) => {
            require(keys.len() <= MAX_PAGE, "a delete is limited to 1,000 keys")
        }
        Mutation::Rename { to, .. } => check_key(to),
        Mutation::RenamePrefix { from, to } => {
            require(from.ends_with('/') && to.ends_with('/'), "a prefix must end in `/`")?;
            require(!to.starts_with(from), "a prefix cannot be moved into itself")
        }
        Mutation::PutPart { number, .. } => {
            require((1..=MAX_PARTS).contains(number), "part numbers range from 1 to 10,000")
        }
        Mutation::CompleteUpload { parts, .. } => {
            require(!parts.is_empty(), "an upload needs at least one part")?;
            require(parts.is_sorted_by(|a, b| a.0 < b.0), "parts must be in ascending order")
        }
        _ => Ok(()),
    }
}

pub(crate) fn staged_content(staged: &Staged) -> Result<NewContent, BucketError> {
    encoding::decode(&staged.handle)
        .map_err(|_| BucketError::InvalidArgument("the content is from another bucket".to_owned()))
}

pub(crate) fn hex(md5: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(md5))
}

impl BucketState {
    /// Commits staged content. If the voters have changed, the new ones fetch it first.
    pub async fn commit(
        self: &Arc<Self>,
        mut content: NewContent,
        mutation: impl Fn(NewContent) -> Mutation,
    ) -> Result<Response, BucketError> {
        let first = mutation(content.clone());
        check(&first)?;
        let mut reply = self.mutate(first).await;
        if let Err(Refusal::TooFewHolders(members)) = &reply {
            for (blob, holders) in &mut content.blobs {
                let transfer = Duration::from_secs(blob.size / MIN_BYTES_PER_SECOND);
                let (request, timeout) = (&Request::Fetch(*blob), self.limits().request_timeout);
                let lacking = members.voters.difference(holders).filter(|node| self.is_up(**node));
                let fetched = join_all(lacking.map(|&node| async move {
                    self.send(node, request, timeout + transfer).await.ok().map(|_| node)
                }));
                let fetched = fetched.await;
                holders.extend(fetched.into_iter().flatten());
            }
            reply = self.mutate(mutation(content.clone())).await;
        }
        let response = reply?;
        for (blob, _) in &content.blobs {
            self.staged.lock().remove(&blob.id);
        }
        Ok(response)
    }
}

impl ReplicatedBucket {
    /// Runs an operation in a span, on the bucket that has the app's name now.
    fn run<'a, T, F>(
        &'a self,
        operation: &'static str,
        work: impl FnOnce(Arc<BucketState>) -> F + Send + 'a,
    ) -> Outcome<'a, T>
    where
        F: Future<Output = Result<T, BucketError>> + Send + 'a,
    {
        let span = tracing::debug_span!("bucket", app = %self.app, operation);
        async move {
            let state = self.files.state(&self.app).await?;
            work(state).await
        }
        .instrument(span)
        .boxed()
    }

    fn query(&self, operation: &'static str, query: Query) -> Outcome<'_, Response> {
        self.run(operation, |state| async move { state.query(query).await })
    }

    fn mutate(&self, operation: &'static str, mutation: Mutation) -> Outcome<'_, Response> {
        self.run(operation, |state| async move {
            check(&mutation)?;
            Ok(state.mutate(mutation).await?)
        })
    }
}

/// Maps the future of a response to the value in the expected variant.
macro_rules! extract {
    ($future:expr) => {
        $future.map(|response| response.map(drop)).boxed()
    };
    ($future:expr, $variant:ident) => {
        $future.map(|response| expect_response!(response?, Response::$variant(it) => it)).boxed()
    };
}

fn opened(state: Arc<BucketState>, response: Response) -> Result<Option<Opened>, BucketError> {
    let found = expect_response!(response, Response::Opened(found) => found)?;
    Ok(found.map(|(object, extents)| (object, Arc::new(ObjectContent { state, extents }) as _)))
}

impl Bucket for ReplicatedBucket {
    fn head<'a>(&'a self, key: &'a str) -> Outcome<'a, Option<Object>> {
        extract!(self.query("head", Query::Head(key.to_owned())), Head)
    }

    fn open<'a>(&'a self, key: &'a str) -> Outcome<'a, Option<(Object, Arc<dyn Content>)>> {
        self.run("open", move |state| async move {
            let response = state.query(Query::Open(key.to_owned())).await?;
            opened(state, response)
        })
    }

    fn list(&self, query: ListQuery) -> Outcome<'_, Listing> {
        extract!(self.query("list", Query::List(query)), Listing)
    }

    fn stage<'a>(&'a self, size: u64, body: Body<'a>) -> Outcome<'a, Staged> {
        self.run("stage", move |state| async move { state.stage(size, body).await })
    }

    fn put(&self, mut object: NewObject, content: Staged) -> Outcome<'_, Object> {
        object.etag.get_or_insert_with(|| hex(content.md5));
        let put = self.run("put", |state| async move {
            let put = |content| Mutation::Put(object.clone(), content);
            state.commit(staged_content(&content)?, put).await
        });
        extract!(put, Object)
    }

    fn copy<'a>(&'a self, from: &'a str, version: u64, to: NewObject) -> Outcome<'a, Object> {
        extract!(self.mutate("copy", Mutation::Copy { from: from.to_owned(), version, to }), Object)
    }

    fn delete(&self, mut keys: Vec<String>, condition: Condition) -> Outcome<'_, ()> {
        keys.sort_unstable();
        keys.dedup();
        extract!(self.mutate("delete", Mutation::Delete(keys, condition)))
    }

    fn rename<'a>(&'a self, from: &'a str, to: &'a str, condition: Condition) -> Outcome<'a, ()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        extract!(self.mutate("rename", Mutation::Rename { from, to, condition }))
    }

    fn rename_prefix<'a>(&'a self, from: &'a str, to: &'a str) -> Outcome<'a, ()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        extract!(self.mutate("rename_prefix", Mutation::RenamePrefix { from, to }))
    }

    fn remove_prefix<'a>(&'a self, prefix: &'a str) -> Outcome<'a, ()> {
        extract!(self.mutate("remove_prefix", Mutation::RemovePrefix(prefix.to_owned())))
    }

    fn create_upload<'a>(&'a self, key: &'a str, attributes: Attributes) -> Outcome<'a, Upload> {
        let mutation = Mutation::CreateUpload(key.to_owned(), attributes);
        extract!(self.mutate("create_upload", mutation), Upload)
    }

    fn put_part<'a>(
        &'a self,
        upload: (&'a str, &'a str),
        number: u32,
        content: Staged,
    ) -> Outcome<'a, Part> {
        let put = self.run("put_part", move |state| async move {
            let md5 = content.md5;
            let put = |content| Mutation::PutPart {
                upload: upload.into(),
                number,
                etag: hex(md5),
                content,
            };
            state.commit(staged_content(&content)?, put).await
        });
        extract!(put, Part)
    }

    fn complete_upload<'a>(
        &'a self,
        upload: (&'a str, &'a str),
        parts: Vec<(u32, String)>,
        condition: Condition,
    ) -> Outcome<'a, Object> {
        let mutation = Mutation::CompleteUpload { upload: upload.into(), parts, condition };
        extract!(self.mutate("complete_upload", mutation), Object)
    }

    fn abort_upload<'a>(&'a self, upload: (&'a str, &'a str)) -> Outcome<'a, ()> {
        extract!(self.mutate("abort_upload", Mutation::AbortUpload(upload.into())))
    }

    fn list_parts<'a>(
        &'a self,
        upload: (&'a str, &'a str),
        after: u32,
        max: usize,
    ) -> Outcome<'a, Vec<Part>> {
        extract!(
            self.query("list_parts", Query::Parts { upload: upload.into(), after, max }),
            Parts
        )
    }

    fn list_uploads<'a>(
        &'a self,
        prefix: &'a str,
        after: (&'a str, &'a str),
        max: usize,
    ) -> Outcome<'a, Vec<Upload>> {
        let query = Query::Uploads { prefix: prefix.to_owned(), after: after.into(), max };
        extract!(self.query("list_uploads", query), Uploads)
    }
}

impl FileStore for ReplicatedBucket {
    fn free_bytes(&self) -> Outcome<'_, Option<u64>> {
        self.run("free_bytes", |state| async move {
            let Some(quota) = state.settings().quota else { return Ok(None) };
            let response = state.query(Query::UsedBytes).await?;
            expect_response!(response, Response::UsedBytes(it) => Some(quota.saturating_sub(it)))
        })
    }

    fn open_file(&self, file: FileId) -> Outcome<'_, Option<Opened>> {
        self.run("open_file", |state| async move {
            let response = state.query(Query::OpenFile(file)).await?;
            opened(state, response)
        })
    }

    fn stage_write<'a>(&'a self, size: u64, body: Body<'a>) -> Outcome<'a, Staged> {
        self.run("stage_write", move |state| async move {
            state.stage_with(size, body, Mutation::ReserveWrite).await
        })
    }

    fn write_file(&self, write: FileWrite, staged: Option<Staged>) -> Outcome<'_, Opened> {
        self.run("write_file", |state| async move {
            let (md5, content) = match &staged {
                Some(staged) => (staged.md5, staged_content(staged)?),
                None => (Md5::digest([]).into(), NewContent::default()),
            };
            let mutation = |content| Mutation::WriteFile { write: write.clone(), md5, content };
            let response = state.commit(content, mutation).await?;
            opened(state, response)?.ok_or(BucketError::NoSuchKey)
        })
    }

    fn create_lease(&self) -> Outcome<'_, u64> {
        extract!(self.mutate("create_lease", Mutation::CreateLease), Lease)
    }

    fn change_locks(&self, lease: u64, change: LockChange) -> Outcome<'_, ()> {
        extract!(self.mutate("change_locks", Mutation::ChangeLocks(lease, change)))
    }
}
