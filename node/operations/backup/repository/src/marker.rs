//! `repository.json`, which binds a target to one cluster and one recovery key.

use std::io::Cursor;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rung_proto::ClusterId;
use serde::{Deserialize, Serialize};

use crate::age::AgeError;
use crate::backend::Backend;
use crate::sink::MemorySink;
use crate::{RecoveryKey, RepositoryError, Result};

pub(crate) const MARKER: &str = "repository.json";
const VERSION: u32 = 1;
const MAX_BYTES: u64 = 64 << 10;

/// The cluster whose backups a target holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owner {
    pub cluster: ClusterId,
    pub name: String,
}

#[derive(Serialize, Deserialize)]
struct Marker {
    version: u32,
    cluster: String,
    name: String,
    recipient: String,
    mac: String,
}

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

impl Marker {
    fn is_signed_by(&self, key: &RecoveryKey) -> bool {
        let mac = BASE64_STANDARD.decode(&self.mac).unwrap_or_default();
        key.verify(MARKER, &self.signed_bytes(), &mac)
    }

    fn signed_bytes(&self) -> Vec<u8> {
        format!("{}\n{}\n{}\n{}", self.version, self.cluster, self.recipient, self.name).into()
    }
}

pub(crate) async fn write(backend: &Backend, key: &RecoveryKey, owner: Owner) -> Result<()> {
    let mut marker = Marker {
        version: VERSION,
        cluster: owner.cluster.to_string(),
        name: owner.name,
        recipient: key.recipient(),
        mac: String::new(),
    };
    marker.mac = BASE64_STANDARD.encode(key.sign(MARKER, &marker.signed_bytes()));
    let text = format!("{:#}\n", serde_json::json!(marker));
    backend.put(MARKER, Box::new(Cursor::new(text)), None).await
}

/// Reads the owner. Fails unless it has this key and, if given, is this cluster.
pub(crate) async fn read(
    backend: &Backend,
    url: &str,
    key: &RecoveryKey,
    expected: Option<ClusterId>,
) -> Result<Owner> {
    let url = url.to_owned();
    let bytes = match backend.get(MARKER, "", MemorySink::new(MARKER, MAX_BYTES)).await {
        Err(error) if error.is_not_found() => return Err(RepositoryError::NoRepository { url }),
        result => result?,
    };
    let damaged = |why| RepositoryError::Damaged { name: MARKER.to_owned(), why };
    if let Ok(Versioned { version }) = serde_json::from_slice(&bytes)
        && version > VERSION
    {
        let is_altered = serde_json::from_slice(&bytes)
            .is_ok_and(|it| Marker { version: VERSION, ..it }.is_signed_by(key));
        if is_altered {
            return Err(damaged(AgeError::Forged));
        }
        return Err(RepositoryError::NewerFormat { url, version });
    }
    let marker: Marker = serde_json::from_slice(&bytes).map_err(|_| damaged(AgeError::Format))?;
    let cluster = marker.cluster.parse().map_err(|_| damaged(AgeError::Format))?;
    let same_key = marker.recipient == key.recipient();
    if same_key && !marker.is_signed_by(key) {
        return Err(damaged(AgeError::Forged));
    }
    if expected.is_some_and(|expected| expected != cluster) {
        return Err(RepositoryError::OtherCluster { url, name: marker.name, cluster });
    }
    if !same_key {
        return Err(RepositoryError::WrongKey { url, recipient: marker.recipient });
    }
    Ok(Owner { cluster, name: marker.name })
}
