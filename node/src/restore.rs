//! The checks of `rungd --restore` that precede any change of the data directory.

use std::path::Path;

use rung_backup::{ListRanges, Recovery, RecoveryOptions, StoreKind};
use rung_proto::{Code, Failure};

use crate::options::RestoreOptions;

const LIST_RANGES: ListRanges = |kind, folder| {
    Box::pin(async move {
        match kind {
            StoreKind::Volume => rung_web_role::volume_ranges(&folder).await,
            StoreKind::Postgres => {
                rung_postgres::restorable_ranges(&folder).await.map_err(|error| {
                    Failure::new(Code::Unreachable, "cannot list the backup").because(error)
                })
            }
            _ => rung_storage::offsite::ranges(&folder).await,
        }
    })
};

impl RestoreOptions {
    /// What is left to restore into a data directory.
    ///
    /// # Errors
    /// See [`Recovery::prepare`].
    pub fn prepare(&self, data: &Path) -> Result<Option<Recovery>, Failure> {
        let Self { restore, key, endpoint, region, credentials_file, at, variables } = self.clone();
        let options = restore.zip(key).map(|(target, key_file)| RecoveryOptions {
            target,
            endpoint,
            region,
            credentials_file,
            key_file,
            at_ms: at.and_then(|point| point.0),
            variables,
            list_ranges: LIST_RANGES,
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| {
            Failure::new(Code::Internal, "a runtime could not start").because(error)
        })?;
        runtime.block_on(Recovery::prepare(data, options.as_ref()))
    }
}
