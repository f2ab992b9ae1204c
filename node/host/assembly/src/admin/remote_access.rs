//! Authentication of remote operators against this node's replica of the control state.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rung_admin::{Answer, RemoteBackend};
use rung_api::{Operator, OperatorRole};
use rung_control_plane::queries::operators::require_app_users;
use rung_host::Host;
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_host::handle::role::endless;
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Digest, Failure, InstanceId, OperationId, Role};
use rung_runtime::TaskResult;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// How long a node that is cut off from the control group may still accept a revoked token.
const LEASE: Duration = Duration::from_secs(60);
const RENEW_INTERVAL: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The backend of the port of `rungd --admin`.
pub struct RemoteAccess {
    host: Arc<Host>,
    /// This node's state includes every change that was committed before this time.
    confirmed_at: watch::Receiver<Option<Instant>>,
}

impl RemoteAccess {
    /// Starts the actor `operator-lease`.
    pub fn start(host: &Arc<Host>) -> Arc<Self> {
        let (lease, confirmed_at) = watch::channel(None);
        let node = Arc::clone(host);
        let task = move || renew_lease(Arc::clone(&node), lease.clone());
        host.supervise(endless("operator-lease", task)).keep();
        Arc::new(Self { host: Arc::clone(host), confirmed_at })
    }
}

async fn renew_lease(host: Arc<Host>, lease: watch::Sender<Option<Instant>>) -> TaskResult {
    loop {
        let began = Instant::now();
        let is_confirmed = timeout(RENEW_INTERVAL, catch_up(&host)).await == Ok(true);
        if is_confirmed {
            lease.send_replace(Some(began));
        }
        sleep(if is_confirmed { RENEW_INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

/// Waits until this node has applied everything that a quorum has committed so far.
async fn catch_up(host: &Host) -> bool {
    let Ok(LeaderAnswer::Position { generation, index }) =
        host.ask_leader(&LeaderRequest::Position).await
    else {
        return false;
    };
    let mut states = host.control.watch_state();
    states.wait_for(|state| (state.generation, state.index) >= (generation, index)).await.is_ok()
}

impl RemoteBackend for RemoteAccess {
    fn certificate(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let identity = self.host.identity();
        (identity.chain(), identity.private_key())
    }

    fn authenticate(&self, token_hash: Digest) -> Result<Operator, Failure> {
        // Read first, so that the state is at least as recent as the lease.
        let confirmed_at = *self.confirmed_at.borrow();
        let state = self.host.control.state();
        let operator = state.authenticate(token_hash, now_ms())?;
        if confirmed_at.is_none_or(|at| at.elapsed() > LEASE) {
            let what = format!("{} accepts no tokens now", self.host.name());
            return Err(Failure::new(Code::Unreachable, what)
                .because("it has no contact with the control group and may have missed revocations")
                .next("use another node, or run ctl on a node with --data"));
        }
        if operator.grant.role == OperatorRole::Deployer {
            require_app_users(&state, &self.host.view())?;
        }
        Ok(operator.clone())
    }

    fn record_access(&self, token_hash: Digest, action: String) -> Answer<'_, ()> {
        Box::pin(async move {
            let request = LeaderRequest::RecordAccess { token_hash, action };
            self.host.ask_leader(&request).await.map(drop)
        })
    }

    fn cluster_name(&self) -> String {
        self.host.control.state().cluster.name.clone()
    }

    fn app_of_run(&self, run: InstanceId) -> Option<String> {
        self.host.control.state().runs.get(&run).map(|run| run.app.clone())
    }

    fn is_sandboxed(&self, run: InstanceId) -> bool {
        let state = self.host.control.state();
        let run = state.runs.get(&run);
        let release = run.and_then(|run| state.apps.get(&run.app)?.releases.get(&run.release));
        release.is_some_and(|release| release.manifest.is_sandboxed())
    }

    fn app_of_operation(&self, id: OperationId) -> Option<String> {
        let state = self.host.control.state();
        let mut subjects = state.operations.get(&id)?.subjects.iter();
        let subject = subjects.find_map(|subject| subject.strip_prefix("app/"));
        state.app_of_operation(id).or(subject).map(str::to_owned)
    }

    fn mask_secrets<'a>(&'a self, app: &'a str, output: &'a str) -> Answer<'a, String> {
        Box::pin(async move { Ok(self.host.secret_mask(app).await?.apply(output)) })
    }

    fn client_address(&self, role: Role) -> Option<SocketAddr> {
        self.host.offers.client_ports.held(role)
    }
}
