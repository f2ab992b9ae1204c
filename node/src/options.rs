//! The command line of `rungd`, and what a node remembers of it.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use rung_admin::MetricsPort;
use rung_host::data_dir::DataDir;
use rung_host::settings::{self, Ports, Settings, check_name, parse_pins};
use rung_host::{Start, timing};
use rung_proto::{Code, Failure};
use serde::Deserialize;

pub const DEFAULT_CLUSTER: &str = "rung";

const AFTER_HELP: &str = "\
With an empty data directory, rungd creates a cluster, or joins one if --join is
given. The node saves its settings, so later starts need only `rungd --data DIR`.

  rungd --data d1                                         one node with all roles
  ctl --data d1 token create > token                      create a join token
  rungd --data d2 --bind 10.0.0.2 --join 10.0.0.1:7400 --token-file token
  rungd --data d1 --restore /mnt/backups/prod --key recovery.key

Default ports, shifted by --port-offset: 7400/udp mesh, 7401 admin, 8080 HTTP,
8443 HTTPS, 8081 CDN edge, 5300 DNS, 5432 PostgreSQL, 5672 AMQP, 6379 Redis,
6380 Redis Cluster, 9900 S3, 11211 memcached. A public site also needs the
standard ports:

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
    /// Private address for the mesh and the admin port [default: 127.0.0.1]
    #[arg(long, value_name = "IP")]
    pub bind: Option<IpAddr>,
    /// Public address for HTTP, HTTPS and DNS [default: --bind]
    #[arg(long, value_name = "IP")]
    pub public: Option<IpAddr>,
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
    /// Where to serve /metrics: a dedicated address and port, `admin` (port 7401) or `none`
    /// [default: admin]
    #[arg(long, value_name = "IP:PORT")]
    pub metrics: Option<String>,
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
    /// TOML settings file; command-line options take precedence. Keys: name, dc, bind, public,
    /// port_offset, roles, cluster, round_trip, metrics, cdn_disk; under [listen]: `http = 80`, https, dns,
    /// `postgres = true`; under [db]: slow_statement, scrub_every, scrub_rate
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
    pub restore: RestoreOptions,
}

/// The settings file: the same words as on the command line.
#[derive(Deserialize, Default, Debug)]
#[serde(deny_unknown_fields)]
pub struct SettingsFile {
    name: Option<String>,
    dc: Option<String>,
    bind: Option<IpAddr>,
    public: Option<IpAddr>,
    port_offset: Option<u16>,
    roles: Option<String>,
    cluster: Option<String>,
    round_trip: Option<String>,
    cdn_disk: Option<String>,
    metrics: Option<String>,
    #[serde(default)]
    listen: ListenFile,
    #[serde(default)]
    db: DbFile,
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
    /// How to start a node on its data directory.
    ///
    /// # Errors
    /// See [`Options::settings`].
    pub fn start(&self, data: &DataDir) -> Result<Start, Failure> {
        let known = data.node_file()?;
        let known = known.as_ref().map(|file| (&file.settings, file.joined));
        Ok(Start {
            settings: self.settings(known)?,
            join: self.join.clone(),
            token_file: self.token_file.clone(),
            certificate_lifetime: Duration::from_secs(self.certificate_lifetime),
            scale_down_after: Duration::from_secs(self.scale_down_after),
            simulate_links: self.simulate_links,
        })
    }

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
                .because(format!("this one is {} in {}", known.name, known.dc))
                .next("leave --name and --dc out, or join as a new node with an empty --data"));
            }
        }
        let bind = self
            .bind
            .or(file.bind)
            .or(remembered.map(|known| known.bind))
            .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        // A public address that equals the private one moves with it.
        let separate = remembered.filter(|known| known.public != known.bind);
        let public = self.public.or(file.public).or(separate.map(|known| known.public));
        let settings = Settings {
            name: name.or(remembered.map(|known| known.name.clone())).unwrap_or_else(host_name),
            dc: dc.or(remembered.map(|known| known.dc.clone())).unwrap_or_else(|| "dc1".to_owned()),
            bind,
            public: public.unwrap_or(bind),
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
            metrics: match self.metrics.as_ref().or(file.metrics.as_ref()) {
                Some(given) => parse_metrics(given)?,
                None => remembered.map(|known| known.metrics).unwrap_or_default(),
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
            return Err(Failure::new(Code::Config, "--port-offset is at most 57000"));
        }
        parse_pins(&settings.roles)?;
        if !(1..=10_000).contains(&settings.scrub_rate) {
            return Err(Failure::new(Code::Config, "scrub_rate is wrong")
                .next("use 1 to 10000 MiB a second"));
        }
        if settings.listen_postgres && settings.bind.is_unspecified() {
            let what = format!("{} is no address to open a port on", settings.bind);
            return Err(Failure::new(Code::Config, what)
                .next("give the private address itself with --bind"));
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
        _ => Err(Failure::new(Code::Config, format!("{given:?} is no port"))
            .next(format!("use {option} with 1 to 65535, or with none"))),
    }
}

