//! The roles `web` and `worker` on a node: keeps their processes at what the state says, and
//! tells the others how they are.

mod attach;
mod container_network;
mod cron;
mod images;
mod metrics;
mod platform;
mod predecessors;
mod projects;
mod reconciler;
mod releases;
mod retention;
mod service_filters;
mod status;
mod unsaved;
mod volumes;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use rung_admin::{Answer, Duplex, RoleRequest};
use rung_api::endpoints::WebApi;
use rung_api::soft::NodeSoftState;
use rung_api::{Finding, LogSearch, Status};
use rung_control_plane::queries::lifecycle;
use rung_control_plane::{State, View};
use rung_host::cluster::protocol::{STREAM_HTTP, STREAM_RUN};
use rung_host::cluster::site_url::site_url;
use rung_host::handle::offers::SharedDirectory;
use rung_host::handle::role::{
    AppLine, AppLog, LogFiles, LogFormat, OutputLine, endless, endpoint, respond,
};
use rung_host::machine::clock::now_ms;
use rung_host::{Host, NodeRole};
use rung_membership::MemberState;
use rung_proto::{Code, Failure, InstanceId, NodeId, Role};
use rung_runtime::{ChildSpec, TaskResult};
use rung_web::{Followed, MountedDirectory, UserPolicy, WebConfig};

pub use crate::projects::login;
pub use crate::volumes::ranges as volume_ranges;
pub use crate::worker::WorkerRole;

/// How long a silent balancer is waited for before a drained instance ends.
const SILENT_BALANCER: Duration = Duration::from_secs(10);
/// How long processes may take to end when the node stops.
const STOP: Duration = Duration::from_secs(15);

/// The processes of apps on a node.
pub struct WebRole {
    host: Arc<Host>,
    web: rung_web::WebRole,
    platform: String,
    volumes: Arc<volumes::Volumes>,
}

impl NodeRole for WebRole {
    fn role(&self) -> Role {
        Role::Web
    }

    fn everywhere(self: Arc<Self>) -> Vec<ChildSpec> {
        let publisher = Arc::clone(&self);
        // They stop in reverse order, so the publisher reports the last change.
        vec![
            endless("web-status", move || Arc::clone(&publisher).publish()),
            retention::spec(Arc::clone(&self.host)),
            self.web.actor().role(Role::Web),
            volumes::spec(Arc::clone(&self.volumes)),
            reconciler::spec(self).role(Role::Web),
        ]
    }

    fn app_log(&self, app: &str, lines: usize) -> Option<AppLog> {
        let log = self.web.logs(app)?;
        let line = |line: rung_web::LogLine| AppLine {
            at_ms: line.at_ms,
            instance: Some(line.instance),
            text: line.text,
        };
        // Followed first, so that nothing is missing between.
        let new = stream::unfold(log.follow(), move |mut new| async move {
            let followed = match new.next().await? {
                Followed::Line(new) => line((*new).clone()),
                Followed::Lost(count) => AppLine {
                    at_ms: now_ms(),
                    instance: None,
                    text: format!(
                        "({count} {} lost: the reader was too slow)",
                        if count == 1 { "line was" } else { "lines were" }
                    ),
                },
            };
            Some((followed, new))
        });
        let past = async move {
            let past = tokio::task::spawn_blocking(move || log.tail(lines, None)).await;
            past.unwrap_or_default().into_iter().map(line).collect()
        };
        Some(AppLog { past: past.boxed(), new: new.boxed() })
    }

    fn log_files(&self, search: &LogSearch) -> Vec<LogFiles> {
        let Some(app) = search.app.as_ref().filter(|_| !search.requests) else { return Vec::new() };
        let format = LogFormat::Output(|bytes| {
            let line = rung_web::logs::parse_line(bytes)?;
            Some(OutputLine { at_ms: line.at_ms, instance: Some(line.instance), text: line.text })
        });
        let (node, source) = (self.host.name().to_owned(), app.clone());
        Vec::from_iter(self.web.log_paths(app).map(|paths| LogFiles {
            node,
            source,
            paths,
            format,
        }))
    }

