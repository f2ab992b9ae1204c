//! `ctl domain`.

use clap::{Args, Subcommand};

use super::ChangeOptions;

#[derive(Subcommand, Debug)]
pub enum DomainCommand {
    /// Serve further domains without a deploy; each gets a certificate once it points here
    #[command(after_help = "Example:\n  ctl domain add desk help.customer.com")]
    Add(DomainArguments),
    /// List the added domains, and why one has no certificate
    #[command(after_help = "Example:\n  ctl domain ls desk")]
    Ls {
        /// App name
        app: String,
    },
    /// Stop serving added domains, and delete their certificates
    #[command(after_help = "Example:\n  ctl domain rm desk help.customer.com")]
    Rm(DomainArguments),
}

#[derive(Args, Debug)]
pub struct DomainArguments {
    /// App name
    pub app: String,
    /// Up to 1,000 host names
    #[arg(value_name = "DOMAIN", required = true)]
    pub domains: Vec<String>,
    #[command(flatten)]
    pub options: ChangeOptions,
}