fn parse_listen(given: Option<&str>) -> Result<Option<bool>, Failure> {
    match given {
        None => Ok(None),
        Some("postgres") => Ok(Some(true)),
        Some("none") => Ok(Some(false)),
        Some(other) => Err(Failure::new(Code::Config, format!("{other:?} is no port to open"))
            .next("use --listen postgres or --listen none")),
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
        Failure::new(Code::Config, format!("{setting} is wrong")).because(why).next(next)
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

fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let first = name.split('.').next().unwrap_or_default().to_ascii_lowercase();
    if first.is_empty() { "node".to_owned() } else { first }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(arguments: &[&str]) -> Options {
        Options::parse_from(["rungd", "--data", "d"].iter().chain(arguments))
    }

    #[test]
    fn what_is_remembered_serves_until_the_command_line_says_otherwise() {
        let first = options(&["--name", "n1", "--dc", "east", "--bind", "127.0.0.11"]);
        let settings = first.settings(None).unwrap();
        assert_eq!(settings.public, settings.bind);
        let again = options(&[]).settings(Some((&settings, true))).unwrap();
        assert_eq!(again, settings);
        let moved = options(&["--bind", "127.0.0.12"]).settings(Some((&settings, true))).unwrap();
        assert_eq!(moved.bind.to_string(), "127.0.0.12");
        assert_eq!(moved.public, moved.bind);
        let separate = options(&["--public", "192.0.2.1"]).settings(Some((&moved, true))).unwrap();
        let moved = options(&["--bind", "127.0.0.13"]).settings(Some((&separate, true))).unwrap();
        assert_eq!(moved.public, separate.public);
        let renamed = options(&["--name", "n2"]).settings(Some((&settings, true))).unwrap_err();
        assert_eq!(renamed.code, Code::Config);
        // Nobody knows it by that name yet.
        let renamed = options(&["--name", "n2"]).settings(Some((&settings, false))).unwrap();
        assert_eq!(renamed.name, "n2");
    }

    #[test]
    fn a_port_is_opened_to_others_only_when_asked() {
        let listens = |arguments: &[&str], known| {
            let settings = options(arguments).settings(known);
            settings.map(|settings| settings.listen_postgres)
        };
        assert_eq!(listens(&[], None), Ok(false));
        let open = options(&["--listen", "postgres"]).settings(None).unwrap();
        assert!(open.listen_postgres);
        assert_eq!(listens(&[], Some((&open, true))), Ok(true));
        assert_eq!(listens(&["--listen", "none"], Some((&open, true))), Ok(false));
        assert!(listens(&["--listen", "redis"], None).is_err());
        assert!(listens(&["--listen", "postgres", "--bind", "0.0.0.0"], None).is_err());
        let file = parse_settings("[listen]\npostgres = true").unwrap();
        assert_eq!(file.listen.postgres, Some(true));
        assert!(parse_settings("[listen]\nredis = true").is_err());
    }

    #[test]
    fn the_ports_of_a_site_are_opened_when_asked_and_remembered() {
        let ports = |arguments: &[&str], known| {
            options(arguments).settings(known).map(|settings| settings.ports)
        };
        assert_eq!(ports(&[], None), Ok(Ports::default()));
        let site = options(&["--http", "80", "--dns", "53"]).settings(None).unwrap();
        assert_eq!(site.ports, Ports { http: Some(80), https: None, dns: Some(53) });
        assert_eq!(ports(&[], Some((&site, true))), Ok(site.ports));
        let closed = ports(&["--http", "none", "--https", "443"], Some((&site, true))).unwrap();
        assert_eq!(closed, Ports { http: None, https: Some(443), dns: Some(53) });
        for wrong in ["", "0", "65536", "http", "-1"] {
            assert!(ports(&[&format!("--http={wrong}")], None).is_err(), "{wrong}");
        }
        assert!(ports(&["--http", "443", "--https", "443"], None).is_err());
        assert_eq!(parse_settings("[listen]\nhttp = 80").unwrap().listen.http, Some(80));
        // Settings that an older version remembered open nothing.
        let mut old = serde_json::to_value(&site).unwrap();
        old.as_object_mut().unwrap().remove("ports");
        assert_eq!(serde_json::from_value::<Settings>(old).unwrap().ports, Ports::default());
    }

    #[test]
    fn metrics_are_where_they_were_put() {
        let place = |arguments: &[&str], known| {
            options(arguments).settings(known).map(|settings| settings.metrics)
        };
        assert_eq!(place(&[], None), Ok(MetricsPort::Admin));
        let moved = options(&["--metrics", "10.0.0.1:9100"]).settings(None).unwrap();
        assert_eq!(moved.metrics, MetricsPort::At("10.0.0.1:9100".parse().unwrap()));
        assert_eq!(place(&[], Some((&moved, true))), Ok(moved.metrics));
        assert_eq!(place(&["--metrics", "none"], Some((&moved, true))), Ok(MetricsPort::Closed));
        assert_eq!(place(&["--metrics", "admin"], Some((&moved, true))), Ok(MetricsPort::Admin));
        assert!(place(&["--metrics", "9100"], None).is_err());
        // They are remembered as JSON.
        let text = serde_json::to_string(&moved).unwrap();
        assert_eq!(serde_json::from_str::<Settings>(&text).unwrap(), moved);
    }

    #[test]
    fn slow_statements_are_those_over_a_second_unless_said() {
        let limit = |arguments: &[&str]| {
            options(arguments).settings(None).map(|settings| settings.slow_statement_ms)
        };
        assert_eq!(limit(&[]), Ok(Some(1000)));
        assert_eq!(limit(&["--slow-statement", "250ms"]), Ok(Some(250)));
        assert_eq!(limit(&["--slow-statement", "off"]), Ok(None));
        assert!(limit(&["--slow-statement", "soon"]).is_err());
        let off = options(&["--slow-statement", "off"]).settings(None).unwrap();
        assert_eq!(options(&[]).settings(Some((&off, true))).unwrap().slow_statement_ms, None);
        // Settings that an older version remembered have no word of it.
        let mut old = serde_json::to_value(&off).unwrap();
        old.as_object_mut().unwrap().remove("slow_statement_ms");
        let read: Settings = serde_json::from_value(old).unwrap();
        assert_eq!(read.slow_statement_ms, Some(1000));
        let file = parse_settings("[db]\nslow_statement = \"2s\"").unwrap();
        assert_eq!(file.db.slow_statement.as_deref(), Some("2s"));
    }

    #[test]
    fn scrubs_are_made_once_a_day_unless_said() {
        let often = |arguments: &[&str]| {
            let settings = options(arguments).settings(None);
            settings.map(|settings| (settings.scrub_every_ms, settings.scrub_rate))
        };
        assert_eq!(often(&[]), Ok((Some(86_400_000), 4)));
        let given = ["--scrub-every", "7d", "--scrub-rate", "32"];
        assert_eq!(often(&given), Ok((Some(604_800_000), 32)));
        assert_eq!(often(&["--scrub-every", "off"]), Ok((None, 4)));
        for wrong in ["", "h", "0s", "1.5h", "+1h", "1w", "400d", "99999999999999999999d", "1ü"] {
            assert!(often(&["--scrub-every", wrong]).is_err(), "{wrong}");
        }
        let file = parse_settings("[db]\nscrub_every = \"1h\"\nscrub_rate = 8").unwrap();
        assert_eq!((file.db.scrub_every.as_deref(), file.db.scrub_rate), (Some("1h"), Some(8)));
    }

    #[test]
    fn round_trips_are_remembered_and_bounded() {
        let longest = |arguments: &[&str]| {
            options(arguments).settings(None).map(|settings| settings.round_trip_ms)
        };
        assert_eq!(longest(&[]), Ok(150));
        assert_eq!(longest(&["--round-trip", "300ms"]), Ok(300));
        for wrong in ["149ms", "1s", "300", "far"] {
            assert!(longest(&["--round-trip", wrong]).is_err(), "{wrong}");
        }
        let far = options(&["--round-trip", "400ms"]).settings(None).unwrap();
        assert_eq!(options(&[]).settings(Some((&far, true))).unwrap().round_trip_ms, 400);
        let file = parse_settings("round_trip = \"200ms\"").unwrap();
        assert_eq!(file.round_trip.as_deref(), Some("200ms"));
    }
}
