//! `rungd`: a node of Rung.

mod addresses;
mod budget;
mod edge;
mod heap;
mod log_targets;
mod log_writer;
mod options;
mod reserve;
mod restore;
mod shutdown;
mod telemetry;

use std::io::IsTerminal;
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use rung_admin::{AdminConfig, AdminServer, StartError};
use rung_assembly::node::role_log::{self, RoleLog};
use rung_assembly::node::traces;
use rung_assembly::{Node, NodeBackend, RoleActors, Start};
use rung_backup::{Backups, Recovery};
use rung_cdn_role::files::Files;
use rung_host::handle::host::start_failure;
use rung_host::machine::data_dir::DataDir;
use rung_host::machine::open_files;
use rung_host::{Host, NodeRole, Subsystem};
use rung_launcher::{BuildInfo, PROBE_ARGUMENT, Process};
use rung_lb_role::LbRole;
use rung_proto::{Code, Failure};
use rung_runtime::{ChildSpec, Watchdog, WatchdogConfig};
use rung_storage::Storage;
use rung_upgrade::Upgrades;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

use crate::options::Options;
use crate::shutdown::StopSignals;

/// The roles that this program knows, in the order in which `ctl status` speaks of them.
async fn roles(
    host: &Arc<Host>,
    storage: &Storage,
    backups: &Backups,
    telemetry: &telemetry::Telemetry,
) -> Result<Vec<Arc<dyn NodeRole>>, Failure> {
    let cache = rung_cdn_role::cache();
    let files = Files::new(host);
    let edge = edge::edge(&cache, &files);
    let lb = LbRole::new(host, &edge, telemetry.tracer());
    let port = lb.edge();
    Ok(vec![
        lb,
        rung_cdn_role::CdnRole::new(host, cache, files, port)?,
        rung_dns_role::DnsRole::new(host),
        rung_db_role::DbRole::new(host, storage)?,
        rung_queue_role::QueueRole::new(host, storage)?,
        rung_cache_role::CacheRole::new(host)?,
        rung_redis_role::RedisRole::new(host, storage)?,
        rung_files_role::FilesRole::new(host, storage)?,
        rung_web_role::WebRole::start(host, backups).await?,
        rung_web_role::WorkerRole::new(host),
    ])
}

/// What stopping in order may take before the process ends anyway.
const STOP: Duration = Duration::from_secs(25);
/// The libraries below say much about nothing, and strangers can make the DNS
/// library warn. Raft warns of every heartbeat to a node that is down.
const DEFAULT_LOG: &str = "info,ractor=warn,openraft=warn,openraft::core::heartbeat=error,hickory_proto=error,rung_trace=off";

fn main() -> ExitCode {
    // Apps are started through a second run of this very program.
    if std::env::args().nth(1).as_deref() == Some(rung_web::EXEC_ARGUMENT) {
        rung_web::exec_app();
    }
    if std::env::args().nth(1).as_deref() == Some(PROBE_ARGUMENT) {
        if let Err(error) =
            rung_launcher::check_staged(&std::env::current_exe().unwrap_or_default())
        {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
        println!("{}", BuildInfo::own_json());
        return ExitCode::SUCCESS;
    }
    rung_heap::limit_arenas();
    let role_log = RoleLog::new(log_targets::ROLES);
    start_logging(&role_log);
    let process = Process::enter();
    let options = Options::parse();
    rung_runtime::log_panics();
    open_files::raise_limit();
    // Apps and others end first when memory runs out. Only root may say so.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-500");
    let paths = [Some(&options.data), options.config.as_ref(), options.token_file.as_ref()];
    let checked = paths.into_iter().flatten().try_for_each(|it| rung_repository::refuse_url(it));
    match checked.and_then(|()| run(&options, &process, role_log)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            print_failure(&failure);
            ExitCode::from(failure.code.exit_code())
        }
    }
}

