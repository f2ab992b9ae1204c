//! The command line.

mod access;
pub mod alerts;
pub mod app_option;
mod apps;
mod archives;
mod backup;
mod cache;
mod cdn;
mod certificates;
mod dashboard;
mod data_centers;
mod databases;
mod db_import;
mod db_roles;
mod db_upgrade;
mod deploy;
mod dns;
mod domains;
mod files;
mod history;
mod init;
mod log_drains;
mod logs;
mod nodes;
mod queues;
mod recovery;
mod redis;
mod runs;
mod scaled;
mod secondaries;
mod shards;
mod top;
mod upgrade;
mod volumes;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Parser, Subcommand};
use rung_proto::{Failure, Role};

pub use self::access::{AddOperatorArguments, ContextCommand, LoginArguments, OperatorCommand};
pub use self::app_option::AppFilter;
pub use self::apps::{AppCommand, BlockArguments, EnvCommand};
pub use self::archives::{ArchiveArguments, ArchiveCommand};
pub use self::backup::{BackupCommand, RestoreArguments, SetupArguments};
pub use self::cache::CacheCommand;
pub use self::cdn::CdnCommand;
pub use self::certificates::CertCommand;
pub use self::dashboard::DashboardArguments;
pub use self::data_centers::{ChaosCommand, DcCommand, LinkArguments};
pub use self::databases::{DbCommand, ForkArguments};
pub use self::db_import::DbImportArguments;
pub use self::db_roles::{DbLoginCommand, DbRoleCommand, DbRoleName, NewDbRole};
pub use self::db_upgrade::DbUpgradeArguments;
pub use self::deploy::{DeployArguments, UnsavedOptions, Variant};
pub use self::dns::{DnsCommand, DnsImport};
pub use self::domains::DomainCommand;
pub use self::files::{CopyArguments, FilesCommand};
pub use self::history::HistoryArguments;
pub use self::init::InitArguments;
pub use self::log_drains::LogDrainCommand;
pub use self::logs::{EventsArguments, LogTime, LogsArguments, Since};
pub use self::nodes::{NodeCommand, RoleCommand, TokenCommand};
pub use self::queues::QueueCommand;
pub use self::recovery::{ConsentOptions, RecoverOptions, TailCommand};
pub use self::redis::{RedisCommand, RedisCopyArguments};
pub use self::runs::{CronCommand, OpCommand, RunArguments};
pub use self::scaled::{Count, PoolSize, RebalanceSetting, Scaled};
pub use self::secondaries::{AddSecondary, SecondaryCommand};
pub use self::shards::ShardCommand;
pub use self::top::TopArguments;
pub use self::upgrade::UpgradeArguments;
pub use self::volumes::VolumeCommand;
use crate::output::Format;
use crate::render::time::parse_duration;

/// Groups the commands, which clap alone would list in one column.
const GROUPS: [(&str, &str); 10] = [
    ("Getting started", "init deploy status logs env run db scale rollback doctor"),
    ("Inspection", "dashboard top history events trace capacity alert log-drain explain audit"),
    ("Apps", "releases restart cron app"),
    ("Databases", "promote shard"),
    ("Files, queues and caches", "files queue cache redis volume"),
    ("Backups", "backup"),
    ("Domains and CDN", "domain cert dns cdn"),
    ("Nodes and roles", "node role move grow rebalance token upgrade recover"),
    ("Data centers", "dc failover can-lose chaos"),
    ("Operations and access", "op operator login context ui completions"),
];

fn help_template(root: &clap::Command) -> String {
    let entry = |name: &str| {
        let about = root.find_subcommand(name)?.get_about()?.to_string();
        Some(format!("  {name:<13}{}\n", about.split(';').next()?))
    };
    let list = |names: &str| names.split(' ').filter_map(entry).collect::<String>();
    let groups = GROUPS.map(|(heading, names)| format!("{heading}:\n{}\n", list(names))).concat();
    format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}Options:\n{{options}}\n{{after-help}}"
    )
}

