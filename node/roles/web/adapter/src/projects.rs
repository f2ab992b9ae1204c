//! Runs the services of a Compose project, and carries the connections between them.

pub mod login;

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rand::seq::SliceRandom;
use rung_admin::Duplex;
use rung_api::soft::InstanceState;
use rung_bundle::manifest::project::{Execution, Networks, Project, SEALED_PREFIX, Store};
use rung_control_plane::State;
use rung_host::MEMCACHED_PORT;
use rung_host::cluster::protocol::STREAM_SERVICE;
use rung_host::machine::clock::now_ms;
use rung_isolation::{Peers, forward, reset};
use rung_proto::{Failure, InstanceId, NodeId, Role};
use rung_runtime::TaskSet;
use rung_web::{InstanceSpec, ServiceSpec};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use self::login::Credentials;
use crate::WebRole;

/// How long a connection waits for a service that is starting or moving. The client's `connect`
/// has succeeded already, so a script that waits for the port has gone ahead.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Reduces the specification of a project's process to its service. One that is running or draining
/// has no variables, and needs none.
pub fn specialize(mut spec: InstanceSpec) -> InstanceSpec {
    let Some(project) = &spec.manifest.project else { return spec };
    let process = match &spec.run {
        Some(run) => run.kind.service().and_then(|name| project.process_of(name)),
        None => spec.process.as_deref(),
    };
    let Some((name, service)) = project.service_of(process) else { return spec };
    let sealed = spec.env.get(&service.sealed).and_then(|json| serde_json::from_str(json).ok());
    let execution: Execution = sealed.unwrap_or_default();
    let Some(manifest) = spec.manifest.for_service(name, &execution) else { return spec };
    let (Execution { command, options, .. }, name) = (execution, name.to_owned());
    let stop_timeout = Duration::from_millis(service.stop_timeout_ms);
    spec.env.retain(|name, _| !name.starts_with(SEALED_PREFIX));
    InstanceSpec {
        layers: service.all_layers().collect(),
        volume: spec.volume.filter(|_| manifest.volume.is_some()),
        service: Some(Box::new(ServiceSpec {
            name,
            command,
            options,
            stop_timeout,
            networks: service.networks.clone(),
        })),
        manifest,
        ..spec
    }
}

pub fn serve(role: &Arc<WebRole>) -> Result<(), Failure> {
    let weak = Arc::downgrade(role);
    role.web.connect_services(move |spec| {
        let (role, networks) = (Weak::clone(&weak), spec.service.as_ref()?.networks.clone());
        Some(Arc::new(Caller { role, app: spec.app.clone(), instance: spec.id, networks }))
    });
    let (web, connections) = (role.web.clone(), TaskSet::new());
    role.host.serve_streams(STREAM_SERVICE, move |_, header, mut stream| {
        let (Ok(target), web) = (<[u8; 8]>::try_from(header.as_ref()), web.clone()) else { return };
        connections.spawn(async move {
            // The first byte confirms the connection.
            if let Some(mut server) =
                connect_here(&web, InstanceId(u64::from_be_bytes(target))).await
                && stream.write_u8(0).await.is_ok()
                && tokio::io::copy_bidirectional(&mut server, &mut stream).await.is_err()
            {
                reset(&server);
                stream.abort(0);
            }
        });
    })
}

async fn connect_here(web: &rung_web::WebRole, target: InstanceId) -> Option<TcpStream> {
    let (id, port) = target.split_port();
    let server = timeout(CONNECT_TIMEOUT, TcpStream::connect((web.container_ip(id)?, port?)))
        .await
        .ok()?
        .ok()?;
    server.set_nodelay(true).ok().map(|()| server)
}

/// A container that connects to the other services of its project.
struct Caller {
    role: Weak<WebRole>,
    app: String,
    instance: InstanceId,
    networks: Networks,
}

/// An instance of a service. The fields are in the order of preference.
struct Candidate {
    is_starting: bool,
    is_distant: bool,
    node: NodeId,
    id: InstanceId,
    since_ms: u64,
}

impl Peers for Caller {
    fn has(&self, name: &str) -> bool {
        self.role
            .upgrade()
            .is_some_and(|role| self.project_with(name, &role.host.control.state()).is_some())
    }

    fn connect(&self, name: String, port: u16, mut client: TcpStream) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match timeout(START_TIMEOUT, self.open(&name, port, &mut client)).await {
                Ok(Some(mut server)) => forward(&mut client, &mut server).await,
                _ => reset(&client),
            }
        })
    }
}

