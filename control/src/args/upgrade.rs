//! `ctl upgrade`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::ChangeOptions;
use crate::render::time::parse_duration;

#[derive(Args, Debug)]
#[command(
    after_help = "Each node hands over its primaries, processes, cache keys and traffic, and restarts\n\
    with the new binary. If it does not become healthy, it restores its previous binary\n\
    and the upgrade stops. Run the command again to resume, or `ctl op cancel` to stop.\n\
    After the last node, the cluster may raise its format, which rules out a downgrade.\n\n\
    Examples:\n  \
    ctl upgrade --to rung-0.3.0-linux-x86_64.tar.gz --sha256 9f86d0... --dry-run\n  \
    ctl upgrade --to rungd --sha256 60303a... --node n3\n  \
    ctl upgrade --to rungd --sha256 60303a... --allow-downtime"
)]
pub struct UpgradeArguments {
    /// A rungd binary, or a release archive (.tar.gz)
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
    /// SHA-256 checksum of FILE, as listed in SHA256SUMS
    #[arg(long, value_name = "HEX", value_parser = parse_sha256)]
    pub sha256: String,
    /// Upgrade only this node; can be repeated [default: all nodes]
    #[arg(long = "node", value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Also restart nodes that the cluster cannot serve without, as in a cluster of one or two
    #[arg(long)]
    pub allow_downtime: bool,
    /// Time for each node to restart and become healthy
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "3m")]
    pub health_timeout: Duration,
    #[command(flatten)]
    pub options: ChangeOptions,
}

fn parse_sha256(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    let is_valid = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| text.to_ascii_lowercase()).ok_or("expected 64 hexadecimal digits")
}
