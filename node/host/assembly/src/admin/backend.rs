//! The cluster as this node's admin API serves it.

use std::future::ready;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use rung_admin::{Answer, Backend, ChangeOutcome, Duplex, LogQuery, RoleRequest};
use rung_api::{
    AuditEntry, BundleStored, CanLose, Change, ChangeAnswer, ChangeRequest, ChaosDone,
    ClusterRecovered, EnvName, Event, FaultRequest, Finding, History, HistoryQuery, LogLine,
    LogRecord, LogSearch, NodeTop, Operation, Operators, RecoverRequest, RouteOrder, Status,
    TierCapacity, Token, TokenCreated, TokenRequest, Top, TraceStep, TrafficTop,
};
use rung_control_plane::decisions::formats;
use rung_control_plane::queries::losses::{Loss, costs, think_through};
use rung_control_plane::state::idempotency::IdempotencyKey;
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_host::handle::role::unknown_request;
use rung_proto::trace::TraceId;
use rung_proto::{Code, Digest, Failure, InstanceId, OperationId, Role};
use tokio::sync::{mpsc, watch};

use crate::admin::control_recovery;
use crate::inspect::{doctor, logs, metrics, top};
use crate::node::{Node, chaos, traces};

/// `ctl capacity` averages the CPU use over this time.
const CPU_WINDOW: Duration = Duration::from_secs(300);

/// A node as the admin API's backend.
pub struct NodeBackend {
    node: Node,
    /// Counts what streams wait for.
    changed: watch::Receiver<u64>,
}

impl NodeBackend {
    pub fn new(node: Node) -> Self {
        let (sender, changed) = watch::channel(0);
        let mut state = node.host.control.watch_state();
        node.host.tasks.spawn(async move {
            while state.changed().await.is_ok() {
                sender.send_modify(|count| *count += 1);
            }
        });
        Self { node, changed }
    }

    async fn ask(&self, request: LeaderRequest) -> Result<LeaderAnswer, Failure> {
        self.node.host.ask_leader(&request).await
    }

    /// Checks the names in a request for logs, and leaves either the app or the role.
    fn resolve_log_source(
        &self,
        node: Option<&str>,
        app: &mut Option<String>,
        role: &mut Option<Role>,
    ) -> Result<(), Failure> {
        let state = self.node.host.control.state();
        if let Some(name) = node.filter(|name| state.node_named(name).is_none()) {
            return Err(Failure::new(Code::NotFound, format!("there is no node {name}")));
        }
        let Some(name) = app.as_deref() else { return Ok(()) };
        match (state.apps.contains_key(name) || self.node.app_log(name, 0).is_some(), *role) {
            (true, _) => *role = None,
            (false, Some(_)) => *app = None,
            (false, None) => return Err(no_app(name)),
        }
        Ok(())
    }

    async fn submit(&self, change: LeaderRequest) -> Result<ChangeOutcome, Failure> {
        let (host, state) = (&self.node.host, self.node.host.control.state());
        // An older leader cannot decode this change, which would be reported as a lost quorum.
        if let LeaderRequest::Change(request) | LeaderRequest::KeyedChange { request, .. } = &change
            && let Some((what, format)) = required_format(&request.change)
            && state.format < format
        {
            let outdated = formats::waited_for(&state, &host.view());
            return Err(rung_control_plane::state::formats::not_yet(what, &outdated));
        }
        let answer = match self.ask(change).await? {
            LeaderAnswer::Change(answer) => answer,
            LeaderAnswer::ChangeFailed(failure) => return Ok(Err(failure)),
            _ => return Err(unexpected()),
        };
        // The client's next request to this node should find the operation.
        if let ChangeAnswer::Started { operation } = &answer {
            let mut state = self.node.host.control.watch_state();
            let seen = state.wait_for(|state| state.operations.contains_key(&operation.id));
            let _ = tokio::time::timeout(std::time::Duration::from_secs(2), seen).await;
        }
        Ok(Ok(answer))
    }
}

fn required_format(change: &Change) -> Option<(&'static str, u32)> {
    match change {
        Change::RestartDatabase { .. } => {
            Some(("restarting a database", rung_control_plane::state::formats::DB_RESTART_FORMAT))
        }
        Change::SetRedisUrl { .. } => {
            Some(("changing a Redis URL", rung_control_plane::state::redis_urls::FORMAT))
        }
        _ => None,
    }
}

fn unexpected() -> Failure {
    Failure::new(Code::Internal, "the leader sent an unexpected response")
}

fn no_app(app: &str) -> Failure {
    let roles = Role::ALL.map(Role::name).join(", ");
    Failure::new(Code::NotFound, format!("there is no app {app}"))
        .next(format!("`ctl app ls` lists them; roles are {roles}"))
}

