//! Data centers, and faults on purpose.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use rung_api::Coordinates;
use rung_proto::Prefix;

use super::{ChangeOptions, MoveOptions};
use crate::render::time::parse_duration;

#[derive(Subcommand, Debug)]
pub enum DcCommand {
    /// List data centers, the leaders in each, and whether the cluster would survive its loss
    #[command(after_help = "Example:\n  ctl dc ls")]
    Ls,
    /// Move all roles and instances out of a data center without downtime
    #[command(
        after_help = "Its nodes remain cluster members, but nothing is placed on them until\n\
        `ctl dc undrain`.\n\n\
        Examples:\n  \
        ctl dc drain east --dry-run\n  \
        ctl dc drain east"
    )]
    Drain {
        /// Data center name
        dc: String,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Name the region of a data center, overriding its measured round trips
    #[command(
        after_help = "Two data centers with the same region count as near, and two with different\n\
        regions as distant.\n\n\
        Examples:\n  \
        ctl dc region east us\n  \
        ctl dc region east --none"
    )]
    Region {
        /// Data center name
        dc: String,
        /// Region name
        #[arg(required_unless_present = "none")]
        region: Option<String>,
        /// Use the measured round trips again
        #[arg(long, conflicts_with = "region")]
        none: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Distribute new clients across data centers by weight
    #[command(
        after_help = "The weights apply to DNS responses and take effect within the TTL of 5 s. A data\n\
        center without a live load balancer gets no clients, regardless of its weight.\n\n\
        Examples:\n  \
        ctl dc split east=70 west=30\n  \
        ctl dc split --near       route by proximity again"
    )]
    Split {
        /// Data center and its weight
        #[arg(value_name = "DC=SHARE", required_unless_present = "near", value_parser = parse_dc)]
        shares: Vec<(String, u32)>,
        /// Route each client to its nearest data center
        #[arg(long, conflicts_with = "shares")]
        near: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Set or show the client networks that are routed to a data center (geo-DNS)
    #[command(
        after_help = "For clients in these networks, DNS returns only this data center's load\n\
        balancers, as long as one is alive. The list replaces the previous one, and takes\n\
        precedence over `ctl dc geo`.\n\n\
        Examples:\n  \
        ctl dc near\n  \
        ctl dc near east 198.51.100.0/24 2001:db8::/32\n  \
        ctl dc near west --file americas.txt\n  \
        ctl dc near east --none"
    )]
    Near {
        /// Data center name
        dc: Option<String>,
        /// Client networks, such as 198.51.100.0/24
        #[arg(value_name = "NETWORK", requires = "dc")]
        networks: Vec<Prefix>,
        /// Text or CSV file with networks, addresses or FIRST-LAST ranges
        #[arg(long, requires = "dc", conflicts_with = "networks")]
        file: Option<PathBuf>,
        /// Remove all networks of this data center
        #[arg(long, requires = "dc", conflicts_with_all = ["networks", "file"])]
        none: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Set or show the MMDB database that locates clients (geo-DNS)
    #[command(
        after_help = "Use a GeoLite2, GeoIP2 or DB-IP country or city database, and give each data\n\
        center a location with `ctl dc locate`. To update the database, run this again.\n\n\
        Examples:\n  \
        ctl dc geo\n  \
        ctl dc geo GeoLite2-City.mmdb\n  \
        ctl dc geo --none"
    )]
    Geo {
        /// MMDB file, or - for standard input
        file: Option<PathBuf>,
        /// Remove the database
        #[arg(long, conflicts_with = "file")]
        none: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Set the coordinates of a data center, or the countries that it serves (geo-DNS)
    #[command(
        after_help = "A client gets the data center of its subdivision, country or continent, and\n\
        otherwise the nearest one. The location replaces the previous one.\n\n\
        Examples:\n  \
        ctl dc locate east --at 39.04,-77.49\n  \
        ctl dc locate west --country JP,US-CA,US-WA --continent OC\n  \
        ctl dc locate west --none",
        group = ArgGroup::new("location").required(true).multiple(true)
            .args(["at", "countries", "continents", "none"])
    )]
    Locate {
        /// Data center name
        dc: String,
        /// Latitude and longitude in decimal degrees; needs a city database
        #[arg(long, value_name = "LAT,LON", allow_hyphen_values = true)]
        at: Option<Coordinates>,
        /// ISO 3166 codes of countries (DE) or subdivisions (US-CA)
        #[arg(long = "country", value_name = "CODES", value_delimiter = ',')]
        countries: Vec<String>,
        /// Continents: AF, AN, AS, EU, NA, OC, SA
        #[arg(long = "continent", value_name = "CODES", value_delimiter = ',')]
        continents: Vec<String>,
        /// Remove the location
        #[arg(long, conflicts_with_all = ["at", "countries", "continents"])]
        none: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Allow placement in a drained data center again
    #[command(after_help = "Example:\n  ctl dc undrain east")]
    Undrain {
        /// Data center name
        dc: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
}

#[derive(Subcommand, Debug)]
pub enum ChaosCommand {
    /// Add latency, packet loss or a bandwidth limit between two data centers, or partition them
    #[command(after_help = "This affects traffic between nodes, not traffic from clients.\n\n\
        Examples:\n  \
        ctl chaos link east west --delay 20ms --for 10m\n  \
        ctl chaos link east west --loss 1% --rate 100mbit\n  \
        ctl chaos link east west --cut --for 10s\n  \
        ctl chaos link east west --heal")]
    Link(LinkArguments),
    /// Kill a node's process immediately, like `kill -9`
    #[command(
        after_help = "Rung does not restart the node. Use a service manager such as systemd, or\n\
        restart it manually.\n\n\
        Examples:\n  \
        ctl chaos kill n3\n  \
        ctl chaos kill n3 --if-can-lose"
    )]
    Kill {
        /// Node name
        node: String,
        /// Kill only if the cluster survives losing the node; see `ctl can-lose`
        #[arg(long)]
        if_can_lose: bool,
    },
    /// Pause a node's process temporarily
    #[command(after_help = "Example:\n  ctl chaos pause n3 --for 5s")]
    Pause {
        /// Node name
        node: String,
        /// Duration of the pause
        #[arg(long = "for", value_name = "TIME", default_value = "5s")]
        #[arg(value_parser = parse_duration)]
        lasts: Duration,
    },
    /// Stall a node's disk temporarily, so that the other nodes take over
    #[command(after_help = "Only syncs of the node's write-ahead log stall.\n\nExample:\n  \
        ctl chaos stall-disk n3 --for 30s")]
    StallDisk {
        /// Node name
        node: String,
        /// Duration of the stall
        #[arg(long = "for", value_name = "TIME", default_value = "30s")]
        #[arg(value_parser = parse_duration)]
        lasts: Duration,
    },
    /// Make an actor panic, so that its supervisor restarts it
    #[command(after_help = "`ctl top --tree` lists the actors.\n\nExamples:\n  \
        ctl chaos crash n2 leader\n  ctl chaos crash n2 role:control/leader")]
    Crash {
        /// The node's name
        node: String,
        /// The actor's name, or its path if several actors have that name
        actor: String,
    },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("what").required(true).multiple(true)
    .args(["delay", "loss", "rate", "cut", "heal"]))]
