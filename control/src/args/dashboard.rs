//! `ctl dashboard`.

use std::net::SocketAddr;

use clap::Args;

#[derive(Args, Debug)]
#[command(
    after_help = "Prints a link that works once, and serves the dashboard until Ctrl-C. The browser\n\
    gets the rights of ctl: those of its token, or an admin's on a node.\n\n\
    Examples:\n  \
    ctl dashboard\n  \
    ctl --context prod dashboard --listen 127.0.0.1:7480"
)]
pub struct DashboardArguments {
    /// The loopback address to listen on; port 0 is any free port
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:0")]
    pub listen: SocketAddr,
}
