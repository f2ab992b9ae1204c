//! `ctl dns`.

use std::net::{AddrParseError, SocketAddr};
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ChangeOptions;

#[derive(Subcommand, Debug)]
pub enum DnsCommand {
    /// List the records of a domain, or all domains
    #[command(after_help = "Examples:\n  ctl dns ls\n  ctl dns ls photos.test")]
    Ls {
        /// Domain name
        domain: Option<String>,
    },
    /// Import a zone file, replacing the domain's records
    #[command(
        after_help = "Export the zone file from your current DNS provider. The command lists the records\n\
        that it adds, changes and removes, and by line those that it leaves out. It asks before\n\
        it removes an MX record or most of the records; without a terminal, that needs --yes.\n\
        If the file has address records for the apex or for www, the app is not reachable\n\
        under those names until you remove them.\n\n\
        Examples:\n  \
        ctl dns import --dry-run photos.test.zone\n  \
        ctl dns import photos.test.zone\n  \
        ctl dns import --domain photos.test -  < records"
    )]
    Import(DnsImport),
    /// Print a domain's records as a zone file
    #[command(after_help = "Example:\n  ctl dns export photos.test > photos.test.zone")]
    Export {
        /// Domain name
        domain: String,
    },
    /// Set the records of a name and type
    #[command(
        after_help = "Names without a trailing dot are relative to the domain. An ALIAS record\n\
        resolves to the load balancers, and is also allowed at the apex.\n\n\
        Examples:\n  \
        ctl dns set photos.test MX '10 mail' '20 mail.example.org.'\n  \
        ctl dns set mail.photos.test A 192.0.2.25\n  \
        ctl dns set photos.test TXT 'v=spf1 mx -all'"
    )]
    Set {
        /// Fully qualified name, such as www.photos.test
        name: String,
        /// Record type: A, AAAA, CNAME, ALIAS, MX, TXT, SRV, CAA, NS and others
        #[arg(value_name = "TYPE")]
        kind: String,
        /// Record data in zone file syntax, one argument per record
        #[arg(required = true, value_name = "DATA")]
        records: Vec<String>,
        /// Time to live in seconds
        #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
        #[arg(value_parser = clap::value_parser!(u32).range(0..=604_800))]
        ttl: u32,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Record that registrars have the current name servers, which clears the warning of doctor
    #[command(after_help = "Example:\n  ctl dns confirm")]
    Confirm {
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Manage secondary name servers, which transfer zones with AXFR and TSIG
    #[command(subcommand)]
    Secondary(super::SecondaryCommand),
    /// Remove the records of a name
    #[command(after_help = "Examples:\n  ctl dns rm www.photos.test\n  ctl dns rm photos.test TXT")]
    Rm {
        /// Fully qualified name, such as www.photos.test
        name: String,
        /// Remove only records of this type
        #[arg(value_name = "TYPE")]
        kind: Option<String>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Show the settings for the registrar or DNS provider, and check the records, CAA and DNSSEC
    #[command(after_help = "Example:\n  ctl dns check photos.test")]
    Check {
        /// Domain name
        domain: String,
        /// Resolver that the node queries [default: those in its /etc/resolv.conf]
        #[arg(long, value_name = "IP[:PORT]", value_parser = parse_resolver)]
        resolver: Option<SocketAddr>,
        /// Do not look up the DS record and the published addresses
        #[arg(long, conflicts_with = "resolver")]
        offline: bool,
    },
}

#[derive(Args, Debug)]
pub struct DnsImport {
    /// Zone file, or - for standard input
    pub file: PathBuf,
    /// Domain of the records; required if the file does not specify it
    #[arg(long, value_name = "DOMAIN")]
    pub domain: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Allow an empty or partial file to remove every record of the domain
    #[arg(long)]
    pub accept_data_loss: bool,
    #[command(flatten)]
    pub options: ChangeOptions,
}

fn parse_resolver(text: &str) -> Result<SocketAddr, AddrParseError> {
    text.parse().or_else(|_| text.parse().map(|address| SocketAddr::new(address, 53)))
}