impl Caller {
    /// The release in which the caller can reach a host name. During a rollout there are two, and
    /// its own comes first.
    fn project_with<'a>(&self, name: &str, state: &'a State) -> Option<(u32, &'a Project)> {
        let (app, own) = (state.apps.get(&self.app)?, state.instances.get(&self.instance));
        let mut numbers = own
            .map(|it| it.release)
            .into_iter()
            .chain(app.current)
            .chain(app.targets.values().copied());
        numbers.find_map(|number| {
            let project = app.releases.get(&number)?.manifest.project.as_deref()?;
            project.find(name, &self.networks).next().map(|_| (number, project))
        })
    }

    async fn open(&self, name: &str, port: u16, client: &mut TcpStream) -> Option<Box<dyn Duplex>> {
        let role = self.role.upgrade()?;
        loop {
            let state = role.host.control.state();
            let (release, project) = self.project_with(name, &state)?;
            let services = Vec::from_iter(project.find(name, &self.networks));
            if let Some(store) = services.iter().find_map(|it| project.stores.get(*it)) {
                let store = Some(store).filter(|it| it.port == port)?;
                return Some(Box::new(
                    self.open_store(&role, &state, (release, store), client).await?,
                ));
            }
            let mut is_refused = false;
            for it in self.candidates(&role, &state, &services) {
                match dial(&role, it.node, it.id.at_port(port)).await {
                    Some(server) => return Some(server),
                    None => {
                        is_refused |= !it.is_starting
                            && Duration::from_millis(now_ms().saturating_sub(it.since_ms))
                                > START_TIMEOUT
                    }
                }
            }
            if is_refused {
                return None;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn candidates(&self, role: &WebRole, state: &State, services: &[&String]) -> Vec<Candidate> {
        let (host, mut found) = (&role.host, Vec::new());
        let (members, app) = (host.membership.view(), state.apps.get(&self.app));
        for (&node, soft) in host.soft.all().iter() {
            let is_up = node == host.id || members.state(node).is_some_and(|it| it.is_active());
            for it in soft.instances.iter().filter(|it| is_up && it.app == self.app) {
                let service = app.and_then(|app| app.service_in(it.release, it.process.as_deref()));
                if it.state <= InstanceState::Healthy
                    && service.is_some_and(|(name, _)| services.iter().any(|it| *it == name))
                {
                    let (is_starting, is_distant) = (
                        it.state != InstanceState::Healthy,
                        state.is_away(node, Some(&host.settings.dc)),
                    );
                    found.push(Candidate {
                        is_starting,
                        is_distant,
                        node,
                        id: it.id,
                        since_ms: it.since_ms,
                    });
                }
            }
        }
        found.shuffle(&mut rand::rng());
        found.sort_by_key(|it| (it.is_starting, it.is_distant));
        found
    }

    async fn open_store(
        &self,
        role: &WebRole,
        state: &State,
        (release, store): (u32, &Store),
        client: &mut TcpStream,
    ) -> Option<TcpStream> {
        let environment = role.host.app_environment(state, &self.app, release).await.ok()?;
        let declared = serde_json::from_str(environment.variable(&store.sealed)?).ok()?;
        // Only a port that this node holds may receive the password.
        let mut address = role.host.offers.client_ports.held(store.role)?;
        if store.role == Role::Cache {
            address = MEMCACHED_PORT.address(&role.host.settings);
        }
        let mut server = TcpStream::connect(address).await.ok()?;
        server.set_nodelay(true).ok()?;
        let actual = Credentials {
            app: &self.app,
            instance: self.instance,
            password: environment.password(store.role)?,
        };
        if let Err(error) =
            login::translate(store.role, client, &mut server, &declared, &actual).await
        {
            tracing::debug!(app = self.app, role = %store.role, %error, "a login to a store failed");
            return None;
        }
        Some(server)
    }
}

async fn dial(role: &WebRole, node: NodeId, target: InstanceId) -> Option<Box<dyn Duplex>> {
    if node == role.host.id {
        return Some(Box::new(connect_here(&role.web, target).await?));
    }
    let header = Bytes::copy_from_slice(&target.0.to_be_bytes());
    let mut stream =
        role.host.mesh.open_stream(node, STREAM_SERVICE, header, CONNECT_TIMEOUT).await.ok()?;
    timeout(CONNECT_TIMEOUT, stream.read_u8()).await.ok()?.ok()?;
    Some(Box::new(stream))
}
