//! Compares an instance that has new variables with the instances that it replaces.

use futures_util::future::BoxFuture;
use rung_bundle::Manifest;
use rung_proto::InstanceId;

use crate::WebRole;
use crate::home_page::Visitor;

/// Resolves to whether a replaced instance serves its page. It sends no request until it is polled.
pub type PredecessorCheck = BoxFuture<'static, bool>;
pub(crate) type FindPredecessors =
    Box<dyn Fn(InstanceId) -> Option<PredecessorCheck> + Send + Sync>;

impl WebRole {
    /// `find` returns `None` for an instance that is not part of a change of variables.
    pub fn connect_predecessors(
        &self,
        find: impl Fn(InstanceId) -> Option<PredecessorCheck> + Send + Sync + 'static,
    ) {
        self.shared.predecessors.get_or_init(|| Box::new(find));
    }

    /// Whether an instance on this node is healthy, and serves its page without a server error.
    pub async fn serves_page(&self, id: InstanceId, manifest: &Manifest) -> bool {
        let Some(address) = self.local_address(id) else { return false };
        Visitor { address, manifest, layers: &[] }.check_status().await.is_ok()
    }
}