fn start_logging(role_log: &Arc<RoleLog>) {
    let filter =
        EnvFilter::try_from_env("RUNG_LOG").unwrap_or_else(|_| EnvFilter::new(DEFAULT_LOG));
    let lines: Box<dyn Layer<_> + Send + Sync> = if std::io::stderr().is_terminal() {
        Box::new(tracing_subscriber::fmt::layer().with_writer(std::io::stderr))
    } else {
        Box::new(
            tracing_subscriber::fmt::layer()
                .json()
                .with_current_span(false)
                .with_writer(|| log_writer::LogWriter),
        )
    };
    tracing_subscriber::registry()
        .with(lines.with_filter(filter))
        .with(role_log::layer(Arc::clone(role_log)))
        .with(traces::layer(Arc::clone(&role_log.traces)))
        .with(telemetry::layer())
        .init();
}

fn print_failure(failure: &Failure) {
    eprintln!("rungd: {}", failure.what);
    if !failure.why.is_empty() {
        eprintln!("  why:  {}", failure.why);
    }
    if !failure.next.is_empty() {
        eprintln!("  next: {}", failure.next);
    }
    eprintln!("  code: {}", failure.code);
}

fn run(options: &Options, process: &Process, role_log: Arc<RoleLog>) -> Result<(), Failure> {
    let recovery = options.restore.prepare(&options.data)?;
    let data = Arc::new(DataDir::open(&options.data)?);
    reserve::make_room(&data);
    let is_prioritized = std::env::var_os("RUNG_PRIORITY").is_none_or(|value| value != "off");
    let _priority = is_prioritized.then(rung_sched::Priority::acquire);
    let runtime = rung_sched::core_runtime(core_threads())
        .map_err(|error| start_failure("the core runtime could not start", &error))?;
    let watchdog = Watchdog::start(WatchdogConfig::default(), |stall| {
        tracing::error!(?stall, "an event loop stalled");
    })
    .map_err(|error| start_failure("the watchdog could not start", &error))?;
    let _watch = watchdog.watch("core", runtime.handle(), true);
    let tasks = rung_runtime::TaskSet::new();
    tasks.spawn_on(rung_sched::monitor(), runtime.handle());
    let result = runtime.block_on(serve(options, process, data, role_log, recovery));
    runtime.shutdown_timeout(Duration::from_secs(1));
    rung_cgroups::Cgroups::close();
    result
}

/// Threads of the core runtime: membership, consensus and control never wait for a busy
/// role, whose data plane has threads of its own. A commit is a chain of short tasks,
/// which a second thread of a small machine lengthens by waking it for each. The stores'
/// replication runs here too, and takes up to half of a node's CPU time.
fn core_threads() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    cores.div_ceil(2).min(16)
}

async fn serve(
    options: &Options,
    process: &Process,
    data: Arc<DataDir>,
    role_log: Arc<RoleLog>,
    recovery: Option<Recovery>,
) -> Result<(), Failure> {
    rung_launcher::ignore_hangup()
        .map_err(|error| start_failure("cannot install the signal handlers", &error))?;
    let mut signals = StopSignals::install()
        .map_err(|error| start_failure("cannot install the signal handlers", &error))?;
    let (node, storage, upgrades, actors) = tokio::select! {
        started = start(options, process, data, role_log, recovery) => started?,
        () = signals.recv() => return Ok(()),
    };
    let roles =
        node.run(storage.tasks().into_iter().chain(telemetry::spec(&node)).chain(actors).collect());
    let host = &node.host;
    let config = AdminConfig {
        socket_dir: host.data.path().to_owned(),
        upload_dir: host.data.join("uploads"),
        tcp: host.addresses.admin_listener,
        names: addresses::own_names(&host.settings),
        metrics: host.settings.metrics,
        dashboard: rung_dashboard::file,
        limits: rung_admin::Limits::default(),
    };
    let backend = Arc::new(NodeBackend::new(node.clone()));
    let mut admin = AdminServer::start(config, backend).await.map_err(admin_failure)?;
    if let Some(address) = host.settings.admin {
        let access = rung_assembly::RemoteAccess::start(host);
        admin
            .listen_remote(rung_admin::RemoteConfig::new(address), access)
            .map_err(admin_failure)?;
    }
    let (name, id) = (host.name(), host.id);
    tracing::info!(node = name, %id, incarnation = %host.incarnation, "serving");
    let mut log_failed = host.wal.failed();
    let ended = tokio::select! {
        restarts = signals.await_stop(upgrades.restart_requested(), &node, process) => Ok(restarts),
        reason = log_failed.wait_for(Option::is_some) => {
            let why = reason.ok().and_then(|reason| reason.clone()).unwrap_or_default();
            Err(why)
        }
    };
    let is_upgrading = ended.map_err(|why| {
        // What the disk holds is not known any more, so nothing may be promised
        // from it: the process ends, and a start finds out what is there.
        Failure::new(Code::DiskFailed, "this node's write-ahead log has failed")
            .because(why)
            .next("check the disk, then start the node again")
    })?;
    node.announce_shutdown().await;
    if tokio::time::timeout(STOP, stop(&node, roles, &storage, admin)).await.is_err() {
        tracing::warn!("the graceful shutdown timed out; exiting");
    }
    tokio::select! {
        biased;
        // A signal during the shutdown takes precedence over the restart.
        () = signals.recv() => Ok(()),
        () = std::future::ready(()) => match is_upgrading {
            true => {
                rung_cgroups::Cgroups::close();
                Err(start_failure("the node could not restart", &process.restart()))
            }
            false => Ok(()),
        },
    }
}

