//! [`FileStore`] in memory. Leases never expire; a test revokes them.

use std::sync::Arc;

use md5::{Digest, Md5};

use super::{MemoryBucket, Stored, hex, now_ms};
use crate::{
    Body, Bucket, BucketError, FileId, FileStore, FileWrite, LockChange, Opened, Outcome, Staged,
};

pub(super) struct Lock {
    token: u64,
    version: u64,
    is_exclusive: bool,
}

impl MemoryBucket {
    /// Affects only [`FileStore::free_bytes`].
    pub fn set_quota(&self, quota: u64) {
        self.0.lock().quota = Some(quota);
    }

    pub fn revoke_leases(&self) {
        self.0.lock().leases.clear();
    }
}

impl FileStore for MemoryBucket {
    fn free_bytes(&self) -> Outcome<'_, Option<u64>> {
        self.run(|state| {
            let used = || state.objects.values().map(|(object, _)| object.size).sum();
            Ok(state.quota.map(|quota| quota.saturating_sub(used())))
        })
    }

    fn open_file(&self, file: FileId) -> Outcome<'_, Option<Opened>> {
        self.run(move |state| {
            let found = state.objects.values().find(|it| it.0.version == file.version).cloned();
            Ok(found.map(|(object, data)| (object, Arc::new(Stored(data)) as _)))
        })
    }

    fn stage_write<'a>(&'a self, size: u64, body: Body<'a>) -> Outcome<'a, Staged> {
        self.stage(size, body)
    }

    fn write_file(&self, write: FileWrite, content: Option<Staged>) -> Outcome<'_, Opened> {
        self.run(move |state| {
            if write.lease.is_some_and(|lease| !state.leases.contains_key(&lease)) {
                return Err(BucketError::LeaseRevoked);
            }
            let found = state.objects.values_mut().find(|it| it.0.version == write.file.version);
            let (object, data) = found.ok_or(BucketError::NoSuchKey)?;
            if write.expected_etag.is_some_and(|etag| etag != object.etag) {
                return Err(BucketError::PreconditionFailed);
            }
            let added = content.map(|it| it.handle).unwrap_or_default();
            *data = if write.appends { [&data[..], &added].concat().into() } else { added };
            (object.size, object.modified_ms) = (data.len() as u64, now_ms());
            object.etag = hex(Md5::digest(&data).into());
            object.attributes.extend(write.attributes);
            Ok((object.clone(), Arc::new(Stored(data.clone())) as _))
        })
    }

    fn create_lease(&self) -> Outcome<'_, u64> {
        self.run(|state| {
            state.last_id += 1;
            state.leases.insert(state.last_id, Vec::new());
            Ok(state.last_id)
        })
    }

    fn change_locks(&self, lease: u64, change: LockChange) -> Outcome<'_, ()> {
        self.run(move |state| {
            if let LockChange::Acquire { version, is_exclusive, .. } = change {
                let mut others =
                    state.leases.iter().filter(|it| *it.0 != lease).flat_map(|it| it.1);
                if others.any(|it| it.version == version && (it.is_exclusive || is_exclusive)) {
                    return Err(BucketError::Locked);
                }
            }
            let locks = state.leases.get_mut(&lease).ok_or(BucketError::LeaseRevoked)?;
            match change {
                LockChange::Acquire { token, version, is_exclusive } => {
                    locks.push(Lock { token, version, is_exclusive });
                }
                LockChange::Release { token } => locks.retain(|it| it.token != token),
                LockChange::Retain { held, through } => {
                    locks.retain(|it| it.token > through || held.contains(&it.token));
                }
            }
            Ok(())
        })
    }
}