    fn attach(&self, run: InstanceId) -> Option<Answer<'_, Box<dyn Duplex>>> {
        Some(attach::connect(self, run).boxed())
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(async move {
            let (host, state) = (&self.host, self.host.control.state());
            match endpoint(self.role(), &request)? {
                WebApi::ListCronJobs(it) => respond(&it, &cron::jobs(&state)),
                WebApi::ListStores(it) => respond(&it, &lifecycle::stores(&state, &host.view())),
                WebApi::ListReleases(it) => respond(&it, &releases::releases(&state, &it.app)?),
                WebApi::GetReleaseHistory(it) => respond(&it, &releases::history(&state, &it.app)?),
                WebApi::ListRuns(it) => respond(&it, &releases::runs(&state, &it.app)?),
                WebApi::GetContainerDefault(it) => {
                    respond(&it, &Some(images::container_default(&state, &it.app)))
                }
                WebApi::ReuseLayers(it) => {
                    respond(&it, &images::reuse(host, &state, &it.app, request.body(&it)?).await)
                }
                WebApi::CheckUnsavedFiles(it) => {
                    let reports = unsaved::current(host, &it.app, &[]).await?;
                    respond(&it, &unsaved::warnings(&state, reports.iter()))
                }
                WebApi::ListUnsavedFiles(it) => {
                    respond(&it, &unsaved::current(host, &it.app, &request.body(&it)?).await?)
                }
                WebApi::GetStoreVariables(it) => {
                    let release = state.apps.get(&it.app).and_then(|app| app.current).unwrap_or(0);
                    let environment = host.app_environment(&state, &it.app, release).await?;
                    respond(&it, &environment.for_client(request.body(&it)?))
                }
            }
        })
    }

    fn status(&self, state: &State, view: &View, status: &mut Status) {
        status.apps = state.apps.keys().filter_map(|app| status::app(app, state, view)).collect();
        for app in status.apps.iter_mut().filter(|it| !it.private) {
            app.url = app.domain.as_ref().map(|it| site_url(it, state, &self.host.settings));
        }
        status.warnings.extend(status::warnings(state, view));
    }

    fn findings(&self, state: &State, view: &View) -> Vec<Finding> {
        [
            status::limit_findings(state, view),
            unsaved::findings(state, view),
            cron::findings(state),
            volumes::findings(state, view),
        ]
        .concat()
    }

    fn live_findings(&self) -> BoxFuture<'_, Vec<Finding>> {
        container_network::findings(self).boxed()
    }

    fn metrics(&self, out: &mut String) {
        metrics::render(&self.web.metrics(), out);
        metrics::instances(&self.host.soft.mine(), &self.host.control.state(), out);
    }

    fn finish_jobs(&self) -> BoxFuture<'_, ()> {
        self.web.finish_jobs().boxed()
    }

    fn drain(&self) -> BoxFuture<'_, ()> {
        self.web.stop(STOP).boxed()
    }
}

impl WebRole {
    /// Ends what a former run of the node left, and waits for what the cluster wants.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn start(
        host: &Arc<Host>,
        backups: &rung_backup::Backups,
    ) -> Result<Arc<Self>, Failure> {
        let settings = &host.settings;
        let exec_helper = std::env::current_exe().map_err(|error| {
            Failure::new(Code::Internal, "cannot determine the path of this executable")
                .because(error)
        })?;
        let config = WebConfig {
            node: host.id,
            node_name: settings.name.clone(),
            dc: settings.dc.clone(),
            data_dir: host.data.join("web"),
            host: match settings.bind.is_loopback() {
                true => settings.bind,
                false => IpAddr::V4(Ipv4Addr::LOCALHOST),
            },
            user: UserPolicy::detect(),
            exec_helper,
            port_range: rung_web::DEFAULT_PORTS,
            open_files: 65_536,
            policy: rung_web::Policy::default(),
        };
        let apps_share_user = !matches!(config.user, UserPolicy::PerApp { .. });
        let bundles = host.bundles.clone();
        let fetch: rung_web::Fetch = Arc::new(move |digest| {
            let bundles = bundles.clone();
            Box::pin(async move { bundles.fetch(digest).await })
        });
        let (bundles, control) = (host.bundles.clone(), host.control.clone());
        let publish: rung_web::Publish = Arc::new(move |layer| {
            let (bundles, leader) = (bundles.clone(), control.leadership().leader);
            Box::pin(async move {
                match layer {
                    rung_web::Layer::Packed(file) => Ok(bundles.accept(file, leader).await?.digest),
                    rung_web::Layer::Stored(digest) => {
                        bundles.replicate(digest, leader).await.map(|()| digest)
                    }
                }
            })
        });
        let here = Arc::downgrade(host);
        let drained: rung_web::Drained = Arc::new(move |spec| {
            let (here, instance) = (Weak::clone(&here), spec.id);
            let is_worker = !spec.takes_requests();
            let service = spec.manifest.is_private().then(|| spec.app.clone());
            Box::pin(async move {
                match here.upgrade() {
                    Some(host) if is_worker => host.offers.stop_deliveries(instance),
                    Some(host) => drained(&host, instance, service.as_deref()).await,
                    None => {}
                }
            })
        });
        let (store, serve) = (host.bundles.store(), directory_server(Arc::downgrade(host)));
        let web = rung_web::WebRole::start(config, store, fetch, publish, drained, serve);
        let web = web.await.map_err(|error| {
            Failure::new(Code::DiskFailed, "the web role could not start").because(error)
        })?;
        // The launcher then restores the previous binary, which can still run them.
        if let Some(error) = web.container_error()
            && host.soft.mine().upgrade.is_on_trial()
            && rung_sched::blocking(|| web.has_run_containers())
        {
            let what = "this version cannot run the containers of this node";
            return Err(Failure::new(Code::Precondition, what)
                .because(error)
                .next("correct that, and upgrade again"));
        }
        let platform = rung_sched::blocking(platform::detect);
        // One update: a reported platform implies that `apps_share_user` is set.
        host.soft.update(|mine| {
            mine.platform.clone_from(&platform);
            mine.apps_share_user = apps_share_user;
            mine.sandbox_error = web.sandbox_error();
            mine.container_error = web.container_error();
        });
        if web.isolates_ports() {
            host.guard_service_listeners(rung_web::WebRole::exclude_apps);
        }
        let volumes = volumes::Volumes::start(host, &web, backups)?;
        let role = Arc::new(Self { host: Arc::clone(host), web, platform, volumes });
        let here = Arc::clone(&role);
        host.serve_streams(STREAM_RUN, move |_, header, stream| {
            if let Ok(id) = <[u8; 8]>::try_from(header.as_ref()) {
                here.web.attach(InstanceId(u64::from_be_bytes(id)), stream);
            }
        })?;
        unsaved::serve(host)?;
        projects::serve(&role)?;
        predecessors::serve(&role)?;
        container_network::serve(&role)?;
        let here = Arc::clone(&role);
        host.serve_streams(STREAM_HTTP, move |_, header, stream| {
            here.web.serve_stream(&header, stream);
        })?;
        let here = Arc::clone(&role);
        host.offers.say_where_instances_are(move |id| here.web.local_address(id));
        let here = Arc::clone(&role);
        host.offers.on_response(move |id, has_responded| here.web.note_response(id, has_responded));
        Ok(role)
    }

    /// Publishes what the instances do. Never ends.
    async fn publish(self: Arc<Self>) -> TaskResult {
        let (mut status, mut runs) = (self.web.status(), self.web.runs());
        loop {
            status.mark_unchanged();
            runs.mark_unchanged();
            // Read within the edit: an older look must never be told after a newer.
            self.host.soft.update(|mine| self.tell_instances(mine));
            let changed = tokio::select! {
                changed = status.changed() => changed,
                changed = runs.changed() => changed,
            };
            if changed.is_err() {
                return Ok(());
            }
        }
    }

    /// Says how the instances are. What jobs they hold is said by who gave them.
    fn tell_instances(&self, mine: &mut NodeSoftState) {
        let held: BTreeMap<_, _> = mine.instances.iter().map(|it| (it.id, it.held)).collect();
        mine.instances = self.web.status().borrow().clone();
        mine.runs = self.web.runs().borrow().clone();
        let state = self.host.control.state();
        for instance in &mut mine.instances {
            // An unchanged service continues as part of a later release.
            instance.release =
                state.instances.get(&instance.id).map_or(instance.release, |it| it.release);
            instance.held = held.get(&instance.id).copied().unwrap_or(0);
        }
    }
}

