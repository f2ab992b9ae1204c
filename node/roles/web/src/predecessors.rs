//! What a starting instance needs to know about the other instances of its app.

use futures_util::future::BoxFuture;
use rung_api::page::PageResult;
use rung_bundle::Manifest;
use rung_proto::InstanceId;

use crate::WebRole;
use crate::health::{Client, TIMEOUT};
use crate::health_check::sample_page;

#[derive(Default)]
pub struct StartContext {
    /// The result that the cluster has stored for the app's page.
    pub stored_page: Option<PageResult>,
    /// The app is down until this instance serves, and no rollout is waiting for its verdict.
    pub is_urgent: bool,
    /// Set for a new instance of a deploy or of a change of variables.
    pub predecessors: Option<Predecessors>,
}

/// The instances that a new one replaces.
pub struct Predecessors {
    /// `None` if none of them runs. It sends no request until it is polled.
    pub page: BoxFuture<'static, Option<PageResult>>,
    /// Whether a server error that they do not share fails the new instance.
    pub may_reject: bool,
}

pub(crate) type FindContext = Box<dyn Fn(InstanceId, bool) -> Option<StartContext> + Send + Sync>;

impl WebRole {
    /// `find` gets an instance, and whether it has been healthy before.
    pub fn connect_predecessors(
        &self,
        find: impl Fn(InstanceId, bool) -> Option<StartContext> + Send + Sync + 'static,
    ) {
        self.shared.start_context.get_or_init(|| Box::new(find));
    }

    /// Requests the page of a healthy instance on this node.
    pub async fn page_result(&self, id: InstanceId, manifest: &Manifest) -> Option<PageResult> {
        let client = Client::new(self.local_address(id)?, manifest);
        sample_page(client, rung_sched::stretch(TIMEOUT)).await
    }
}
