//! Off-site backups of buckets.
//!
//! `rung_storage` uploads a bucket's metadata like any other store. This module adds the blobs,
//! and restores buckets object by object. `docs/design/backups.md` has the layout.

mod audit;
mod diff;
mod download;
mod missing;
mod restore;
mod slice;
mod upload;

use std::sync::Arc;

use bytes::Bytes;
use rung_bucket::BucketError;
use rung_control_plane::state::StoreKind;
use rung_files::{BlobId, Files};
use rung_proto::{Code, Failure};
use rung_repository::{Repository, RepositoryError};
use rung_storage::Storage;
use serde::Serialize;
use serde::de::DeserializeOwned;

const MAX_RECORD_BYTES: u64 = 64 << 20;

/// Enables backups and restores of buckets on this node.
pub fn register(storage: &Storage, files: &Files) {
    storage.register_external_data(StoreKind::Files, Arc::new(upload::Blobs(files.clone())));
    let restore = restore::BucketRestore { storage: storage.clone(), files: files.clone() };
    storage.backups.register(StoreKind::Files, Arc::new(restore));
}

fn app_of(store: &str) -> &str {
    store.split_once('/').map_or(store, |(_, app)| app)
}

/// The first byte of the id is a folder, so that each listing and directory stays small.
fn blob_name(id: BlobId) -> String {
    let id = id.to_string();
    format!("blobs/{}/{id}", &id[..2])
}

/// Reads a record of progress. A missing or damaged one only causes work to be repeated.
async fn read_record<T: DeserializeOwned + Default>(
    folder: &Repository,
    name: &str,
) -> Result<T, Failure> {
    match folder.get(name, MAX_RECORD_BYTES).await {
        Ok(json) => Ok(serde_json::from_slice(&json).unwrap_or_default()),
        Err(
            RepositoryError::NotFound { .. }
            | RepositoryError::Damaged { .. }
            | RepositoryError::TooLarge { .. },
        ) => Ok(T::default()),
        Err(error) => Err(error.into()),
    }
}

async fn write_record(
    folder: &Repository,
    name: &str,
    record: &(impl Serialize + Sync),
) -> Result<(), Failure> {
    let json = serde_json::to_vec(record).map_err(|error| {
        Failure::new(Code::Internal, format!("{name} cannot be encoded")).because(error)
    })?;
    Ok(folder.put(name, Bytes::from(json)).await?)
}

fn bucket_failure(error: BucketError) -> Failure {
    let code = match error {
        BucketError::Damaged(_) => Code::DataCorrupt,
        BucketError::DiskFull => Code::DiskFull,
        BucketError::Unavailable(_) => Code::Unreachable,
        BucketError::OutcomeUnknown => Code::OutcomeUnknown,
        _ => Code::Precondition,
    };
    Failure::new(code, "an operation on the bucket failed").because(error)
}
