//! The web role: runs the web processes and the workers of apps on one node.
//!
//! It fetches and unpacks releases, starts each instance on a port of its own as
//! a user that may little, checks its health, starts it again when it crashes,
//! drains and stops it, keeps what it prints, and hands requests from balancers
//! on other nodes to it. It also executes runs: builds, release commands, cron jobs and consoles.
//!
//! It does *not* decide what runs where: that is [`WebRole::reconcile`]'s
//! argument, from committed state. It does not understand HTTP beyond its own
//! health checks.

mod builtin;
mod cause;
mod check;
mod container;
mod directories;
mod disk;
mod environment;
mod gate;
pub mod health;
mod health_check;
pub mod health_h2c;
pub mod home_page;
mod instance;
mod instance_set;
mod launch;
pub mod lifecycle;
pub mod logs;
mod packages;
mod php;
mod ports;
mod predecessors;
pub mod relay;
mod releases;
pub mod retained;
mod role;
mod run;
mod sandbox;
mod terminal;
pub mod unsaved;
mod usage;
mod users;
pub mod volume;
mod warnings;

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rung_isolation::{family, folders, process, program, view};
use rung_proto::{Digest, Failure, NodeId};

pub use builtin::exec_app;
pub use check::{has_remote_styles, page_assets, page_links, page_resources};
pub use directories::{MountedDirectory, ServeDirectory};
pub use instance::{BuildContext, InstanceSpec, RunSpec, ServiceSpec};
pub use lifecycle::Policy;
pub use logs::{AppLog, Follow, Followed, LogLine};
pub use predecessors::{Predecessors, StartContext};
pub use role::{Metrics, WebError, WebRole, make_room};
pub use rung_isolation::{EXEC_ARGUMENT, procfs};
pub use users::UserPolicy;
pub use warnings::limit_warnings;

/// Makes sure that a bundle is in the local store, pulling it from a peer.
pub type Fetch = Arc<dyn Fn(Digest) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A layer of a build result.
pub enum Layer {
    Packed(PathBuf),
    /// Unchanged since an earlier build, and in this node's store.
    Stored(Digest),
}

/// Stores and replicates a layer.
pub type Publish = Arc<dyn Fn(Layer) -> BoxFuture<'static, Result<Digest, Failure>> + Send + Sync>;

/// Resolves when nothing new comes to an instance that drains: every balancer acknowledged
/// that it is removed, or the silent ones were waited for long enough. For a worker, when no
/// queue delivers new jobs to it.
pub type Drained = Arc<dyn Fn(&InstanceSpec) -> BoxFuture<'static, ()> + Send + Sync>;

/// Ports that instances get unless the configuration says otherwise: below those
/// that Linux gives to outgoing connections.
pub const DEFAULT_PORTS: RangeInclusive<u16> = 20_000..=29_999;

/// How the role works on this node.
#[derive(Clone, Debug)]
pub struct WebConfig {
    pub node: NodeId,
    /// For `RUNG_NODE`.
    pub node_name: String,
    /// For `RUNG_DC`.
    pub dc: String,
    /// A directory of the role's own, `web` in the node's data directory. Where
    /// this process may not mount, apps with users of their own must be able to
    /// pass through its parents.
    pub data_dir: PathBuf,
    /// The loopback address that apps listen on.
    pub host: IpAddr,
    pub user: UserPolicy,
    /// A program that calls [`exec_app`] when its only argument is
    /// [`EXEC_ARGUMENT`]: the node's own binary.
    pub exec_helper: PathBuf,
    pub port_range: RangeInclusive<u16>,
    /// Open files that one process may have.
    pub open_files: u64,
    pub policy: Policy,
}
