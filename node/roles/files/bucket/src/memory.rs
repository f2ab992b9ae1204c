//! A bucket in memory, for the tests of the front ends.

mod file_store;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use rung_system::now_ms;

use crate::{
    Attributes, Body, Bucket, BucketError, Condition, Content, ListQuery, Listing,
    MAX_ATTRIBUTE_BYTES, MAX_KEY_BYTES, MAX_PAGE, MAX_PART_BYTES, MAX_PARTS, MIN_PART_BYTES,
    NewObject, Object, Outcome, Part, Staged, Upload,
};

const READ_BYTES: usize = 1 << 20;

#[derive(Default)]
pub struct MemoryBucket(Mutex<State>);

#[derive(Default)]
struct State {
    objects: BTreeMap<String, (Object, Bytes)>,
    /// By key and id.
    uploads: BTreeMap<(String, String), PendingUpload>,
    last_id: u64,
    failure: Option<BucketError>,
    quota: Option<u64>,
    leases: BTreeMap<u64, Vec<file_store::Lock>>,
}

struct PendingUpload {
    upload: Upload,
    attributes: Attributes,
    parts: BTreeMap<u32, (Part, Staged)>,
}

impl MemoryBucket {
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes every operation fail with `failure`, until it is reset to `None`.
    pub fn set_failure(&self, failure: Option<BucketError>) {
        self.0.lock().failure = failure;
    }

    fn run<'a, T>(
        &'a self,
        operation: impl FnOnce(&mut State) -> Result<T, BucketError> + Send + 'a,
    ) -> Outcome<'a, T> {
        Box::pin(async move {
            let mut state = self.0.lock();
            state.failure.clone().map_or_else(|| operation(&mut state), Err)
        })
    }
}

impl State {
    fn check(&self, key: &str, condition: &Condition) -> Result<(), BucketError> {
        match (condition, self.objects.get(key)) {
            (Condition::Present | Condition::Etag(_), None) => Err(BucketError::NoSuchKey),
            (Condition::Absent, Some(_)) => Err(BucketError::PreconditionFailed),
            (Condition::Etag(etag), Some((object, _))) if object.etag != *etag => {
                Err(BucketError::PreconditionFailed)
            }
            _ => Ok(()),
        }
    }

    fn insert(&mut self, new: NewObject, etag: String, data: Bytes) -> Result<Object, BucketError> {
        validate(&new.key, &new.attributes)?;
        self.check(&new.key, &new.condition)?;
        self.last_id += 1;
        let object = Object {
            key: new.key.clone(),
            size: data.len() as u64,
            etag: new.etag.unwrap_or(etag),
            modified_ms: new.modified_ms.unwrap_or_else(now_ms),
            version: self.last_id,
            attributes: new.attributes,
        };
        self.objects.insert(new.key, (object.clone(), data));
        Ok(object)
    }

    fn move_key(&mut self, from: &str, to: String) {
        if let Some((object, data)) = self.objects.remove(from) {
            self.objects.insert(to.clone(), (Object { key: to, ..object }, data));
        }
    }

    fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Object> {
        let objects = self.objects.range(prefix.to_owned()..).map(|(_, (object, _))| object);
        objects.take_while(move |object| object.key.starts_with(prefix))
    }

    fn require_empty(&self, prefix: &str) -> Result<(), BucketError> {
        let occupied = self.below(prefix).any(|object| object.key != prefix);
        if occupied { Err(BucketError::NotEmpty) } else { Ok(()) }
    }

    fn upload(&mut self, (key, id): (&str, &str)) -> Result<&mut PendingUpload, BucketError> {
        self.uploads.get_mut(&(key.into(), id.into())).ok_or(BucketError::NoSuchUpload)
    }

    fn list(&self, query: &ListQuery) -> Listing {
        let (mut listing, mut last) = (Listing::default(), query.after.as_str());
        for object in self.below(&query.prefix) {
            let group = Some(&query.delimiter)
                .filter(|delimiter| !delimiter.is_empty())
                .and_then(|delimiter| object.key[query.prefix.len()..].find(delimiter.as_str()))
                .map(|at| &object.key[..query.prefix.len() + at + query.delimiter.len()]);
            let name = group.unwrap_or(&object.key);
            if name <= last {
                continue;
            }
            if listing.objects.len() + listing.prefixes.len() >= query.max.min(MAX_PAGE) {
                listing.next = Some(last.to_owned());
                break;
            }
            match group {
                Some(group) => listing.prefixes.push(group.to_owned()),
                None => listing.objects.push(object.clone()),
            }
            last = name;
        }
        listing
    }
}

