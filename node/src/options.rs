//! The command line of `rungd`, and what a node remembers of it.

// The fuzzer includes this file by its path, which changes where submodules are looked for.
#[path = "options/addresses.rs"]
mod addresses;
#[path = "options/limits.rs"]
mod limits;
#[path = "options/otlp.rs"]
mod otlp;

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use rung_admin::MetricsPort;
use rung_host::machine::settings::{self, Ports, Settings, check_name, parse_pins};
use rung_host::machine::timing;
use rung_proto::{Code, Failure};
use serde::Deserialize;

use addresses::{AddressOptions, OneOrMany};
use limits::{LimitOptions, LimitsFile};

pub const DEFAULT_CLUSTER: &str = "rung";

const AFTER_HELP: &str = "\
With an empty data directory, rungd creates a cluster, or joins one if --join is
given. The node saves its settings, so later starts need only `rungd --data DIR`.

  rungd --data d1                                         one node with all roles
  ctl --data d1 token create > token                      create a join token
  rungd --data d2 --bind 10.0.0.2 --join 10.0.0.1:7400 --token-file token
  rungd --data d1 --restore /mnt/backups/prod --key recovery.key

Default ports, shifted by --port-offset: 7400/udp mesh, 7401 admin, 8080 HTTP,
8443 HTTPS, 8081 and 8444 CDN edge, 5300 DNS, 5432 PostgreSQL, 5672 AMQP,
6379 cache, 6380 cache as Redis Cluster, 6381 durable Redis, 9900 S3, 11211
memcached. A public site also needs the standard ports:

  rungd --data d1 --http 80 --https 443 --dns 53";

/// Run a Rung node: a complete web backend in one process
#[derive(Parser, Clone, Debug)]
#[command(name = "rungd", version, after_help = AFTER_HELP)]
pub struct Options {
    /// Directory for the node's persistent data
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Node name [default: the host name]
    #[arg(long)]
    pub name: Option<String>,
    /// Data center of the node [default: dc1]
    #[arg(long)]
    pub dc: Option<String>,
    #[command(flatten)]
    pub addresses: AddressOptions,
    /// Offset added to the default ports, to run several nodes on one address
    #[arg(long, value_name = "N")]
    pub port_offset: Option<u16>,
    /// Additional HTTP port, usually 80, or `none` [default: none]
    #[arg(long, value_name = "PORT")]
    pub http: Option<String>,
    /// Additional HTTPS port, usually 443, or `none` [default: none]
    #[arg(long, value_name = "PORT")]
    pub https: Option<String>,
    /// Additional DNS port, usually 53, or `none` [default: none]
    #[arg(long, value_name = "PORT")]
    pub dns: Option<String>,
    /// Addresses or networks of TCP load balancers that send a PROXY protocol header, or `none`.
    /// In the settings file: `proxy_protocol` under [listen] [default: none]
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',')]
    pub proxy_protocol: Option<Vec<String>>,
    /// How long the load balancer keeps serving after /readyz?role=lb has turned to 503 for a
    /// drain, an upgrade or a shutdown, up to 15s [default: 0s]
    #[arg(long, value_name = "DURATION")]
    pub shutdown_delay: Option<String>,
    /// Address for remote ctl, with TLS and operator tokens, such as 0.0.0.0:7443, or `none`
    /// [default: none]
    #[arg(long, value_name = "IP:PORT")]
    pub admin: Option<String>,
    /// Where to serve /metrics: a dedicated address and port, `admin` (port 7401) or `none`
    /// [default: admin]
    #[arg(long, value_name = "IP:PORT")]
    pub metrics: Option<String>,
    /// Export traces and metrics to this OTLP/HTTP collector, such as http://127.0.0.1:4318, or
    /// `none`. The standard OTEL_* variables also apply [default: $OTEL_EXPORTER_OTLP_ENDPOINT]
    #[arg(long, value_name = "URL")]
    pub otlp_endpoint: Option<String>,
    /// Also accept remote clients on the private address, with TLS and passwords: `postgres` or
    /// `none` [default: none]
    #[arg(long, value_name = "PORT")]
    pub listen: Option<String>,
    /// Threshold for the slow query log (`ctl logs db`), such as `500ms`, or `off` [default: 1s]
    #[arg(long, value_name = "DURATION")]
    pub slow_statement: Option<String>,
    /// Interval between replica comparisons (scrubs) of databases whose primary is on this node, or
    /// `off` [default: 24h]
    #[arg(long, value_name = "DURATION")]
    pub scrub_every: Option<String>,
    /// Read rate per replica during a scrub, in MiB/s [default: 4]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub scrub_rate: Option<u64>,
    /// Maximum size of the CDN cache on disk, such as `50GB`, or `off`. `auto` is 10GB, or a quarter
    /// of a smaller disk [default: auto]
    #[arg(long, value_name = "SIZE")]
    pub cdn_disk: Option<String>,
    /// Maximum round-trip time between any two nodes, from 150ms to 400ms. Use the same value on
    /// all nodes. Higher values slow down failure detection [default: 150ms]
    #[arg(long, value_name = "DURATION")]
    pub round_trip: Option<String>,
    /// Let primaries on this node serve current reads without a message. Turn it off if the
    /// machine can be paused with its clock stopped [default: true]
    #[arg(long, value_name = "BOOL")]
    pub read_leases: Option<bool>,
    /// TOML settings file; command-line options take precedence. Keys: name, dc, bind, advertise,
    /// public, public_bind, floating, shutdown_delay, port_offset, roles, cluster, round_trip,
    /// admin, metrics, cdn_disk, read_leases, otlp_endpoint; under [listen]: `http = 80`, https,
    /// dns, `postgres = true`; under [db]: slow_statement, scrub_every, scrub_rate; under [limits]:
    /// data_threads, max_connections, max_streams, buffer_memory, app_memory
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Mesh address of a node in the cluster to join; an existing member uses it to reconnect
    #[arg(long, value_name = "HOST:PORT")]
    pub join: Option<String>,
    /// File with a join token from `ctl token create`; required for a new node to join
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// `auto`, or a list of roles to pin to this node. Any of control, dns, lb, web and db that is
    /// not listed is excluded [default: auto]
    #[arg(long, value_name = "auto|ROLE,...")]
    pub roles: Option<String>,
    /// Cluster name, when creating a cluster [default: rung]
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    /// Allow `ctl chaos` to degrade or cut this node's links and to pause or kill it; not persisted
    /// across restarts
    #[arg(long)]
    pub simulate_links: bool,
    /// Validity of the certificates that this node signs, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 30 * 86_400, hide = true)]
    pub certificate_lifetime: u64,
    /// Delay before idle app processes are scaled in while this node is the leader, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 300, hide = true)]
    pub scale_down_after: u64,
    #[command(flatten)]
    pub limits: LimitOptions,
    #[command(flatten)]
    pub restore: RestoreOptions,
}