/// Starts a node with its roles on its data directory. Also returns its remaining actors.
async fn start(
    options: &Options,
    process: &Process,
    data: Arc<DataDir>,
    role_log: Arc<RoleLog>,
    recovery: Option<Recovery>,
) -> Result<(Node, Storage, Arc<Upgrades>, Vec<ChildSpec>), Failure> {
    let known = data.node_file()?;
    let mut start = Start {
        settings: options.settings(known.as_ref().map(|file| (&file.settings, file.joined)))?,
        join: options.join.clone(),
        token_file: options.token_file.clone(),
        certificate_lifetime: Duration::from_secs(options.certificate_lifetime),
        scale_down_after: Duration::from_secs(options.scale_down_after),
        simulate_links: options.simulate_links,
    };
    let previous = known.filter(|known| known.joined).map(|known| known.settings);
    if let Some(recovery) = &recovery {
        recovery.begin(&data)?;
        if start.settings.cluster == options::DEFAULT_CLUSTER
            && options.cluster.is_none()
            && previous.is_none()
        {
            recovery.cluster_name().clone_into(&mut start.settings.cluster);
        }
    }
    addresses::resolve(&mut start.settings, previous.as_ref()).await?;
    let (host, opening) = rung_assembly::start_host(&start, data).await?;
    let budget = budget::start(&host);
    let heap = heap::spec(&host);
    let upgrades = Upgrades::open(&host, process.clone()).await;
    host.consensus.adapt_elections();
    host.consensus.allow_sleep(host.settings.timing().shared_heartbeat());
    rung_storage::allow_read_leases(&host);
    let backups = Backups::new(&host)?;
    let storage = Storage::start(&host, &backups)?;
    let history = rung_history::Recorder::new(&host)?;
    let telemetry = telemetry::Telemetry::new(&host);
    let roles = roles(&host, &storage, &backups, &telemetry).await?;
    let alerting = rung_alerts_adapter::Alerting::new(&host, &history);
    let restore = recovery.map(|recovery| recovery.spec(&backups));
    let drains = rung_log_drains::LogDrains::new(&host, &roles);
    let subsystems: Vec<Arc<dyn Subsystem>> =
        vec![Arc::new(backups), telemetry, Arc::new(history.clone()), alerting, drains];
    let node = Node::open(host, opening, roles, subsystems, role_log).await?;
    let history = history.spec(Arc::new(NodeBackend::new(node.clone())));
    let actors = restore.into_iter().chain([budget, heap, history, upgrades.spec()]).collect();
    Ok((node, storage, upgrades, actors))
}

async fn stop(node: &Node, roles: RoleActors, storage: &Storage, admin: AdminServer) {
    node.leave(roles).await;
    storage.close().await;
    admin.stop().await;
    node.close().await;
}

/// Adds the owner of the port, if it is in use.
fn admin_failure(error: StartError) -> Failure {
    let owner = match &error {
        StartError::Port { address, .. }
        | StartError::MetricsPort { address, .. }
        | StartError::RemotePort { address, .. } => {
            rung_host::PortOwner::of_tcp(*address).map(|it| format!("{address} is in use by {it}"))
        }
        _ => None,
    };
    let failure = Failure::from(error);
    Failure { why: owner.unwrap_or(failure.why), ..failure }
}
