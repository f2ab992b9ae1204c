//! What the admin API asks of the cluster behind it.

use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;

use bytes::Bytes;
use rung_api::endpoints::{Endpoint, Group};
use rung_api::{
    AuditEntry, BundleStored, CanLose, ChangeAnswer, ChangeRequest, ChaosDone, ClusterRecovered,
    EnvName, Event, FaultRequest, Finding, LogLine, LogRecord, LogSearch, Operation, Operators,
    RecoverRequest, Status, Token, TokenCreated, TokenRequest, Top, TraceStep,
};
use rung_api::{History, HistoryQuery, RouteOrder, TierCapacity, TrafficTop};
use rung_proto::trace::TraceId;
use rung_proto::{Code, Failure, InstanceId, OperationId, Role};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};

/// A future answer or refusal.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + Send + 'a>>;

/// The final outcome of a change with an idempotency key. Retrying does not alter it.
pub type ChangeOutcome = Result<ChangeAnswer, Failure>;

/// A byte stream in both directions. Dropping it closes both.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Whether a request may change something.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verb {
    /// It only looks, and may be dropped at any await.
    Get,
    /// It is never dropped half way, whatever the client does.
    Post,
}

/// What `ctl` asks of a role on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RoleRequest {
    pub verb: Verb,
    /// What it is about, for example `photos` and `backup`.
    pub path: Vec<String>,
    /// JSON; nothing where there is nothing more to say.
    pub body: Bytes,
}

impl RoleRequest {
    /// The request for an endpoint of a role.
    pub(crate) fn to<E: Endpoint>(endpoint: &E, body: Bytes) -> Self {
        let verb = if E::ROUTE.method == "GET" { Verb::Get } else { Verb::Post };
        let mut path = endpoint.segments();
        path.drain(..if path[0] == "roles" { 2 } else { 1 });
        Self { verb, path, body }
    }

    /// The endpoint that it names, if the group has it.
    pub fn find<G: Group>(&self, role: Role) -> Option<G> {
        let (verb, path) = self.parts();
        let method = if verb == Verb::Get { "GET" } else { "POST" };
        G::find(method, &[&["roles", role.name()], &path[..]].concat())
    }

    /// The verb and the path.
    pub fn parts(&self) -> (Verb, Vec<&str>) {
        (self.verb, self.path.iter().map(String::as_str).collect())
    }

    /// The body, of the type that the endpoint declares.
    ///
    /// # Errors
    /// As [`RoleRequest::json`].
    pub fn body<T: DeserializeOwned>(&self, _: &impl Endpoint<Request = T>) -> Result<T, Failure> {
        self.json()
    }

    /// The body.
    ///
    /// # Errors
    /// When it is not what it should be.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        serde_json::from_slice(&self.body)
            .map_err(|error| Failure::new(Code::Usage, "the request is malformed").because(error))
    }
}

/// Which log lines are asked for: of an app, or of a role. Where both are named the role is
/// meant only if there is no such app.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogQuery {
    pub app: Option<String>,
    pub role: Option<Role>,
    /// Only those of this node.
    pub node: Option<String>,
    /// How many of the past, newest kept.
    pub lines: usize,
    /// Go on with new lines until the reader is gone.
    pub follow: bool,
}