const AFTER: &str = "\
Every change runs on the cluster as an operation. ctl streams its steps, and
Ctrl-C does not cancel it; `ctl op cancel` does. `--dry-run` shows the plan
without applying it.

Name an app with -a APP. Beside its rung.toml, most commands need no name.
A remote node is selected with `ctl login`, or with RUNG_URL and RUNG_TOKEN.

Exit codes:
  0  success, or nothing to do   4  accepted, but did not converge in time
  1  failure                     5  precondition not met
  2  usage error                 6  no quorum, unreachable or outcome unknown
  3  dry run with changes

Examples:
  ctl --data .rung/n1 status
  ctl init && ctl deploy         # in your app's directory
  ctl scale web 4 && ctl status --json | jq .apps";

/// Inspect and manage a Rung cluster
#[derive(Parser, Debug)]
#[command(name = "ctl", version, after_help = AFTER)]
#[command(max_term_width = 100, subcommand_required = true, arg_required_else_help = true)]
pub struct Arguments {
    /// Data directory of the node to connect to [default: ./.rung/n1, or /var/lib/rung/data]
    #[arg(long, global = true, env = "RUNG_DATA", value_name = "DIR", hide_env_values = true)]
    pub data: Option<PathBuf>,
    /// Saved login to use [default: the current one; see `ctl context`]
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// Output format: table, wide (all columns), json, or name (names only)
    #[arg(short, long, global = true, value_name = "FORM", default_value = "table")]
    #[arg(hide_possible_values = true)]
    pub output: Format,
    /// The same as -o json
    #[arg(long, global = true, conflicts_with = "output")]
    pub json: bool,
    #[command(subcommand)]
    pub command: Command,
}

/// The value of `--data`. `RUNG_DATA` ranks below the options, and `Selection` reads it itself.
pub fn data_option(matches: &ArgMatches) -> Option<PathBuf> {
    let is_option = matches.value_source("data") == Some(ValueSource::CommandLine);
    matches.get_one("data").filter(|_| is_option).cloned()
}

/// Refuses a URL in every argument that is a path.
pub fn check_paths(matches: &ArgMatches) -> Result<(), Failure> {
    let paths = matches.ids().filter_map(|id| matches.try_get_many::<PathBuf>(id.as_str()).ok());
    paths.flatten().flatten().try_for_each(|path| rung_backup_setup::refuse_url(path))?;
    matches.subcommand().map_or(Ok(()), |(_, matches)| check_paths(matches))
}

/// How a change is made.
#[derive(Args, Clone, Debug)]
pub struct ChangeOptions {
    /// Show the plan and its state index without applying it; exit 3 if it has changes
    #[arg(long)]
    pub dry_run: bool,
    /// Apply only if the cluster state is unchanged since this index
    #[arg(long, value_name = "N")]
    pub if_index: Option<u64>,
    #[command(flatten)]
    pub patience: Patience,
}

/// The options of a change that moves instances or primaries to other nodes.
#[derive(Args, Clone, Debug)]
pub struct MoveOptions {
    /// Proceed even if data that cannot be moved is left behind
    #[arg(long)]
    pub accept_data_loss: bool,
    #[command(flatten)]
    pub change: ChangeOptions,
}