/// Passes shared directories on to the role `files`.
fn directory_server(host: Weak<Host>) -> rung_web::ServeDirectory {
    Arc::new(move |MountedDirectory { app, prefix, device, owner: (uid, gid), scratch, log }| {
        let stopping = || Failure::new(Code::Precondition, "the node is stopping");
        let directory = SharedDirectory { app, prefix, device, uid, gid, scratch, log };
        host.upgrade().ok_or_else(stopping)?.offers.serve_directory(directory)
    })
}

/// Balancers that must let go of an instance before it ends.
fn balancers(node: &Host) -> Vec<NodeId> {
    let state = node.control.state();
    let members = node.membership.view();
    let serves = |role: &Role| [Role::Lb, Role::Cdn].contains(role);
    let owners = [Role::Lb, Role::Cdn].map(|role| state.role(role).owners.into_keys());
    let mut owners: BTreeSet<NodeId> = owners.into_iter().flatten().collect();
    owners.extend(node.soft.all().values().filter(|it| it.lb_closes_late).map(|it| it.node));
    owners
        .into_iter()
        .filter(|owner| match *owner == node.id {
            true => node.soft.mine().serving.iter().any(serves),
            false => members.state(*owner).is_some_and(MemberState::is_active),
        })
        .collect()
}

/// The live nodes that run a load balancer for a private service.
fn callers(host: &Host, service: &str) -> Vec<NodeId> {
    let (state, members) = (host.control.state(), host.membership.view());
    let nodes = state.service_uses().filter(|(_, used)| *used == service).map(|(node, _)| node);
    let is_live = |node: &NodeId| members.state(*node).is_some_and(MemberState::is_active);
    nodes.filter(|node| *node == host.id || is_live(node)).collect()
}

/// Waits until every balancer has let go of an instance, or was silent too long.
async fn drained(node: &Host, instance: InstanceId, service: Option<&str>) {
    let peers = || service.map_or_else(|| balancers(node), |service| callers(node, service));
    let silent = node.soft.drain_acknowledged(instance, peers, SILENT_BALANCER).await;
    if !silent.is_empty() {
        tracing::warn!(%instance, ?silent, "load balancers did not acknowledge a removal");
    }
}