/// The cluster as a node's admin API sees it.
///
/// Reads may be dropped at any await. Changes run in a task of their own and are
/// never dropped half way, whatever the client does; when one takes longer than
/// its deadline the client is told that the outcome is unknown.
pub trait Backend: Send + Sync + 'static {
    fn status(&self) -> Answer<'_, Status>;

    /// Plans or starts a change. `requested_by` is what the socket proves.
    fn change(&self, request: ChangeRequest) -> Answer<'_, ChangeAnswer>;

    /// A new key for [`Backend::keyed_change`].
    fn idempotency_key(&self) -> String;

    /// Makes a change at most once for a key. If a retry fails without an outcome, an earlier
    /// attempt may have made the change, or may still make it.
    fn keyed_change(
        &self,
        request: ChangeRequest,
        key: String,
        is_retry: bool,
    ) -> Answer<'_, ChangeOutcome>;

    /// An operation, or [`rung_proto::Code::NotFound`].
    fn operation(&self, id: OperationId) -> Answer<'_, Operation>;

    /// Running and recent operations, the newest last.
    fn operations(&self) -> Answer<'_, Vec<Operation>>;

    /// Events after an index, the oldest first. All events of one index are
    /// returned together, or a reader that continues after it misses some.
    fn events(&self, since: u64) -> Answer<'_, Vec<Event>>;

    /// Changes whenever operations or events may have; streams wait on it. The
    /// value itself has no meaning.
    fn changed(&self) -> watch::Receiver<u64>;

    /// Log lines. The stream ends when the sender is dropped, and the sender
    /// must stop when the receiver is.
    fn logs(&self, query: LogQuery) -> Answer<'_, mpsc::Receiver<LogLine>>;

    /// The log lines that match a search, and the gaps in them. The stream ends like that of
    /// [`Backend::logs`].
    fn search_logs(&self, search: LogSearch) -> Answer<'_, mpsc::Receiver<LogRecord>>;

    /// The newest requests of one app or of all, by route and by client.
    fn routes(
        &self,
        _app: Option<String>,
        _since_ms: u64,
        _order: RouteOrder,
    ) -> Answer<'_, TrafficTop> {
        Box::pin(async { Err(Failure::new(Code::NotFound, "this node has no access logs")) })
    }

    /// Connects to a run on its node. The stream carries the frames of [`rung_proto::run`].
    ///
    /// Waits up to 8 seconds for the run to have a node, then fails with [`Code::Unreachable`] or
    /// [`Code::NotFound`].
    fn attach(&self, run: InstanceId) -> Answer<'_, Box<dyn Duplex>>;

    fn top(&self) -> Answer<'_, Top>;
    fn audit(&self) -> Answer<'_, Vec<AuditEntry>>;
    fn capacity(&self) -> Answer<'_, Vec<TierCapacity>>;
    fn doctor(&self) -> Answer<'_, Vec<Finding>>;

    /// Past values of metrics, for the whole cluster.
    fn history(&self, _query: HistoryQuery) -> Answer<'_, History> {
        Box::pin(async { Err(Failure::new(Code::NotFound, "this node records no history")) })
    }

    /// What all nodes did for a request, in order of time.
    fn trace(&self, id: TraceId) -> Answer<'_, Vec<TraceStep>>;

    /// Whether the cluster can lose nodes: by their names, those of data centers, or their
    /// number.
    fn can_lose(&self, wanted: Vec<String>) -> Answer<'_, CanLose>;

    /// Makes a fault on purpose.
    fn make_fault(&self, request: FaultRequest) -> Answer<'_, ChaosDone>;

    /// The names of an app's variables; never their values.
    fn env(&self, app: String) -> Answer<'_, Vec<EnvName>>;

    /// Asks a role on this node. The answer is JSON.
    fn ask_role(&self, role: Role, request: RoleRequest) -> Answer<'_, Bytes>;

    /// Makes the control group anew from this node's log.
    fn recover(&self, request: RecoverRequest) -> Answer<'_, ClusterRecovered>;
    fn tokens(&self) -> Answer<'_, Vec<Token>>;
    fn create_token(&self, request: TokenRequest) -> Answer<'_, TokenCreated>;
    fn revoke_token(&self, id: String, requested_by: String) -> Answer<'_, Token>;

    /// The operators, and the hash of the CA that their tokens pin.
    fn operators(&self) -> Answer<'_, Operators> {
        Box::pin(async { Err(Failure::new(Code::NotFound, "this node has no operators")) })
    }

    /// Checks and stores an uploaded bundle. The file may be moved away; what is
    /// left of it is removed afterwards.
    fn put_bundle(&self, file: PathBuf) -> Answer<'_, BundleStored>;

    /// Whether this node can do its part, or the reasons why not.
    ///
    /// # Errors
    /// The reasons, one sentence each.
    fn ready(&self) -> Result<(), Vec<String>>;

    /// Whether this node's load balancer is open and is not about to close.
    fn accepts_visitors(&self) -> bool;

    /// Appends metrics in the Prometheus text format, see [`crate::prometheus`].
    fn metrics(&self, out: &mut String);
}