/// The settings file: the same words as on the command line.
#[derive(Deserialize, Default, Debug)]
#[serde(deny_unknown_fields)]
pub struct SettingsFile {
    name: Option<String>,
    dc: Option<String>,
    bind: Option<IpAddr>,
    advertise: Option<String>,
    public: Option<OneOrMany<IpAddr>>,
    public_bind: Option<OneOrMany<String>>,
    floating: Option<OneOrMany<String>>,
    shutdown_delay: Option<String>,
    port_offset: Option<u16>,
    roles: Option<String>,
    cluster: Option<String>,
    round_trip: Option<String>,
    read_leases: Option<bool>,
    cdn_disk: Option<String>,
    admin: Option<String>,
    metrics: Option<String>,
    otlp_endpoint: Option<String>,
    #[serde(default)]
    listen: ListenFile,
    #[serde(default)]
    db: DbFile,
    #[serde(default)]
    limits: LimitsFile,
}

/// What is special to databases.
#[derive(Deserialize, Default, Debug)]
#[serde(deny_unknown_fields)]
struct DbFile {
    slow_statement: Option<String>,
    scrub_every: Option<String>,
    scrub_rate: Option<u64>,
}

/// Ports that are opened beside the usual ones.
#[derive(Deserialize, Default, Debug)]
#[serde(deny_unknown_fields)]
struct ListenFile {
    http: Option<u16>,
    https: Option<u16>,
    dns: Option<u16>,
    postgres: Option<bool>,
    proxy_protocol: Option<Vec<String>>,
}