#[derive(Args, Clone, Copy, Debug)]
pub struct Patience {
    /// Maximum time to wait; the operation continues after the timeout [default: 10m, not
    /// counting builds, release commands and cron jobs]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

impl Patience {
    pub fn timeout(self) -> Duration {
        self.timeout.unwrap_or(Duration::from_secs(10 * 60))
    }
}

fn role_parser() -> impl TypedValueParser<Value = Role> {
    PossibleValuesParser::new(Role::ALL.map(Role::name)).try_map(|name| name.parse::<Role>())
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Show nodes, apps, operations and warnings
    #[command(
        after_help = "Examples:\n  ctl status\n  ctl status -w\n  ctl status -a photos --json"
    )]
    Status {
        /// Refresh on every change
        #[arg(short, long)]
        watch: bool,
        /// Show only this app and its stores
        #[arg(short, long)]
        app: Option<String>,
    },
    /// Show the resource usage of nodes and instances
    Top(TopArguments),
    /// Show past request rates, errors, latency and other metrics
    History(HistoryArguments),
    /// Show events of nodes, instances, roles and operations
    Events(EventsArguments),
    /// Show the logs of an app or role from all nodes
    Logs(LogsArguments),
    /// Trace a request from DNS to the database
    #[command(
        after_help = "A URL is requested as a browser would, over plain HTTP. To trace a request of\n\
        your own, send it with this header and pass its trace ID:\n  \
        traceparent: 00-<trace ID, 32 hex digits>-<16 hex digits>-01\n\n\
        Examples:\n  \
        ctl trace photos.test/people\n  \
        ctl trace 4bf92f3577b34da6a3ce929d0e0e4736"
    )]
    Trace {
        /// URL to request, or the ID of an existing trace
        #[arg(value_name = "URL|ID")]
        what: String,
    },
    /// Check the cluster and suggest repairs; exit 1 if there is a problem
    #[command(after_help = "Examples:\n  ctl doctor\n  ctl doctor -o json")]
    Doctor,
    /// Show the use, headroom and bottleneck of each tier
    #[command(after_help = "Examples:\n  ctl capacity\n  ctl capacity -o json")]
    Capacity,
    /// List alerts, and manage their receivers, rules and silences
    #[command(subcommand)]
    Alert(alerts::AlertCommand),
    /// Explain an error code, operation, node or autoscaling decision
    #[command(after_help = "Examples:\n  \
        ctl explain no-quorum\n  \
        ctl explain 12\n  \
        ctl explain n2\n  \
        ctl explain workers        explain the worker count\n  \
        ctl explain photos/resize\n  \
        ctl explain                list the error codes")]
    Explain {
        /// An error code, operation ID, node, app, APP/WORKER, `workers` or `web`
        subject: Option<String>,
    },
    /// Show the audit log
    #[command(after_help = "Examples:\n  ctl audit\n  ctl audit -o json")]
    Audit,
    /// Write rung.toml and .rungignore for an existing project
    Init(InitArguments),
    /// Deploy an app from a directory as a new release
    Deploy(DeployArguments),
    /// List an app's releases
    #[command(after_help = "`ctl rollback --to` accepts the releases that are retained.\n\n\
        Example:\n  \
        ctl releases photos")]
    Releases {
        /// App name
        app: String,
    },
    /// Roll back an app to an earlier release
    #[command(
        after_help = "A running deploy, rollback or change of variables is canceled first. Without\n\
        --to, a rollback during a deploy only cancels that deploy.\n\n\
        Examples:\n  \
        ctl rollback photos\n  \
        ctl rollback photos --to 3"
    )]
    Rollback {
        /// App name
        app: String,
        /// Release to roll back to [default: the one that the current release replaced]
        #[arg(long, value_name = "RELEASE")]
        to: Option<u32>,
        /// Also roll back the image of a Compose service that has a volume
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Restart an app's web and worker processes
    #[command(after_help = "Instances are replaced as in a deploy, with the same release and\n\
        variables.\n\nExamples:\n  ctl restart photos")]
    Restart {
        /// App name
        app: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Run a command in an app's release and environment
    Run(RunArguments),
    /// List and run cron jobs
    #[command(subcommand)]
    Cron(CronCommand),
    /// Manage an app's environment variables and secrets
    #[command(subcommand)]
    Env(EnvCommand),
    /// List, show and remove apps
    #[command(subcommand)]
    App(AppCommand),
    /// Manage databases, backups and connection URLs
    #[command(subcommand)]
    Db(DbCommand),
    /// Set up off-site backups, and restore from them
    #[command(subcommand)]
    Backup(BackupCommand),
    /// List, copy and delete the objects in apps' buckets
    #[command(subcommand)]
    Files(FilesCommand),
    /// Inspect and copy apps' durable Redis
    #[command(subcommand)]
    Redis(RedisCommand),
    /// List and delete volumes
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Inspect and manage job queues
    #[command(subcommand)]
    Queue(QueueCommand),
    /// Inspect and manage caches
    #[command(after_help = "Examples:\n  ctl cache ls\n  ctl cache locate photos page:1\n  \
        redis-cli -u $(ctl cache url photos)")]
    Cache {
        #[command(subcommand)]
        command: Option<CacheCommand>,
    },
    /// Send the logs of apps to an OpenTelemetry receiver
    #[command(subcommand)]
    LogDrain(LogDrainCommand),
    /// Manage DNS records
    #[command(subcommand)]
    Dns(DnsCommand),
    /// Manage the domains of an app's customers
    #[command(subcommand)]
    Domain(DomainCommand),
    /// Manage TLS certificates for app domains
    #[command(subcommand)]
    Cert(CertCommand),
    /// Inspect and purge the CDN cache
    #[command(subcommand)]
    Cdn(CdnCommand),
    /// Shard a database across several primaries
    #[command(subcommand)]
    Shard(ShardCommand),
    /// Promote a replica to primary without data loss
    #[command(
        after_help = "New statements wait during the switchover, and open transactions get a short\n\
        time to finish. The promotion is refused, with reasons, if the replica has not\n\
        caught up. If a majority of the replicas is permanently lost, --accept-data-loss\n\
        --confirm-fenced does the same as `ctl db recover --from NODE`.\n\n\
        Examples:\n  \
        ctl promote n4\n  \
        ctl promote n4 --database photos --dry-run\n  \
        ctl promote n4 --database files/photos"
    )]
    Promote {
        /// Node whose replica becomes the primary
        node: String,
        /// Database name, queue/APP, files/APP or redis/APP; optional if there is only one database
        #[arg(short = 'a', long, visible_alias = "app", value_name = "DATABASE")]
        database: Option<String>,
        /// Shard number
        #[arg(long, value_name = "N", default_value_t = 0)]
        shard: u32,
        #[command(flatten)]
        consent: ConsentOptions,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Recover the control group after losing a majority of its voters
    #[command(
        after_help = "The control group cannot make changes without a majority of its voters. This\n\
        command rebuilds it as a new generation from the connected node's log, which\n\
        must be the most advanced among the reachable voters. Without --accept-data-loss\n\
        --confirm-fenced, it only reports what may be lost (exit 5). Nodes that return\n\
        from the old generation join the new one. Stores have their own quorums; --all\n\
        recovers them too, and `ctl db recover` recovers one.\n\n\
        Examples:\n  \
        ctl recover\n  \
        ctl recover --all --accept-data-loss --confirm-fenced"
    )]
    Recover {
        /// Also recover every database, queue store, bucket and Redis that has lost its majority
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        consent: ConsentOptions,
    },
    /// Upgrade rungd on all nodes, one at a time
    Upgrade(UpgradeArguments),
    /// List, drain, cordon and remove nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Assign a role to a node, or remove it
    #[command(subcommand)]
    Role(RoleCommand),
    /// Move a role to another node without downtime
    #[command(
        after_help = "The role is ready on the target node before it stops on the source node.\n\n\
        Examples:\n  \
        ctl move lb n3\n  \
        ctl move control n4 --from n1"
    )]
    Move {
        /// Role name
        #[arg(value_parser = role_parser())]
        role: Role,
        /// Target node
        node: String,
        /// Source node [default: chosen automatically]
        #[arg(long, value_name = "NODE")]
        from: Option<String>,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Set the number of processes, replicas or nodes of a role
    #[command(
        after_help = "For web and workers, N is the number of an app's processes. For replicas, it is\n\
        the number of replicas of each database, not counting the primary. For db, queue,\n\
        files and redis, it includes the primary. For other roles, it is the number of\n\
        nodes with that role. A range such as 0..50 enables autoscaling of processes.\n\n\
        Examples:\n  \
        ctl scale web 4\n  \
        ctl scale web 2..8 --app photos\n  \
        ctl scale workers 0..50 --target-wait 2s\n  \
        ctl scale photos/resize 4\n  \
        ctl scale replicas 2\n  \
        ctl scale db --pool 7\n  \
        ctl scale lb 2"
    )]
    Scale {
        /// A role, workers, APP/WORKER, APP/SERVICE, or replicas
        #[arg(value_name = "WHAT")]
        what: Scaled,
        /// A count, or for processes an autoscaling range such as 0..50
        #[arg(value_name = "N", required_unless_present = "pool")]
        count: Option<Count>,
        /// For db, queue, files or redis: spread the stores over this many nodes, or `auto`
        #[arg(long, value_name = "NODES", conflicts_with_all = ["count", "target_wait", "app", "database"])]
        pool: Option<PoolSize>,
        /// For replicas: change only this database
        #[arg(long)]
        database: Option<String>,
        /// With a range: how long a job may wait before workers are added
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        target_wait: Option<Duration>,
        /// App name [default: the only app, or else the one in ./rung.toml]
        #[arg(short, long)]
        app: Option<String>,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Spread every tier over the nodes that were added
    #[command(
        after_help = "Run it under load: idle load balancers and processes are not scaled.\n\n\
        Examples:\n  \
        ctl grow --dry-run\n  \
        ctl grow"
    )]
    Grow {
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Even out replicas, primaries and processes now
    #[command(after_help = "The cluster also rebalances automatically, after a delay.\n\n\
        Examples:\n  \
        ctl rebalance --dry-run\n  \
        ctl rebalance\n  \
        ctl rebalance off")]
    Rebalance {
        /// Change a setting instead
        setting: Option<RebalanceSetting>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// List, drain and route traffic to data centers
    #[command(subcommand)]
    Dc(DcCommand),
    /// Fail over from a running or lost data center
    #[command(
        after_help = "If the data center is running, this is the same as `ctl dc drain`, and no\n\
        requests fail. If it is lost, most roles have already moved automatically, and\n\
        this command keeps them from moving back. If a quorum was lost with it, the\n\
        command shows the possible data loss; add --accept-data-loss --confirm-fenced to\n\
        proceed. Run it on a node in another data center.\n\n\
        Examples:\n  \
        ctl failover east\n  \
        ctl failover east --accept-data-loss --confirm-fenced"
    )]
    Failover {
        /// Data center to fail over from
        dc: String,
        #[command(flatten)]
        consent: ConsentOptions,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Check whether the cluster survives losing nodes; exit 1 if not
    #[command(after_help = "Examples:\n  \
        ctl can-lose east\n  \
        ctl can-lose n2 n4\n  \
        ctl can-lose 2           any two nodes")]
    CanLose {
        /// Nodes, data centers, or a number of nodes
        #[arg(value_name = "NODE|DC|N", required = true)]
        what: Vec<String>,
    },
    /// Inject faults into nodes that were started with --simulate-links
    #[command(subcommand)]
    Chaos(ChaosCommand),
    /// Manage join tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// List, show, watch and cancel operations
    #[command(subcommand)]
    Op(OpCommand),
    /// Manage operators and their tokens for remote access
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Log in to a remote cluster and save it as a context
    Login(LoginArguments),
    /// List and switch between saved logins
    #[command(subcommand)]
    Context(ContextCommand),
    /// Serve the dashboard to a browser on this machine
    Dashboard(DashboardArguments),
    /// Print a link to a node's read-only dashboard; it is valid once, for one minute
    #[command(after_help = "Example:\n  ctl ui")]
    Ui,
    /// Generate shell completions
    #[command(after_help = "Example:\n  ctl completions bash > \
        ~/.local/share/bash-completion/completions/ctl")]
    Completions {
        /// Shell name
        shell: clap_complete::Shell,
        /// For the scripts: print the names that complete the last of these words
        #[arg(last = true, hide = true)]
        words: Vec<String>,
    },
}

#[cfg(test)]
mod tests;
