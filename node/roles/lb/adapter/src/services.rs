//! The actor that runs one load balancer for each private service that this node's apps call.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use rung_host::machine::clock::now_ms;
use rung_lb::{AccessLog, Balancer, LbConfig, Limits, RoutingTable};
use rung_proto::{NodeId, Role};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::task::AbortHandle;

use crate::{LbRole, Observer, Routed, access_logs, load, routes, table};

const RETRY_DELAY: Duration = Duration::from_millis(200);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

enum Message {
    InputChanged,
    Update,
    ReportDue,
    /// A data-plane thread has exited, for this reason.
    Failed(String),
}

struct Services {
    role: Arc<LbRole>,
    proxies: BTreeMap<String, Proxy>,
    /// Opened for the first proxy, and shared by all.
    access_log: Option<AccessLog>,
    /// The cluster is watched only from the first listener on, so other nodes stay idle.
    is_watching: bool,
    update: Timer,
    report: Timer,
}

struct Proxy {
    balancer: Arc<Balancer>,
    is_tcp: bool,
    since_ms: u64,
    avoided: BTreeMap<NodeId, bool>,
    failure: AbortHandle,
}

pub fn spec(role: Arc<LbRole>) -> ChildSpec {
    ChildSpec::actor("services", move |cx| {
        cx.watch(role.host.watch_service_listeners(), || Message::InputChanged);
        cx.notify(Message::Update);
        Services {
            role: Arc::clone(&role),
            proxies: BTreeMap::new(),
            access_log: None,
            is_watching: false,
            update: cx.timer(|| Message::Update),
            report: cx.timer(|| Message::ReportDue),
        }
    })
}

impl Actor for Services {
    type Message = Message;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        match message {
            Message::InputChanged => self.update.set_at_most(Duration::ZERO),
            Message::Update => self.update(cx).await?,
            Message::ReportDue => self.report(),
            Message::Failed(reason) => return Err(reason.into()),
        }
        Ok(())
    }
}

impl Services {
    async fn update(&mut self, cx: &Context<Message>) -> TaskResult {
        let host = Arc::clone(&self.role.host);
        let listeners = host.used_service_listeners();
        if listeners.is_empty() {
            self.close();
            return Ok(());
        }
        if !std::mem::replace(&mut self.is_watching, true) {
            cx.watch(host.control.watch_state(), || Message::InputChanged);
            cx.watch(host.membership.watch(), || Message::InputChanged);
            cx.watch(host.soft.watch_mine(), || Message::InputChanged);
            cx.watch(host.soft.watch_others(), || Message::InputChanged);
        }
        let (state, members, soft) =
            (host.control.state(), host.membership.view(), host.soft.all());
        let existing = listeners.keys().filter(|name| state.service(name).is_some());
        let apps: Vec<_> = existing.filter_map(|name| state.apps.get(name)).collect();
        let local = |id| host.offers.instance_address(id);
        let all = table::routes(apps.into_iter(), host.id, &state, &members, &soft, local);
        // The connections for a missing service are reset, since a 404 could pass for its response.
        let is_tcp = |name: &str| state.service(name).is_none_or(|service| service.is_tcp);
        self.proxies.retain(|name, it| listeners.contains_key(name) && it.is_tcp == is_tcp(name));
        let (mut is_applied, access_log) = (true, self.access_log().await?);
        for (name, listener) in listeners {
            let proxy = match self.proxies.entry(name.clone()) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let config = config(&self.role, listener, is_tcp(&name))?;
                    let config = LbConfig { access_log: access_log.clone(), ..config };
                    let mesh = Some(host.mesh.clone());
                    let start = tokio::task::spawn_blocking(move || Balancer::start(config, mesh));
                    entry.insert(Proxy::new(start.await??, is_tcp(&name), cx))
                }
            };
            routes::avoid_suspects(&host, &members, &proxy.balancer, &mut proxy.avoided);
            let apps = all.iter().filter(|route| route.name == name).cloned().collect();
            match proxy.balancer.update(RoutingTable::new(state.index, apps)).await {
                true => proxy.balancer.resume().await,
                false => is_applied = false,
            }
        }
        let balancers = self.proxies.values().map(|proxy| Arc::downgrade(&proxy.balancer));
        self.role.shared.services.send_replace(balancers.collect());
        let routed = soft.values().map(|it| (it.node, (it.incarnation, it.version)));
        match is_applied {
            true => self.acknowledge(Some(routed.collect())),
            false => self.update.set(RETRY_DELAY),
        }
        self.report.set_at_most(REPORT_INTERVAL);
        Ok(())
    }

    async fn access_log(&mut self) -> Result<AccessLog, tokio::task::JoinError> {
        if let Some(log) = &self.access_log {
            return Ok(log.clone());
        }
        let config = access_logs::config(&self.role.host, load::Source::Services);
        let log = tokio::task::spawn_blocking(|| config.share()).await?.unwrap_or_else(|error| {
            tracing::warn!(%error, "calls to private services are not logged");
            AccessLog::Off
        });
        Ok(self.access_log.insert(log).clone())
    }

    /// Publishes the versions of the soft state that are routed by. A drain waits for them.
    fn acknowledge(&self, routed: Option<Routed>) {
        let LbRole { host, shared, .. } = &*self.role;
        let own = routed.as_ref().and_then(|routed| routed.get(&host.id));
        host.soft.acknowledge_here(Role::Web, own.map(|(_, version)| *version));
        shared.services_routed.send_replace(routed);
    }

    /// Reports the load of autoscaled services.
    fn report(&self) {
        let LbRole { host, shared, .. } = &*self.role;
        let state = host.control.state();
        let loads = |proxy: &Proxy| load::loads(&proxy.balancer.metrics(), proxy.since_ms, &state);
        let loads: Vec<_> = self.proxies.values().flat_map(loads).collect();
        if !loads.is_empty() {
            self.report.set(REPORT_INTERVAL);
        }
        shared.loads.publish(host, load::Source::Services, loads);
    }

    fn close(&mut self) {
        self.proxies.clear();
        self.acknowledge(None);
        self.report();
    }
}

impl Drop for Services {
    fn drop(&mut self) {
        self.close();
    }
}

impl Proxy {
    fn new(balancer: Balancer, is_tcp: bool, cx: &Context<Message>) -> Self {
        let balancer = Arc::new(balancer);
        let watched = Arc::clone(&balancer);
        let failure = cx.pipe(async move { Message::Failed(watched.failed().await) });
        Self { balancer, is_tcp, since_ms: now_ms(), avoided: BTreeMap::new(), failure }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.failure.abort();
    }
}

fn config(role: &LbRole, listener: Arc<TcpListener>, is_tcp: bool) -> std::io::Result<LbConfig> {
    let (host, address) = (&role.host, listener.local_addr()?);
    Ok(LbConfig {
        listener: Some(listener),
        is_tcp,
        threads: 1,
        starts_paused: true,
        tracer: role.shared.tracer.clone(),
        observer: Some(Arc::new(Observer(Arc::clone(host)))),
        limits: Limits {
            connections: host.limits.max_connections,
            open_files: host.limits.open_files,
            buffer_memory: Arc::clone(&role.shared.buffer_memory),
            ..Limits::default()
        },
        ..LbConfig::new(host.id, host.dc(), address)
    })
}