pub struct LinkArguments {
    /// First data center
    pub one: String,
    /// Second data center
    pub other: String,
    /// Additional latency in each direction
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub delay: Option<Duration>,
    /// Packet loss, such as 1%
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    pub loss: Option<f64>,
    /// Bandwidth limit per node in bits per second, such as 100mbit
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub rate: Option<u64>,
    /// Drop all packets
    #[arg(long, conflicts_with_all = ["delay", "loss", "rate"])]
    pub cut: bool,
    /// Remove the simulated fault
    #[arg(long, conflicts_with_all = ["delay", "loss", "rate", "cut", "lasts"])]
    pub heal: bool,
    /// Duration of the fault, at most one hour
    #[arg(long = "for", id = "lasts", value_name = "TIME", default_value = "30s")]
    #[arg(value_parser = parse_duration)]
    pub lasts: Duration,
}

fn parse_dc(text: &str) -> Result<(String, u32), String> {
    text.split_once('=')
        .and_then(|(dc, share)| Some((dc.to_owned(), share.trim_end_matches('%').parse().ok()?)))
        .ok_or_else(|| {
            format!("expected a data center and its share, such as east=70, got {text:?}")
        })
}

fn parse_share(text: &str) -> Result<f64, String> {
    let percent: Option<f64> = text.strip_suffix('%').and_then(|number| number.parse().ok());
    percent
        .filter(|percent| (0.0..=100.0).contains(percent))
        .map(|percent| percent / 100.0)
        .ok_or_else(|| format!("expected a share such as 1% or 0.5%, got {text:?}"))
}

/// Bits a second, as bytes a second.
fn parse_rate(text: &str) -> Result<u64, String> {
    let units = [("gbit", 1_000_000_000), ("mbit", 1_000_000), ("kbit", 1_000)];
    units
        .iter()
        .find_map(|(unit, bits)| {
            let number: u64 = text.strip_suffix(unit)?.parse().ok()?;
            number.checked_mul(bits / 8).filter(|rate| *rate > 0)
        })
        .ok_or_else(|| format!("expected a rate such as 100mbit or 1gbit, got {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_and_rates_have_units() {
        assert_eq!(parse_share("1%"), Ok(0.01));
        assert_eq!(parse_share("0.5%"), Ok(0.005));
        assert_eq!(parse_rate("100mbit"), Ok(12_500_000));
        assert_eq!(parse_rate("1gbit"), Ok(125_000_000));
        for text in ["1", "101%", "-1%", "NaN%", ""] {
            assert!(parse_share(text).is_err(), "{text}");
        }
        for text in ["1", "0mbit", "mbit", "99999999999999999999gbit", "1mb"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
