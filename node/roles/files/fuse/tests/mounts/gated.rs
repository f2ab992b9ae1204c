//! A bucket in memory whose large uploads can be held up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rung_bucket::memory::MemoryBucket;
use rung_bucket::{
    Attributes, Body, Bucket, Condition, Content, FileId, FileStore, FileWrite, ListQuery, Listing,
    LockChange, NewObject, Object, Opened, Outcome, Part, Staged, Upload,
};
use tokio::sync::{Mutex, Notify};

pub const LARGE_BYTES: usize = 1 << 20;

#[derive(Default)]
pub struct GatedBucket {
    pub memory: MemoryBucket,
    /// A large upload waits while this is locked.
    pub gate: Mutex<()>,
    pub reached_gate: Notify,
    pub staged_bytes: AtomicU64,
}

macro_rules! delegate {
    ($($name:ident $(<$life:lifetime>)? ($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {$(
        fn $name $(<$life>)? (& $($life)? self, $($argument: $kind),*) -> $result {
            self.memory.$name($($argument),*)
        }
    )*};
}

type UploadId<'a> = (&'a str, &'a str);

impl FileStore for GatedBucket {
    fn stage_write<'a>(&'a self, size: u64, body: Body<'a>) -> Outcome<'a, Staged> {
        self.stage(size, body)
    }

    delegate! {
        free_bytes() -> Outcome<'_, Option<u64>>;
        open_file(file: FileId) -> Outcome<'_, Option<Opened>>;
        write_file(write: FileWrite, content: Option<Staged>) -> Outcome<'_, Opened>;
        create_lease() -> Outcome<'_, u64>;
        change_locks(lease: u64, change: LockChange) -> Outcome<'_, ()>;
    }
}

impl Bucket for GatedBucket {
    fn stage<'a>(&'a self, size: u64, body: Body<'a>) -> Outcome<'a, Staged> {
        Box::pin(async move {
            self.staged_bytes.fetch_add(size, Relaxed);
            if size >= LARGE_BYTES as u64 {
                self.reached_gate.notify_one();
                drop(self.gate.lock().await);
            }
            self.memory.stage(size, body).await
        })
    }

    delegate! {
        head<'a>(key: &'a str) -> Outcome<'a, Option<Object>>;
        open<'a>(key: &'a str) -> Outcome<'a, Option<(Object, Arc<dyn Content>)>>;
        list(query: ListQuery) -> Outcome<'_, Listing>;
        put(object: NewObject, content: Staged) -> Outcome<'_, Object>;
        copy<'a>(from: &'a str, version: u64, to: NewObject) -> Outcome<'a, Object>;
        delete(keys: Vec<String>, condition: Condition) -> Outcome<'_, ()>;
        rename<'a>(from: &'a str, to: &'a str, condition: Condition) -> Outcome<'a, ()>;
        rename_prefix<'a>(from: &'a str, to: &'a str) -> Outcome<'a, ()>;
        remove_prefix<'a>(prefix: &'a str) -> Outcome<'a, ()>;
        create_upload<'a>(key: &'a str, attributes: Attributes) -> Outcome<'a, Upload>;
        put_part<'a>(id: UploadId<'a>, number: u32, content: Staged) -> Outcome<'a, Part>;
        complete_upload<'a>(id: UploadId<'a>, parts: Vec<(u32, String)>, condition: Condition)
            -> Outcome<'a, Object>;
        abort_upload<'a>(id: UploadId<'a>) -> Outcome<'a, ()>;
        list_parts<'a>(id: UploadId<'a>, after: u32, max: usize) -> Outcome<'a, Vec<Part>>;
        list_uploads<'a>(prefix: &'a str, after: UploadId<'a>, max: usize)
            -> Outcome<'a, Vec<Upload>>;
    }
}
