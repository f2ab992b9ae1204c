//! The role `files` on a node: the replicas of buckets, the S3 port, shared directories, and the
//! requests of `ctl files`. `rung_storage` manages the stores that hold the buckets' metadata.

// Optimized builds prove `Send` through a shard, down to the syntax trees of its statements.
#![recursion_limit = "256"]

mod acls;
mod buckets;
mod cleanup;
mod failed_writes;
mod findings;
mod metrics;
mod offsite;
mod port;
mod requests;
mod secrets;
mod variables;

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use rung_admin::{Answer, RoleRequest};
use rung_api::Finding;
use rung_control_plane::state::StoreKind;
use rung_control_plane::{State, View};
use rung_files::{Files, FilesConfig, Limits};
use rung_host::cluster::protocol::{STREAM_FILES, service};
use rung_host::cluster::site_url::site_url;
use rung_host::handle::offers::SharedDirectory;
use rung_host::machine::limits::{Usage, store_usage};
use rung_host::{Host, NodeRole, Port, PortSpec};
use rung_proto::{Code, Failure, Role};
use rung_runtime::ChildSpec;
use rung_s3::Server;
use rung_storage::Storage;
use tokio::runtime::{Handle, Runtime};

const S3_PORT: PortSpec = PortSpec::loopback(rung_bucket::PORT);
const DIRECTORY: &str = "files";
/// Replaces the day for which unreferenced blobs are retained.
const GRACE_VARIABLE: &str = "RUNG_FILES_GRACE";
const MAX_THREADS: usize = 4;
const MAX_BLOCKING_THREADS: usize = 64;

/// The buckets of a node.
pub struct FilesRole {
    host: Arc<Host>,
    storage: Storage,
    files: Files,
    port: Port<Server>,
    /// Runs transfers and shared directories, which must not delay consensus.
    runtime: Option<Runtime>,
}

impl FilesRole {
    /// # Errors
    /// When the node has one already, or its threads cannot be started.
    pub fn new(host: &Arc<Host>, storage: &Storage) -> Result<Arc<Self>, Failure> {
        let (limits, runtime) = (limits()?, runtime(host)?);
        let files = Files::new(FilesConfig {
            node: host.id,
            dc: host.dc().to_owned(),
            mesh: host.mesh.clone(),
            service: service::FILES,
            stream_kind: STREAM_FILES,
            root: host.data.make_private_dir(DIRECTORY)?,
            directory: storage.directory(StoreKind::Files),
            runtime: runtime.handle().clone(),
            limits,
        });
        let here = files.clone();
        host.serve_calls(service::FILES, "files", Arc::new(move |call| here.serve_call(call)))?;
        let here = files.clone();
        host.serve_streams(STREAM_FILES, move |_, header, stream| {
            here.serve_stream(header, stream)
        })?;
        bind(host, &files, runtime.handle().clone());
        offsite::register(storage, &files);
        let port = Port::new(Role::Files);
        host.offers.client_ports.register(&port, S3_PORT.address(&host.settings));
        Ok(Arc::new(Self {
            host: Arc::clone(host),
            storage: storage.clone(),
            files,
            port,
            runtime: Some(runtime),
        }))
    }
}

fn limits() -> Result<Limits, Failure> {
    let mut limits = Limits::default();
    if let Ok(text) = std::env::var(GRACE_VARIABLE) {
        let range = std::time::Duration::from_secs(1)..=rung_duration::YEAR;
        let grace = rung_duration::parse_in(&text, range).map_err(|error| {
            Failure::new(Code::Config, format!("{GRACE_VARIABLE} is not valid")).because(error)
        })?;
        limits.unreferenced = grace;
        limits.unreferenced_when_full = limits.unreferenced_when_full.min(grace);
        limits.collect_interval = limits.collect_interval.min(grace);
    }
    Ok(limits)
}

fn runtime(host: &Host) -> Result<Runtime, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(host.limits.threads_or(|cpus| cpus.min(MAX_THREADS)))
        .max_blocking_threads(MAX_BLOCKING_THREADS)
        .thread_name("rung-buckets")
        .enable_all()
        .build();
    runtime.map_err(|error| {
        Failure::new(Code::Internal, "the threads for buckets cannot be started").because(error)
    })
}

/// Offers buckets to the apps and to the other roles of this node.
fn bind(host: &Arc<Host>, files: &Files, runtime: Handle) {
    let (state, settings) = (host.control.watch_state(), host.settings.clone());
    host.bindings.provide(Role::Files, move |process| {
        let public = |domain: &str| site_url(domain, &state.borrow(), &settings);
        variables::of(process, public)
    });
    let (files, node) = (files.clone(), Arc::downgrade(host));
    host.offers.on_serve_directory(move |directory| {
        let SharedDirectory { app, prefix, device, uid, gid, scratch, log } = directory;
        let (node, name) = (node.clone(), app.clone());
        let report = Arc::new(move |message: String| {
            if let Some(host) = node.upgrade() {
                failed_writes::record(&host, &name, &message);
            }
            log(message);
        });
        let options = rung_fuse::Options { prefix, device, uid, gid, scratch, report };
        match rung_fuse::Mount::start(files.bucket(&app), options, runtime.clone()) {
            Ok(mount) => Ok(Box::new(mount)),
            Err(error) => {
                Err(Failure::new(Code::Internal, "a shared directory cannot be served")
                    .because(error))
            }
        }
    });
}

impl NodeRole for FilesRole {
    fn role(&self) -> Role {
        Role::Files
    }

    fn everywhere(self: Arc<Self>) -> Vec<ChildSpec> {
        vec![buckets::spec(Arc::clone(&self)).role(Role::Files), port::spec(self).role(Role::Files)]
    }

    fn request(&self, request: RoleRequest) -> Answer<'_, Bytes> {
        Box::pin(requests::answer(self, request))
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        vec![S3_PORT.address(&self.host.settings)]
    }

    fn closed_ports(&self) -> Vec<Finding> {
        self.port.findings()
    }

    fn findings(&self, state: &State, view: &View) -> Vec<Finding> {
        let mut all = rung_storage::findings::stores(StoreKind::Files, state, view);
        all.extend(findings::buckets(state, view));
        all.extend(failed_writes::findings(state, view));
        all
    }

    fn limits(&self) -> Vec<Usage> {
        let Some(server) = self.port.server() else { return Vec::new() };
        let refused = server.counters().connections_refused;
        let max = port::max_connections(&self.host.limits);
        vec![store_usage("s3-connections", server.connections(), max, refused)]
    }

    fn metrics(&self, out: &mut String) {
        if let Some(server) = self.port.server() {
            metrics::clients(&server, out);
        }
        metrics::replicas(&self.host.soft.mine().buckets, out);
    }
}

impl Drop for FilesRole {
    fn drop(&mut self) {
        // Dropping a runtime would block, which async code must not.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
