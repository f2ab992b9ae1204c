//! A cluster that does as a test says, behind the real server.

#[path = "fake_databases.rs"]
mod databases;
#[path = "fake_logs.rs"]
mod logs;

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;
use rung_admin::{
    AdminConfig, AdminServer, Answer, Backend, Duplex, Limits, LogQuery, MetricsPort, RoleRequest,
    Verb, prometheus,
};
use rung_api::soft::{HostStatus, InstanceState};
use rung_api::{
    App, AuditEntry, BundleStored, CanLose, Change, ChangeAnswer, ChangeRequest, ChaosDone,
    Cluster, ClusterRecovered, Consent, ControlRole, CronJob, DatabaseReplica, DatabaseShard,
    Engine, EnvName, Event, FaultRequest, Finding, Instance, LogGap, LogLine, LogRecord, LogSearch,
    Node, NodeState, NodeTop, Operation, OperationState, RecoverRequest, RoleCount, Severity,
    Status, Step, StepState, Token, TokenCreated, TokenRequest, Top, TraceStep, Web,
};
use rung_proto::ActorStatus;
use rung_proto::trace::TraceId;
use rung_proto::{ClusterId, Code, Digest, Failure, InstanceId, NodeId, OperationId, Role};
use serde_json::{Value, json};
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};

/// What the fake does with the next changes.
#[derive(Clone)]
pub enum Script {
    Nothing,
    Plan(Vec<String>),
    /// Runs through its steps to this end.
    End(OperationState, Option<Failure>),
    /// Starts and stays at its second step.
    Stuck,
    Refuse(Failure),
    /// Never answers.
    Hang,
}

pub struct State {
    pub status: Status,
    pub script: Script,
    /// Used once each, before `script`.
    pub next_scripts: VecDeque<Script>,
    pub cron_jobs: Vec<CronJob>,
    pub operations: Vec<Operation>,
    pub events: Vec<Event>,
    pub tokens: Vec<Token>,
    pub changes: Vec<ChangeRequest>,
    pub bundle: Vec<u8>,
    pub log_queries: Vec<LogQuery>,
    pub log_searches: Vec<LogSearch>,
    pub log_gaps: Vec<LogGap>,
    /// Whoever follows logs now.
    pub log_sender: Option<mpsc::Sender<LogLine>>,
    pub findings: Vec<Finding>,
    pub not_ready: Vec<String>,
    /// The results of the next attaches.
    pub attaches: VecDeque<Result<DuplexStream, Failure>>,
}

pub struct Fake {
    state: Mutex<State>,
    changed: watch::Sender<u64>,
    own: Weak<Self>,
}

pub const NOW_MS: u64 = 1_790_000_000_000;

