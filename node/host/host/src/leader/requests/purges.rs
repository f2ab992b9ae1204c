//! What the planner of a purge needs to know about static files.

use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use rung_api::Purge;
use rung_control_plane::plans::{Prepared, RetainedFile};
use rung_proto::Failure;

type Found = BoxFuture<'static, Result<Vec<RetainedFile>, Failure>>;
type Find = Box<dyn Fn(Purge) -> Found + Send + Sync>;

/// Finds the deleted static files that a purge names. Only the role `cdn` can list a release's files.
#[derive(Clone, Default)]
pub struct RetainedFiles(Arc<OnceLock<Find>>);

impl RetainedFiles {
    /// Only the first call counts.
    pub fn provide(&self, find: impl Fn(Purge) -> Found + Send + Sync + 'static) {
        let _ = self.0.set(Box::new(find));
    }

    pub(super) async fn prepare(&self, purge: &Purge) -> Result<Prepared, Failure> {
        let Some(find) = self.0.get() else { return Ok(Prepared::default()) };
        Ok(Prepared { retained_files: find(purge.clone()).await?, ..Prepared::default() })
    }
}