impl PendingUpload {
    /// The ETag and bytes of the object that `parts` make.
    fn assemble(&self, parts: &[(u32, String)]) -> Result<(String, Bytes), BucketError> {
        if parts.is_empty() || !parts.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(BucketError::InvalidArgument("list parts in ascending order".into()));
        }
        let (mut data, mut md5) = (Vec::new(), Md5::new());
        for (index, (number, etag)) in parts.iter().enumerate() {
            let found = self.parts.get(number).filter(|(part, _)| part.etag == *etag);
            let (part, content) = found.ok_or(BucketError::InvalidPart(*number))?;
            if part.size < MIN_PART_BYTES && index + 1 < parts.len() {
                return Err(BucketError::PartTooSmall(*number));
            }
            data.extend_from_slice(&content.handle);
            md5.update(content.md5);
        }
        Ok((format!("{}-{}", hex(md5.finalize().into()), parts.len()), data.into()))
    }
}

struct Stored(Bytes);

impl Content for Stored {
    fn read(&self, range: Range<u64>) -> Body<'static> {
        let data = self.0.slice(range.start as usize..range.end as usize);
        let starts = (0..data.len()).step_by(READ_BYTES);
        let pieces = starts.map(move |at| Ok(data.slice(at..data.len().min(at + READ_BYTES))));
        stream::iter(pieces).boxed()
    }
}

impl Bucket for MemoryBucket {
    fn head<'a>(&'a self, key: &'a str) -> Outcome<'a, Option<Object>> {
        self.run(move |state| Ok(state.objects.get(key).map(|(object, _)| object.clone())))
    }

    fn open<'a>(&'a self, key: &'a str) -> Outcome<'a, Option<(Object, Arc<dyn Content>)>> {
        self.run(move |state| {
            let found = state.objects.get(key).cloned();
            Ok(found.map(|(object, data)| (object, Arc::new(Stored(data)) as Arc<dyn Content>)))
        })
    }

