//! Markers, which record how far a chain reaches. The next uploader continues from the newest.

use bytes::Bytes;
use rung_api::soft::CopyPosition;
use rung_pages::Position;
use rung_pages::archive::ChainEnd;
use rung_proto::{Code, Failure};
use rung_repository::{Repository, RepositoryError};
use serde::{Deserialize, Serialize};

use super::index::{File, marker_name};

const MAX_BYTES: u64 = 4096;

/// A marker in the target.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    pub sequence: u64,
    pub complete_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct Contents {
    position: CopyPosition,
    log_index: u64,
    last_ms: u64,
}

impl Marker {
    pub fn of(file: &File) -> Self {
        Self { sequence: file.last, complete_ms: file.last_ms }
    }

    fn name(self) -> String {
        marker_name(self.sequence, self.complete_ms)
    }

    /// Writes a marker, and then deletes the previous one of the same chain.
    pub async fn write(
        folder: &Repository,
        end: ChainEnd,
        complete_ms: u64,
        previous: Option<Self>,
    ) -> Result<Self, Failure> {
        let ChainEnd { position, log_index, last_ms } = end;
        let marker = Self { sequence: position.sequence, complete_ms };
        let contents =
            Contents { position: crate::local::replicas::position(position), log_index, last_ms };
        let json = serde_json::to_vec(&contents).map_err(|error| {
            Failure::new(Code::Internal, "a backup's marker cannot be encoded").because(error)
        })?;
        folder.put(&marker.name(), Bytes::from(json)).await?;
        if let Some(previous) = previous.filter(|previous| *previous != marker)
            && let Err(error) = folder.delete(&previous.name()).await
        {
            tracing::debug!(%error, "an old marker was not deleted; retention will remove it");
        }
        Ok(marker)
    }

    /// The end of the chain, or `None` if the marker is damaged.
    pub async fn read(self, folder: &Repository) -> Result<Option<ChainEnd>, Failure> {
        let bytes = match folder.get(&self.name(), MAX_BYTES).await {
            Err(RepositoryError::Damaged { .. } | RepositoryError::TooLarge { .. }) => {
                return Ok(None);
            }
            other => other?,
        };
        Ok(serde_json::from_slice(&bytes).ok().map(|Contents { position, log_index, last_ms }| {
            let CopyPosition { generation, epoch, sequence, hash } = position;
            let position = Position { generation, epoch, sequence, hash: hash.0 };
            ChainEnd { position, log_index, last_ms }
        }))
    }
}