impl Fake {
    pub fn new() -> Arc<Self> {
        let state = State {
            status: status(),
            script: Script::End(OperationState::Done, None),
            next_scripts: VecDeque::new(),
            cron_jobs: Vec::new(),
            operations: Vec::new(),
            events: vec![event(3, "node-joined", "n2 joined"), event(9, "deployed", "photos 4")],
            tokens: Vec::new(),
            changes: Vec::new(),
            bundle: Vec::new(),
            log_queries: Vec::new(),
            log_searches: Vec::new(),
            log_gaps: Vec::new(),
            log_sender: None,
            findings: vec![finding(Severity::Ok, "clock", "within 3 ms", "")],
            not_ready: Vec::new(),
            attaches: VecDeque::new(),
        };
        let changed = watch::Sender::new(0);
        Arc::new_cyclic(|own| Self { state: Mutex::new(state), changed, own: Weak::clone(own) })
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn touch(&self) {
        self.changed.send_modify(|count| *count += 1);
    }

    pub fn add_event(&self, event: Event) {
        self.state().events.push(event);
        self.touch();
    }

    /// Lets one client attach to a run, and returns the node's end of the stream.
    pub fn accept_attach(&self) -> DuplexStream {
        let (client, node) = tokio::io::duplex(64 * 1024);
        self.state().attaches.push_back(Ok(client));
        node
    }

    /// How many streams wait on changes.
    pub fn watchers(&self) -> usize {
        self.changed.receiver_count()
    }

    /// Brings an operation to its end.
    pub fn finish(&self, id: OperationId, end: OperationState, failure: Option<Failure>) {
        {
            let mut state = self.state();
            let operation = state.operations.iter_mut().find(|o| o.id == id).unwrap();
            let last = operation.steps.len() - 1;
            for (at, step) in operation.steps.iter_mut().enumerate() {
                let bad = at == last && end != OperationState::Done;
                step.state = if bad { StepState::Failed } else { StepState::Done };
                step.note.clear();
            }
            operation.state = end;
            operation.finished_ms = Some(NOW_MS + 4200);
            operation.result = failure.is_none().then(|| "photos runs release 5".to_owned());
            operation.failure = failure;
        }
        self.touch();
    }

    fn start(&self, request: &ChangeRequest) -> Operation {
        let mut state = self.state();
        let step = |name: &str, state, note: &str| Step {
            name: name.to_owned(),
            state,
            note: note.to_owned(),
            run: None,
        };
        let operation = Operation {
            id: OperationId(state.operations.len() as u64 + 7),
            kind: "deploy".to_owned(),
            summary: "photos release 5 on n1, n2".to_owned(),
            state: OperationState::Running,
            steps: vec![
                step("store the bundle", StepState::Done, ""),
                step("start an instance on n1", StepState::Running, "waits for its health"),
                step("drain the old instances", StepState::Waiting, ""),
            ],
            requested_by: request.requested_by.clone(),
            created_ms: NOW_MS,
            finished_ms: None,
            result: None,
            failure: None,
        };
        state.operations.push(operation.clone());
        operation
    }
}

fn unsupported(request: &RoleRequest) -> Failure {
    Failure::new(Code::NotFound, format!("the fake does not support {request:?}"))
}

/// The only backup that the fake writes to the upload directory, and restores from it.
pub fn dump() -> Vec<u8> {
    (0..60_000).flat_map(|row| format!("{row}\n").into_bytes()).collect()
}

pub fn event(index: u64, kind: &str, message: &str) -> Event {
    Event {
        index,
        at_ms: NOW_MS + index,
        kind: kind.to_owned(),
        message: message.to_owned(),
        node: None,
        app: None,
    }
}

pub fn finding(severity: Severity, check: &str, message: &str, next: &str) -> Finding {
    Finding::new(severity, check, message.to_owned(), next)
}

fn node(number: u64, dc: &str, state: NodeState, roles: &[Role], control: ControlRole) -> Node {
    Node {
        name: format!("n{number}"),
        id: NodeId(number),
        dc: dc.to_owned(),
        address: format!("127.0.0.1{number}:7400"),
        public: Vec::new(),
        state,
        roles: roles.to_vec(),
        control,
        pinned: Vec::new(),
        cordoned: false,
        draining: false,
        incarnation: 1,
        version: "0.1.0".to_owned(),
    }
}

fn instance(id: u64, node: &str, state: InstanceState) -> Instance {
    Instance {
        id: InstanceId(id),
        node: node.to_owned(),
        release: 4,
        pid: Some(4000),
        port: Some(21_000),
        state,
        restarts: 0,
        problem: None,
        usage: None,
    }
}

pub fn status() -> Status {
    let all = [Role::Control, Role::Dns, Role::Lb, Role::Web];
    Status {
        version: rung_api::VERSION,
        failures: Vec::new(),
        cluster: Cluster {
            platforms: Vec::new(),
            name: "shop".to_owned(),
            id: ClusterId(0xabc),
            index: 42,
            answered_by: "n1".to_owned(),
            leader: Some("n1".to_owned()),
            shares: BTreeMap::new(),
            round_trips: Vec::new(),
            roles: BTreeMap::from([(Role::Lb, RoleCount { want: 2, have: 2 })]),
        },
        nodes: vec![
            node(1, "east", NodeState::Alive, &all, ControlRole::Leader),
            node(2, "east", NodeState::Alive, &[Role::Lb, Role::Web], ControlRole::Follower),
            node(3, "west", NodeState::Down, &[], ControlRole::Follower),
        ],
        db: vec![DatabaseShard {
            want: 0,
            placed: Vec::new(),
            database: "photos".to_owned(),
            engine: Engine::Embedded,
            shard: 0,
            epoch: 7,
            primary: Some("n1".to_owned()),
            position: 1207,
            replicas: vec![DatabaseReplica {
                node: "n2".to_owned(),
                state: "serving".to_owned(),
                votes: true,
                lag_ms: Some(12),
                position: 1206,
                problem: None,
            }],
            witness: Some("n3".to_owned()),
            archive: None,
            scrub: None,
        }],
        apps: vec![App {
            name: "photos".to_owned(),
            release: 4,
            domain: Some("photos.test".to_owned()),
            url: None,
            stopped: false,
            maintenance: false,
            home: None,
            blocked: Vec::new(),
            private: false,
            expires_ms: None,
            traffic: None,
            workers: Vec::new(),
            web: Web {
                range: None,
                want: 2,
                healthy: 1,
                instances: vec![
                    instance(11, "n1", InstanceState::Healthy),
                    instance(12, "n2", InstanceState::Starting),
                ],
            },
        }],
        operations: Vec::new(),
        alerts: Vec::new(),
        warnings: vec!["one control voter: the loss of n1 stops changes".to_owned()],
    }
}

impl Backend for Fake {
    fn status(&self) -> Answer<'_, Status> {
        Box::pin(async { Ok(self.state().status.clone()) })
    }

