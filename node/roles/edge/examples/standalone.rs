//! An edge alone: proxies a port to an address, and keeps what that allows. For measuring.
//!
//! `standalone LISTEN UPSTREAM [DISK_DIRECTORY]`

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use rung_cdn::{Cache, CacheConfig, DiskConfig};
use rung_edge::Edge;
use rung_lb::{AppRoute, Balancer, LbConfig, Place, RoutingTable, Target, TargetState};
use rung_proto::{InstanceId, NodeId};

const MEMORY: u64 = 256 << 20;
const DISK: u64 = 4 << 30;

async fn serve(
    listen: SocketAddr,
    upstream: SocketAddr,
    disk: Option<PathBuf>,
) -> Result<(), String> {
    let cache = Cache::new(CacheConfig { memory: MEMORY });
    if let Some(directory) = disk {
        let config = DiskConfig { directory, max_bytes: Some(DISK) };
        cache.open_disk(config).map_err(|error| error.to_string())?;
        cache.serve_from_disk();
    }
    let config = LbConfig {
        cache: Some(Edge::new(&cache, |_| None)),
        ..LbConfig::new(NodeId(1), "here", listen)
    };
    let balancer = Balancer::start(config, None).map_err(|error| error.failure().to_string())?;
    let instance = Target {
        id: InstanceId(1),
        node: NodeId(1),
        dc: "here".into(),
        place: Place::Local { address: upstream },
        state: TargetState::Ready,
        since_ms: 0,
    };
    let app = AppRoute {
        cached: true,
        has_cdn: true,
        ..AppRoute::new("app", Vec::new(), vec![instance])
    };
    balancer.update(RoutingTable::new(1, vec![app])).await;
    println!("listening on {}", balancer.http_address());
    tokio::select! {
        reason = balancer.failed() => return Err(reason),
        result = tokio::signal::ctrl_c() => result.map_err(|error| error.to_string())?,
    }
    println!("{:?}", cache.counts());
    balancer.stop(Duration::from_secs(5)).await;
    Ok(())
}

fn main() -> ExitCode {
    let addresses: Vec<SocketAddr> =
        std::env::args().skip(1).take(2).filter_map(|word| word.parse().ok()).collect();
    let [listen, upstream] = addresses[..] else {
        eprintln!("usage: standalone LISTEN UPSTREAM [DISK_DIRECTORY]");
        return ExitCode::FAILURE;
    };
    let disk = std::env::args_os().nth(3).map(PathBuf::from);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let served = runtime.map_err(|error| error.to_string());
    match served.and_then(|runtime| runtime.block_on(serve(listen, upstream, disk))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::FAILURE
        }
    }
}
