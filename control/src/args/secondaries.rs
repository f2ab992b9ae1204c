//! `ctl dns secondary`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use rung_api::TsigAlgorithm;

use super::ChangeOptions;

#[derive(Subcommand, Debug)]
pub enum SecondaryCommand {
    /// Add a TSIG key that may transfer zones
    #[command(after_help = "Without --secret-file, a secret is generated and printed once.\n\n\
        Examples:\n  \
        ctl dns secondary add backup --notify 203.0.113.53 --ns ns.example.net\n  \
        ctl dns secondary add provider --domain photos.test --secret-file tsig.txt")]
    Add(AddSecondary),
    /// List the keys, without their secrets
    #[command(after_help = "Example:\n  ctl dns secondary ls")]
    Ls,
    /// Remove a key, and its name servers from the NS records
    #[command(after_help = "Example:\n  ctl dns secondary rm backup")]
    Rm {
        /// Key name
        #[arg(value_parser = parse_name)]
        name: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
}

#[derive(Args, Debug)]
pub struct AddSecondary {
    /// Key name, which must be the same on the secondary
    #[arg(value_parser = parse_name)]
    pub name: String,
    /// Domain that it may transfer; repeatable. Default: all
    #[arg(long = "domain", value_name = "DOMAIN", value_parser = parse_name)]
    pub domains: Vec<String>,
    /// Address that gets a NOTIFY for each change; repeatable. Default port: 53
    #[arg(long, value_name = "IP[:PORT]", value_parser = parse_address)]
    pub notify: Vec<SocketAddr>,
    /// Host name to add to the NS records; repeatable
    #[arg(long = "ns", value_name = "HOST", value_parser = parse_name)]
    pub name_servers: Vec<String>,
    /// Signature algorithm
    #[arg(long, default_value = "hmac-sha256", value_parser = algorithms())]
    pub algorithm: TsigAlgorithm,
    /// File with the secret in Base64, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub secret_file: Option<PathBuf>,
    /// Replace the key of this name and all its settings
    #[arg(long)]
    pub replace: bool,
    #[command(flatten)]
    pub options: ChangeOptions,
}

fn algorithms() -> impl TypedValueParser<Value = TsigAlgorithm> {
    PossibleValuesParser::new(TsigAlgorithm::ALL.map(TsigAlgorithm::name)).try_map(|name| {
        TsigAlgorithm::ALL.into_iter().find(|it| it.name() == name).ok_or("unknown algorithm")
    })
}

/// The leader validates names.
fn parse_name(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase())
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse()
        .or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 53)))
        .map_err(|_| "expected an IP address, such as 203.0.113.53 or [2001:db8::53]:5353")
}