/// Parses a settings file.
///
/// # Errors
/// What is wrong, with the line.
pub fn parse_settings(text: &str) -> Result<SettingsFile, String> {
    toml::from_str(text).map_err(|error| error.to_string())
}

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Disaster recovery")]
pub struct RestoreOptions {
    /// Create a new cluster from the backups at s3://BUCKET/PREFIX or in a directory. Resumes an
    /// interrupted restore, and has no effect after a complete one
    #[arg(long, value_name = "TARGET", requires = "key", conflicts_with = "join")]
    pub restore: Option<String>,
    /// File with the recovery key from `ctl backup setup`
    #[arg(long, value_name = "FILE", requires = "restore")]
    pub key: Option<PathBuf>,
    /// URL of the S3 service [default: AWS]
    #[arg(long, value_name = "URL", requires = "restore")]
    pub endpoint: Option<String>,
    /// Region of the bucket
    #[arg(long, requires = "restore")]
    pub region: Option<String>,
    /// AWS credentials file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY as NAME=value lines
    #[arg(long, value_name = "FILE", requires = "restore")]
    pub credentials_file: Option<PathBuf>,
    /// Point in time to restore, such as 2026-11-29T12:00:00Z [default: latest]
    #[arg(long, value_name = "TIME", requires = "restore", value_parser = parse_point)]
    pub at: Option<Point>,
    /// With --at: keep the newest variables, add those that only that time has, or take that
    /// time's [default: current, unless only that time has one]
    #[arg(long, value_name = "current|merged|backup", requires = "at")]
    pub variables: Option<rung_api::RestoredVariables>,
}

/// Milliseconds since 1970, or `None` for the latest point.
#[derive(Clone, Copy, Debug)]
pub struct Point(pub Option<u64>);

fn parse_point(text: &str) -> Result<Point, &'static str> {
    if text == "latest" {
        return Ok(Point(None));
    }
    let time = text.parse::<jiff::Timestamp>().ok();
    let ms = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    ms.map(|ms| Point(Some(ms))).ok_or("expected latest, or a time such as 2026-11-29T12:00:00Z")
}

