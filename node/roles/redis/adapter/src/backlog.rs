//! Measures the backlogs of workers in the key spaces whose primary is on this node.

use std::sync::Arc;
use std::time::Duration;

use rung_api::backlog::{Backlog, Sample};
use rung_control_plane::state::StoreKind;
use rung_host::handle::backlogs::{self, Meter};
use rung_host::machine::clock::now_ms;
use rung_redis::BacklogError;
use rung_runtime::ChildSpec;

use crate::RedisRole;

pub fn spec(role: &Arc<RedisRole>) -> ChildSpec {
    let owned = Arc::clone(role);
    backlogs::spec(&role.host, move || KeyMeter(Arc::clone(&owned)))
}

struct KeyMeter(Arc<RedisRole>);

impl Meter for KeyMeter {
    const STORE: StoreKind = StoreKind::Redis;
    const INTERVAL: Duration = Duration::from_secs(1);
    type Error = BacklogError;

    fn is_missing(error: &BacklogError) -> bool {
        matches!(error, BacklogError::NoGroup { .. } | BacklogError::NoQueue { .. })
    }

    async fn measure(
        &mut self,
        app: &str,
        worker: &str,
        backlog: &Backlog,
    ) -> Option<Result<Sample, BacklogError>> {
        let Backlog::Redis { database, layout } = backlog.clone() else { return None };
        let (replica, worker) = (self.0.server.server()?.replica(app)?, worker.to_owned());
        let measure = move || replica.backlog(&worker, database, &layout, now_ms());
        tokio::task::spawn_blocking(measure).await.ok()?
    }
}