    fn list(&self, query: ListQuery) -> Outcome<'_, Listing> {
        self.run(move |state| Ok(state.list(&query)))
    }

    fn stage<'a>(&'a self, size: u64, mut body: Body<'a>) -> Outcome<'a, Staged> {
        Box::pin(async move {
            self.run(|_| if size > MAX_PART_BYTES { Err(BucketError::TooLarge) } else { Ok(()) })
                .await?;
            let mut data = Vec::new();
            while let Some(piece) = body.next().await {
                data.extend_from_slice(&piece?);
            }
            if data.len() as u64 != size {
                return Err(BucketError::Body(format!("{} bytes, not {size}", data.len())));
            }
            Ok(Staged { size, md5: Md5::digest(&data).into(), handle: data.into() })
        })
    }

    fn put(&self, object: NewObject, content: Staged) -> Outcome<'_, Object> {
        self.run(move |state| state.insert(object, hex(content.md5), content.handle))
    }

    fn copy<'a>(&'a self, from: &'a str, version: u64, to: NewObject) -> Outcome<'a, Object> {
        self.run(move |state| {
            let source = state.objects.get(from).filter(|(object, _)| object.version == version);
            let source = source.filter(|it| to.etag.as_ref().is_none_or(|etag| *etag == it.0.etag));
            let (source, data) = source.cloned().ok_or(BucketError::PreconditionFailed)?;
            state.insert(to, source.etag, data)
        })
    }

    fn delete(&self, keys: Vec<String>, condition: Condition) -> Outcome<'_, ()> {
        self.run(move |state| {
            keys.iter().try_for_each(|key| state.check(key, &condition))?;
            for key in &keys {
                state.objects.remove(key);
            }
            Ok(())
        })
    }

    fn rename<'a>(&'a self, from: &'a str, to: &'a str, condition: Condition) -> Outcome<'a, ()> {
        self.run(move |state| {
            validate(to, &Attributes::new())?;
            state.check(from, &Condition::Present)?;
            state.check(to, &condition)?;
            state.move_key(from, to.to_owned());
            Ok(())
        })
    }

    fn rename_prefix<'a>(&'a self, from: &'a str, to: &'a str) -> Outcome<'a, ()> {
        self.run(move |state| {
            if !from.ends_with('/') || !to.ends_with('/') || to.starts_with(from) {
                return Err(BucketError::InvalidArgument(format!("cannot move {from} to {to}")));
            }
            state.require_empty(to)?;
            let target = |key: &str| format!("{to}{}", &key[from.len()..]);
            let keys: Vec<String> = state.below(from).map(|object| object.key.clone()).collect();
            keys.iter().try_for_each(|key| validate(&target(key), &Attributes::new()))?;
            for key in &keys {
                state.move_key(key, target(key));
            }
            Ok(())
        })
    }

    fn remove_prefix<'a>(&'a self, prefix: &'a str) -> Outcome<'a, ()> {
        self.run(move |state| {
            state.require_empty(prefix)?;
            state.objects.remove(prefix);
            Ok(())
        })
    }

    fn create_upload<'a>(&'a self, key: &'a str, attributes: Attributes) -> Outcome<'a, Upload> {
        self.run(move |state| {
            validate(key, &attributes)?;
            state.last_id += 1;
            let id = format!("{:016x}", state.last_id);
            let upload = Upload { key: key.to_owned(), id: id.clone(), created_ms: now_ms() };
            let pending = PendingUpload { upload: upload.clone(), attributes, parts: [].into() };
            state.uploads.insert((key.to_owned(), id), pending);
            Ok(upload)
        })
    }

    fn put_part<'a>(
        &'a self,
        upload: (&'a str, &'a str),
        number: u32,
        content: Staged,
    ) -> Outcome<'a, Part> {
        self.run(move |state| {
            if !(1..=MAX_PARTS).contains(&number) {
                return Err(BucketError::InvalidArgument(format!("no part has number {number}")));
            }
            let etag = hex(content.md5);
            let part = Part { number, size: content.size, etag, modified_ms: now_ms() };
            state.upload(upload)?.parts.insert(number, (part.clone(), content));
            Ok(part)
        })
    }

    fn complete_upload<'a>(
        &'a self,
        upload: (&'a str, &'a str),
        parts: Vec<(u32, String)>,
        condition: Condition,
    ) -> Outcome<'a, Object> {
        self.run(move |state| {
            let pending = state.upload(upload)?;
            let (etag, data) = pending.assemble(&parts)?;
            let attributes = pending.attributes.clone();
            let new = NewObject { attributes, condition, ..NewObject::new(upload.0) };
            let object = state.insert(new, etag, data)?;
            state.uploads.remove(&(upload.0.into(), upload.1.into()));
            Ok(object)
        })
    }

    fn abort_upload<'a>(&'a self, (key, id): (&'a str, &'a str)) -> Outcome<'a, ()> {
        self.run(move |state| {
            let removed = state.uploads.remove(&(key.into(), id.into()));
            removed.map(drop).ok_or(BucketError::NoSuchUpload)
        })
    }

    fn list_parts<'a>(
        &'a self,
        upload: (&'a str, &'a str),
        after: u32,
        max: usize,
    ) -> Outcome<'a, Vec<Part>> {
        self.run(move |state| {
            let parts = state.upload(upload)?.parts.values().map(|(part, _)| part);
            Ok(parts.filter(|part| part.number > after).take(max).cloned().collect())
        })
    }

    fn list_uploads<'a>(
        &'a self,
        prefix: &'a str,
        after: (&'a str, &'a str),
        max: usize,
    ) -> Outcome<'a, Vec<Upload>> {
        self.run(move |state| {
            let uploads = state.uploads.values().map(|pending| &pending.upload);
            let wanted = |it: &&Upload| it.key.starts_with(prefix) && (&*it.key, &*it.id) > after;
            Ok(uploads.filter(wanted).take(max).cloned().collect())
        })
    }
}

fn validate(key: &str, attributes: &Attributes) -> Result<(), BucketError> {
    if key.is_empty() || key.len() > MAX_KEY_BYTES {
        return Err(BucketError::InvalidKey);
    }
    let bytes: usize = attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > MAX_ATTRIBUTE_BYTES {
        return Err(BucketError::InvalidArgument("the attributes exceed 8 KiB".into()));
    }
    Ok(())
}

fn hex(md5: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(md5))
}