impl Options {
    /// The settings for this start: the command line, then the settings file,
    /// then what the node remembers, then defaults. Name and data center are
    /// fixed once the node has joined.
    ///
    /// # Errors
    /// When the file cannot be read, or a name would not do, or contradicts
    /// what the node is known by.
    pub fn settings(&self, known: Option<(&Settings, bool)>) -> Result<Settings, Failure> {
        let remembered = known.map(|(settings, _)| settings);
        let file = self.read_file()?;
        let name = self.name.clone().or(file.name);
        let dc = self.dc.clone().or(file.dc);
        if let Some((known, true)) = known {
            let same =
                |given: &Option<String>, known: &str| given.as_deref().is_none_or(|g| g == known);
            if !same(&name, &known.name) || !same(&dc, &known.dc) {
                return Err(Failure::new(
                    Code::Config,
                    "a node keeps the name and data center that it joined with",
                )
                .because(format!("this node is {} in {}", known.name, known.dc))
                .next("omit --name and --dc, or join as a new node with an empty --data"));
            }
        }
        let from_file = AddressOptions {
            bind: file.bind,
            advertise: file.advertise,
            public: OneOrMany::into_vec(file.public),
            public_bind: OneOrMany::into_vec(file.public_bind),
            floating: OneOrMany::into_vec(file.floating),
        };
        let addresses = self.addresses.clone().or(from_file).settings(remembered)?;
        let settings = Settings {
            name: name.or(remembered.map(|known| known.name.clone())).unwrap_or_else(host_name),
            dc: dc.or(remembered.map(|known| known.dc.clone())).unwrap_or_else(|| "dc1".to_owned()),
            bind: addresses.bind,
            advertise: addresses.advertise,
            public: addresses.public,
            second_public: addresses.second_public,
            public_bind: addresses.public_bind,
            translated: Vec::new(),
            floating: addresses.floating,
            shutdown_delay_ms: match self.shutdown_delay.as_ref().or(file.shutdown_delay.as_ref()) {
                Some(given) => Some(parse_shutdown_delay(given)?),
                None => remembered.and_then(|known| known.shutdown_delay_ms),
            },
            port_offset: self
                .port_offset
                .or(file.port_offset)
                .or(remembered.map(|known| known.port_offset))
                .unwrap_or(0),
            cluster: self
                .cluster
                .clone()
                .or(file.cluster)
                .or(remembered.map(|known| known.cluster.clone()))
                .unwrap_or_else(|| DEFAULT_CLUSTER.to_owned()),
            roles: self
                .roles
                .clone()
                .or(file.roles)
                .or(remembered.map(|known| known.roles.clone()))
                .unwrap_or_else(|| "auto".to_owned()),
            ports: self.ports(&file.listen, remembered.map(|known| known.ports))?,
            proxy_protocol: match self
                .proxy_protocol
                .as_ref()
                .or(file.listen.proxy_protocol.as_ref())
            {
                Some(given) => settings::parse_proxy_protocol(given)?,
                None => remembered.map(|known| known.proxy_protocol.clone()).unwrap_or_default(),
            },
            admin: match self.admin.as_ref().or(file.admin.as_ref()) {
                Some(given) => parse_admin(given)?,
                None => remembered.and_then(|known| known.admin),
            },
            metrics: match self.metrics.as_ref().or(file.metrics.as_ref()) {
                Some(given) => parse_metrics(given)?,
                None => remembered.map(|known| known.metrics).unwrap_or_default(),
            },
            otlp_endpoint: match self.otlp_endpoint.as_ref().or(file.otlp_endpoint.as_ref()) {
                Some(given) => otlp::parse_endpoint(given)?,
                None => remembered.and_then(|known| known.otlp_endpoint.clone()),
            },
            listen_postgres: parse_listen(self.listen.as_deref())?
                .or(file.listen.postgres)
                .or(remembered.map(|known| known.listen_postgres))
                .unwrap_or(false),
            slow_statement_ms: match self
                .slow_statement
                .as_ref()
                .or(file.db.slow_statement.as_ref())
            {
                Some(given) => parse_slow_statement(given)?,
                None => {
                    remembered.map_or_else(settings::one_second, |known| known.slow_statement_ms)
                }
            },
            scrub_every_ms: match self.scrub_every.as_ref().or(file.db.scrub_every.as_ref()) {
                Some(given) => parse_scrub_every(given)?,
                None => remembered.map_or_else(settings::one_day, |known| known.scrub_every_ms),
            },
            scrub_rate: self
                .scrub_rate
                .or(file.db.scrub_rate)
                .or(remembered.map(|known| known.scrub_rate))
                .unwrap_or_else(settings::default_scrub_rate),
            cdn_disk_bytes: match self.cdn_disk.as_ref().or(file.cdn_disk.as_ref()) {
                Some(given) => settings::parse_cdn_disk(given)?,
                None => remembered.and_then(|known| known.cdn_disk_bytes),
            },
            limits: self.limits.settings(file.limits, remembered.map(|known| known.limits))?,
            read_leases: self
                .read_leases
                .or(file.read_leases)
                .or(remembered.and_then(|known| known.read_leases)),
            round_trip_ms: match self.round_trip.as_ref().or(file.round_trip.as_ref()) {
                Some(given) => parse_round_trip(given)?,
                None => remembered
                    .map_or_else(settings::default_round_trip, |known| known.round_trip_ms),
            },
        };
        check_name("name", &settings.name)?;
        check_name("data center", &settings.dc)?;
        check_name("cluster name", &settings.cluster)?;
        if u32::from(settings.port_offset) + 8443 > u32::from(u16::MAX) {
            return Err(Failure::new(Code::Config, "--port-offset must be at most 57000"));
        }
        parse_pins(&settings.roles)?;
        if !(1..=10_000).contains(&settings.scrub_rate) {
            return Err(Failure::new(Code::Config, "scrub_rate is invalid")
                .next("use 1 to 10000 MiB a second"));
        }
        if settings.listen_postgres && settings.bind.is_unspecified() {
            let what = format!("cannot listen on {}", settings.bind);
            return Err(
                Failure::new(Code::Config, what).next("specify the private address with --bind")
            );
        }
        Ok(settings)
    }

    /// The ports of a real site: each from the command line, else from the file, else as
    /// before.
    fn ports(&self, file: &ListenFile, known: Option<Ports>) -> Result<Ports, Failure> {
        let known = known.unwrap_or_default();
        let port = |option: &str, given: &Option<String>, file, known: Option<u16>| match given {
            Some(given) => parse_port(option, given),
            None => Ok(file).map(|file: Option<u16>| file.or(known)),
        };
        let ports = Ports {
            http: port("--http", &self.http, file.http, known.http)?,
            https: port("--https", &self.https, file.https, known.https)?,
            dns: port("--dns", &self.dns, file.dns, known.dns)?,
        };
        if ports.http.is_some() && ports.http == ports.https {
            return Err(Failure::new(Code::Config, "HTTP and HTTPS cannot have the same port"));
        }
        Ok(ports)
    }