    fn idempotency_key(&self) -> String {
        "key".to_owned()
    }

    fn keyed_change(
        &self,
        request: ChangeRequest,
        _: String,
        _: bool,
    ) -> Answer<'_, rung_admin::ChangeOutcome> {
        Box::pin(async move { Ok(self.change(request).await) })
    }

    fn change(&self, request: ChangeRequest) -> Answer<'_, ChangeAnswer> {
        Box::pin(async move {
            let (script, index) = {
                let mut state = self.state();
                state.changes.push(request.clone());
                let script = state.next_scripts.pop_front();
                (script.unwrap_or_else(|| state.script.clone()), state.status.cluster.index)
            };
            if let (Change::CancelOperation { id }, Script::End(..)) = (&request.change, &script) {
                self.finish(*id, OperationState::RolledBack, None);
            }
            match script {
                Script::Nothing => Ok(ChangeAnswer::Nothing { index }),
                Script::Plan(steps) => {
                    Ok(ChangeAnswer::Plan { index, summary: "photos release 5".to_owned(), steps })
                }
                Script::Refuse(failure) => Err(failure),
                Script::Hang => std::future::pending().await,
                Script::Stuck => Ok(ChangeAnswer::Started { operation: self.start(&request) }),
                Script::End(end, failure) => {
                    let operation = self.start(&request);
                    let (fake, id) = (self.own.upgrade().unwrap(), operation.id);
                    tokio::spawn(async move { fake.finish(id, end, failure) });
                    Ok(ChangeAnswer::Started { operation })
                }
            }
        })
    }

    fn operation(&self, id: OperationId) -> Answer<'_, Operation> {
        Box::pin(async move {
            let found = self.state().operations.iter().find(|o| o.id == id).cloned();
            found.ok_or_else(|| {
                Failure::new(Code::NotFound, format!("there is no operation {id}"))
                    .next("see `ctl op ls`")
            })
        })
    }

    fn operations(&self) -> Answer<'_, Vec<Operation>> {
        Box::pin(async { Ok(self.state().operations.clone()) })
    }

    fn events(&self, since: u64) -> Answer<'_, Vec<Event>> {
        Box::pin(async move {
            Ok(self.state().events.iter().filter(|event| event.index > since).cloned().collect())
        })
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    fn logs(&self, query: LogQuery) -> Answer<'_, mpsc::Receiver<LogLine>> {
        Box::pin(async move {
            let (sender, receiver) = mpsc::channel(16);
            for number in 1..=2 {
                let line = LogLine {
                    at_ms: NOW_MS + number,
                    node: "n1".to_owned(),
                    source: query.app.clone().unwrap_or_else(|| "lb".to_owned()),
                    instance: query.app.is_some().then_some(InstanceId(11)),
                    line: format!("line {number} \u{1b}[31mred\u{1b}[0m"),
                };
                sender.try_send(line).unwrap();
            }
            let mut state = self.state();
            state.log_sender = query.follow.then_some(sender);
            state.log_queries.push(query);
            Ok(receiver)
        })
    }

    fn search_logs(&self, search: LogSearch) -> Answer<'_, mpsc::Receiver<LogRecord>> {
        Box::pin(async move { logs::search(&mut self.state(), search) })
    }

    fn attach(&self, run: InstanceId) -> Answer<'_, Box<dyn Duplex>> {
        Box::pin(async move {
            let missing = || Err(Failure::new(Code::NotFound, format!("there is no run {run}")));
            let stream = self.state().attaches.pop_front().unwrap_or_else(missing)?;
            Ok(Box::new(stream) as Box<dyn Duplex>)
        })
    }

    fn top(&self) -> Answer<'_, Top> {
        Box::pin(async {
            let host = HostStatus {
                cpu: 0.254,
                cores: 4,
                memory_total: 8_000_000_000,
                memory_available: 6_000_000_000,
                disk_total: 100_000_000_000,
                disk_available: 40_000_000_000,
                network_received: 1_200_000,
                network_sent: 98_000,
                process_memory: 31_000_000,
            };
            let actor = ActorStatus {
                name: "placement".to_owned(),
                path: "placement".to_owned(),
                role: None,
                depth: 3,
                capacity: 256,
                handled: 12_345,
                restarts: 1,
            };
            Ok(Top {
                nodes: vec![NodeTop {
                    name: "n1".to_owned(),
                    host,
                    actors: vec![actor],
                    instances: Vec::new(),
                }],
            })
        })
    }

    fn audit(&self) -> Answer<'_, Vec<AuditEntry>> {
        Box::pin(async {
            let by = "root (for ada)".to_owned();
            Ok(vec![AuditEntry { index: 5, at_ms: NOW_MS, by, action: "drain n2".to_owned() }])
        })
    }

    fn doctor(&self) -> Answer<'_, Vec<Finding>> {
        Box::pin(async { Ok(self.state().findings.clone()) })
    }

    fn trace(&self, _: TraceId) -> Answer<'_, Vec<TraceStep>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn capacity(&self) -> Answer<'_, Vec<rung_api::TierCapacity>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn can_lose(&self, wanted: Vec<String>) -> Answer<'_, CanLose> {
        Box::pin(
            async move { Ok(CanLose { nodes: wanted, breaks: Vec::new(), costs: Vec::new() }) },
        )
    }

    fn make_fault(&self, request: FaultRequest) -> Answer<'_, ChaosDone> {
        let (nodes, silent) = (vec![request.requested_by], Vec::new());
        Box::pin(async move { Ok(ChaosDone { nodes, silent }) })
    }

    fn env(&self, app: String) -> Answer<'_, Vec<EnvName>> {
        Box::pin(async move {
            if app != "photos" {
                return Err(Failure::new(Code::NotFound, format!("there is no app {app}")));
            }
            Ok(vec![EnvName { name: "SECRET".to_owned(), set_at_ms: NOW_MS, retained: false }])
        })
    }

    fn ask_role(&self, role: Role, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(async move {
            if role == Role::Web && request.path == ["cron"] {
                return Ok(serde_json::to_vec(&self.state().cron_jobs).unwrap().into());
            }
            if role != Role::Db {
                return Err(unsupported(&request));
            }
            let answer = databases::respond(&request)?;
            Ok(serde_json::to_vec(&answer).unwrap().into())
        })
    }

    fn recover(&self, request: RecoverRequest) -> Answer<'_, ClusterRecovered> {
        Box::pin(async move {
            let Consent { data_loss, fenced } = request.consent;
            if !(data_loss && fenced) {
                return Err(Failure::new(Code::DataLoss, "changes may be lost"));
            }
            Ok(ClusterRecovered { generation: 2, node: "n1".to_owned(), entry: 7, term: 3 })
        })
    }

    fn tokens(&self) -> Answer<'_, Vec<Token>> {
        Box::pin(async { Ok(self.state().tokens.clone()) })
    }

    fn create_token(&self, request: TokenRequest) -> Answer<'_, TokenCreated> {
        Box::pin(async move {
            let expires_ms = NOW_MS + request.ttl_s * 1000;
            self.state().tokens.push(Token {
                id: "beef01".to_owned(),
                created_by: request.requested_by,
                expires_ms,
                uses_left: request.uses,
            });
            let token = "rung1.aa.bb".to_owned();
            Ok(TokenCreated { id: "beef01".to_owned(), token, expires_ms })
        })
    }

    fn revoke_token(&self, id: String, _requested_by: String) -> Answer<'_, Token> {
        Box::pin(async move {
            let mut state = self.state();
            let at = state.tokens.iter().position(|token| token.id == id);
            at.map(|at| state.tokens.remove(at))
                .ok_or_else(|| Failure::new(Code::NotFound, format!("there is no token {id}")))
        })
    }

    fn put_bundle(&self, file: PathBuf) -> Answer<'_, BundleStored> {
        Box::pin(async move {
            let bytes = std::fs::read(&file).unwrap();
            let size = bytes.len() as u64;
            self.state().bundle = bytes;
            Ok(BundleStored { digest: Digest([7; 32]), size })
        })
    }

    fn accepts_visitors(&self) -> bool {
        false
    }

    fn ready(&self) -> Result<(), Vec<String>> {
        let reasons = self.state().not_ready.clone();
        if reasons.is_empty() { Ok(()) } else { Err(reasons) }
    }

    fn metrics(&self, out: &mut String) {
        prometheus::gauge(out, "rung_nodes", "Nodes by state.").count(&[("state", "alive")], 2);
        prometheus::gauge(out, "rung_app_metric", "Results.").count(&[("metric", "revenue")], 9);
    }
}

/// A server over a fake, on a free port, with its data in `directory`.
pub async fn serve(directory: &Path, fake: &Arc<Fake>, limits: Limits) -> AdminServer {
    serve_metrics(directory, fake, limits, MetricsPort::Admin).await
}

pub async fn serve_metrics(
    directory: &Path,
    fake: &Arc<Fake>,
    limits: Limits,
    metrics: MetricsPort,
) -> AdminServer {
    let config = AdminConfig {
        socket_dir: directory.to_owned(),
        upload_dir: directory.join("uploads"),
        tcp: "127.0.0.1:0".parse().unwrap(),
        names: vec!["n1.example".to_owned()],
        metrics,
        dashboard: |path| (path == "/").then(|| http::Response::new("the page".into())),
        limits,
    };
    AdminServer::start(config, Arc::clone(fake) as Arc<dyn Backend>).await.unwrap()
}