impl Backend for NodeBackend {
    fn status(&self) -> Answer<'_, Status> {
        Box::pin(async { Ok(self.node.status(&self.node.host.view())) })
    }

    fn change(&self, request: ChangeRequest) -> Answer<'_, ChangeAnswer> {
        Box::pin(async move { self.submit(LeaderRequest::Change(request)).await? })
    }

    fn idempotency_key(&self) -> String {
        IdempotencyKey::issue(&self.node.host.control.state(), rand::random()).to_string()
    }

    fn keyed_change(
        &self,
        request: ChangeRequest,
        key: String,
        is_retry: bool,
    ) -> Answer<'_, ChangeOutcome> {
        Box::pin(async move {
            self.submit(LeaderRequest::KeyedChange { request, key: key.parse()?, is_retry }).await
        })
    }

    fn operation(&self, id: OperationId) -> Answer<'_, Operation> {
        Box::pin(async move {
            let state = self.node.host.control.state();
            let record = state.operations.get(&id);
            record.map(|record| record.to_api()).ok_or_else(|| {
                Failure::new(Code::NotFound, format!("there is no operation {id}"))
                    .next("`ctl op ls` lists the retained operations")
            })
        })
    }

    fn operations(&self) -> Answer<'_, Vec<Operation>> {
        Box::pin(async {
            let state = self.node.host.control.state();
            Ok(state.operations.values().map(|record| record.to_api()).collect())
        })
    }

    fn events(&self, since: u64) -> Answer<'_, Vec<Event>> {
        Box::pin(async move {
            let state = self.node.host.control.state();
            Ok(state.events.iter().filter(|event| event.index > since).cloned().collect())
        })
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.changed.clone()
    }

    fn logs(&self, mut query: LogQuery) -> Answer<'_, mpsc::Receiver<LogLine>> {
        Box::pin(async move {
            self.resolve_log_source(query.node.as_deref(), &mut query.app, &mut query.role)?;
            Ok(logs::collect(self.node.clone(), query))
        })
    }

    fn search_logs(&self, mut search: LogSearch) -> Answer<'_, mpsc::Receiver<LogRecord>> {
        Box::pin(async move {
            self.resolve_log_source(search.node.as_deref(), &mut search.app, &mut search.role)?;
            crate::inspect::log_search::start(&self.node, search).await
        })
    }

    fn routes(
        &self,
        mut app: Option<String>,
        since_ms: u64,
        order: RouteOrder,
    ) -> Answer<'_, TrafficTop> {
        Box::pin(async move {
            self.resolve_log_source(None, &mut app, &mut None)?;
            crate::inspect::log_search::top(&self.node, app, since_ms, order).await
        })
    }

    fn top(&self) -> Answer<'_, Top> {
        Box::pin(async {
            let state = self.node.host.control.state();
            let nodes = self.node.host.soft.all().into_values().map(async |told| NodeTop {
                name: state.node_name(told.node),
                actors: top::tree_of(&self.node.host, told.node)
                    .await
                    .unwrap_or_else(|| told.actors.clone()),
                host: told.host,
                instances: told.instances.clone(),
            });
            let nodes = futures_util::future::join_all(nodes).await;
            Ok(Top { nodes })
        })
    }

    fn audit(&self) -> Answer<'_, Vec<AuditEntry>> {
        Box::pin(async { Ok(self.node.host.control.state().audit.iter().cloned().collect()) })
    }

    fn doctor(&self) -> Answer<'_, Vec<Finding>> {
        Box::pin(async { Ok(doctor::examine(&self.node, &self.node.host.view()).await) })
    }

    fn trace(&self, id: TraceId) -> Answer<'_, Vec<TraceStep>> {
        let Node { host, role_log, .. } = &self.node;
        Box::pin(async move { Ok(traces::everywhere(host, &role_log.traces, id).await) })
    }

    fn history(&self, query: HistoryQuery) -> Answer<'_, History> {
        let result = self.node.subsystems.iter().find_map(|it| it.history(&query));
        result.unwrap_or_else(|| {
            Box::pin(async { Err(Failure::new(Code::NotFound, "this node records no history")) })
        })
    }

    fn capacity(&self) -> Answer<'_, Vec<TierCapacity>> {
        Box::pin(async {
            let query = HistoryQuery::recent(&["node_cpu"], &["node"], CPU_WINDOW);
            // A node without history counts with its latest sample.
            let history = self.history(query).await.unwrap_or_default();
            let (state, mut view) = (self.node.host.control.state(), self.node.host.view());
            for series in history.series {
                let node = series.labels.get("node").and_then(|name| state.node_named(name));
                if let Some(soft) = node.and_then(|node| view.soft.get_mut(&node.id)) {
                    soft.host.cpu = series.overall.unwrap_or(soft.host.cpu);
                }
            }
            Ok(rung_control_plane::queries::capacity::tiers(&state, &view))
        })
    }

    fn can_lose(&self, wanted: Vec<String>) -> Answer<'_, CanLose> {
        Box::pin(async move {
            let (state, view) = (self.node.host.control.state(), self.node.host.view());
            let Loss { nodes, breaks } = think_through(&wanted, &state, &view)?;
            let costs = costs(&nodes, &view);
            let nodes = nodes.into_iter().map(|node| state.node_name(node)).collect();
            Ok(CanLose { nodes, breaks, costs })
        })
    }

    fn make_fault(&self, request: FaultRequest) -> Answer<'_, ChaosDone> {
        Box::pin(async move { chaos::make(&self.node.host, &self.node.chaos, &request).await })
    }

    fn env(&self, app: String) -> Answer<'_, Vec<EnvName>> {
        Box::pin(async move {
            let state = self.node.host.control.state();
            let (current, kept) =
                (state.apps.get(&app).map(|it| &it.env_names), state.retained_env.get(&app));
            current
                .or(kept)
                .ok_or_else(|| Failure::new(Code::NotFound, format!("there is no app {app}")))?;
            let mut all = Vec::new();
            for (names, retained) in [(current, false), (kept, true)] {
                let is_own = |it: &(String, u64)| {
                    !it.0.starts_with(rung_bundle::manifest::project::SEALED_PREFIX)
                };
                let names = names.cloned().into_iter().flatten().filter(is_own);
                all.extend(names.map(|(name, set_at_ms)| EnvName { name, set_at_ms, retained }));
            }
            Ok(all)
        })
    }

    fn ask_role(&self, role: Role, request: RoleRequest) -> Answer<'_, Bytes> {
        if role == Role::Control {
            let response = self.node.subsystems.iter().find_map(|it| it.request(&request));
            return response
                .unwrap_or_else(|| Box::pin(ready(Err(unknown_request(role, &request)))));
        }
        match self.node.roles.iter().find(|it| it.role() == role) {
            Some(role) => role.request(request),
            None => Box::pin(async move {
                Err(Failure::new(
                    Code::NotFound,
                    format!("this node does not support the role {role}"),
                ))
            }),
        }
    }

    fn recover(&self, request: RecoverRequest) -> Answer<'_, ClusterRecovered> {
        Box::pin(async move { control_recovery::recover(&self.node.host, request).await })
    }

    fn tokens(&self) -> Answer<'_, Vec<Token>> {
        Box::pin(async {
            match self.ask(LeaderRequest::Tokens).await? {
                LeaderAnswer::Tokens(tokens) => Ok(tokens),
                _ => Err(unexpected()),
            }
        })
    }

    fn create_token(&self, request: TokenRequest) -> Answer<'_, TokenCreated> {
        Box::pin(async move {
            match self.ask(LeaderRequest::CreateToken(request)).await? {
                LeaderAnswer::TokenCreated(created) => Ok(created),
                _ => Err(unexpected()),
            }
        })
    }

    fn revoke_token(&self, id: String, requested_by: String) -> Answer<'_, Token> {
        Box::pin(async move {
            match self.ask(LeaderRequest::RevokeToken { id, by: requested_by }).await? {
                LeaderAnswer::Token(token) => Ok(token),
                _ => Err(unexpected()),
            }
        })
    }

    fn operators(&self) -> Answer<'_, Operators> {
        Box::pin(async {
            let host = &self.node.host;
            let operators = host.control.state().operators.values().cloned().collect();
            let format = host.control.state().format;
            Ok(Operators { ca_hash: Digest(host.identity().ca_hash()), operators, format })
        })
    }

    fn put_bundle(&self, file: PathBuf) -> Answer<'_, BundleStored> {
        let host = &self.node.host;
        Box::pin(host.bundles.accept(file, host.control.leadership().leader))
    }

    fn attach(&self, run: InstanceId) -> Answer<'_, Box<dyn Duplex>> {
        let attached = self.node.roles.iter().find_map(|role| role.attach(run));
        attached.unwrap_or_else(|| {
            Box::pin(async { Err(Failure::new(Code::NotFound, "this node executes no runs")) })
        })
    }

    fn ready(&self) -> Result<(), Vec<String>> {
        let mut reasons = Vec::new();
        if self.node.host.control.state().nodes.is_empty() {
            reasons.push("the control state is not known yet".to_owned());
        }
        let state = self.node.host.control.state();
        let owned = self.node.roles.iter().filter(|it| state.owns(self.node.host.id, it.role()));
        reasons.extend(owned.filter_map(|role| role.not_ready()));
        let broken = self.node.host.broken_roles();
        reasons.extend(broken.iter().map(|(role, why)| format!("{role} is not running: {why}")));
        if reasons.is_empty() { Ok(()) } else { Err(reasons) }
    }

    fn accepts_visitors(&self) -> bool {
        self.node.roles.iter().any(|role| role.accepts_visitors())
    }

    fn metrics(&self, out: &mut String) {
        metrics::render(&self.node.host, &self.node.host.view(), out);
        crate::inspect::limits::metrics(&self.node, out);
        for role in self.node.roles.iter() {
            role.metrics(out);
        }
        self.node.subsystems.iter().for_each(|it| it.metrics(out));
    }
}