    fn read_file(&self) -> Result<SettingsFile, Failure> {
        let Some(path) = &self.config else { return Ok(SettingsFile::default()) };
        let cannot = |why: String| {
            Failure::new(Code::Config, format!("{} cannot be used", path.display())).because(why)
        };
        let bytes = std::fs::read(path).map_err(|error| cannot(error.to_string()))?;
        let text = rung_bundle::text::decode(&bytes).map_err(|error| cannot(error.to_string()))?;
        parse_settings(&text).map_err(cannot)
    }
}

fn parse_admin(given: &str) -> Result<Option<std::net::SocketAddr>, Failure> {
    match given.parse::<std::net::SocketAddr>() {
        _ if given == "none" => Ok(None),
        Ok(address) if address.port() > 0 => Ok(Some(address)),
        _ => Err(Failure::new(Code::Config, format!("{given:?} is not an IP address and a port"))
            .next("use --admin 0.0.0.0:7443, --admin [::]:7443 or --admin none")),
    }
}

fn parse_metrics(given: &str) -> Result<MetricsPort, Failure> {
    match (given, given.parse()) {
        ("admin", _) => Ok(MetricsPort::Admin),
        ("none", _) => Ok(MetricsPort::Closed),
        (_, Ok(address)) => Ok(MetricsPort::At(address)),
        _ => Err(Failure::new(Code::Config, format!("metrics cannot be served at {given:?}"))
            .next("use --metrics with an address and a port such as 10.0.0.1:9100, admin or none")),
    }
}

/// A port to open, or none.
fn parse_port(option: &str, given: &str) -> Result<Option<u16>, Failure> {
    match given.parse() {
        _ if given == "none" => Ok(None),
        Ok(port) if port > 0 => Ok(Some(port)),
        _ => Err(Failure::new(Code::Config, format!("{given:?} is not a valid port"))
            .next(format!("use {option} with 1 to 65535, or with none"))),
    }
}

fn parse_listen(given: Option<&str>) -> Result<Option<bool>, Failure> {
    match given {
        None => Ok(None),
        Some("postgres") => Ok(Some(true)),
        Some("none") => Ok(Some(false)),
        Some(other) => {
            Err(Failure::new(Code::Config, format!("{other:?} is not a value of --listen"))
                .next("use --listen postgres or --listen none"))
        }
    }
}

/// Parses the duration of a setting, in milliseconds.
fn parse_ms(
    setting: &str,
    given: &str,
    range: RangeInclusive<Duration>,
    next: &str,
) -> Result<u64, Failure> {
    let duration = rung_duration::parse_in(given, range).map_err(|why| {
        Failure::new(Code::Config, format!("{setting} is invalid")).because(why).next(next)
    })?;
    Ok(duration.as_millis() as u64)
}

fn parse_slow_statement(given: &str) -> Result<Option<u64>, Failure> {
    let range = Duration::ZERO..=rung_duration::HOUR;
    let parse = || parse_ms("slow_statement", given, range, "use 500ms, 1s or off");
    (given != "off").then(parse).transpose()
}

fn parse_scrub_every(given: &str) -> Result<Option<u64>, Failure> {
    let range = Duration::from_secs(1)..=rung_duration::YEAR;
    let parse = || parse_ms("scrub_every", given, range, "use 24h, 7d or off");
    (given != "off").then(parse).transpose()
}

fn parse_round_trip(given: &str) -> Result<u64, Failure> {
    parse_ms("round_trip", given, timing::NEAR..=timing::FAR, "use 150ms to 400ms")
}

/// The longest delay and a graceful shutdown together fit into the unit's `TimeoutStopSec`.
fn parse_shutdown_delay(given: &str) -> Result<u64, Failure> {
    parse_ms("shutdown_delay", given, Duration::ZERO..=Duration::from_secs(15), "use 0s to 15s")
}

fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let first = name.split('.').next().unwrap_or_default().to_ascii_lowercase();
    if first.is_empty() { "node".to_owned() } else { first }
}

#[cfg(test)]
#[path = "options/tests.rs"]
mod tests;
