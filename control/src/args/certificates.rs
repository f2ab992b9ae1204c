//! `ctl cert`.

use std::path::PathBuf;

use clap::Subcommand;

use super::ChangeOptions;

#[derive(Subcommand, Debug)]
pub enum CertCommand {
    /// List the domains of apps with their certificates
    #[command(after_help = "Example:\n  ctl cert ls")]
    Ls,
    /// Have the cluster get certificates by itself, and renew them
    #[command(
        after_help = "Every domain of an app gets one, by ACME with a proof over HTTP: the domain must \
        point\nto the load balancers, and they must be reached on port 80. Let's Encrypt is asked, or\n\
        the authority that you name. You agree to its terms.\n\nExamples:\n  \
        ctl cert auto --email me@example.org\n  \
        ctl cert auto --authority https://ca.internal/acme/directory --ca ca.pem\n  \
        ctl cert auto --off"
    )]
    Auto {
        /// Whom the authority may write to
        #[arg(long, value_name = "ADDRESS")]
        email: Option<String>,
        /// The URL of another authority's ACME directory
        #[arg(long, value_name = "URL")]
        authority: Option<String>,
        /// The certificate of its own CA, if browsers do not know that
        #[arg(long, value_name = "FILE", requires = "authority")]
        ca: Option<PathBuf>,
        /// The id of an account that you have there (external account binding)
        #[arg(long, value_name = "ID", requires = "account_key")]
        account: Option<String>,
        /// A file with the key of that account
        #[arg(long, value_name = "FILE", requires = "account")]
        account_key: Option<PathBuf>,
        /// Ask for no more; those that are there stay
        #[arg(long, conflicts_with_all = ["email", "authority", "account"])]
        off: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Show a certificate of your own on every load balancer
    #[command(
        after_help = "Both files are PEM. The first one has the whole chain, your certificate first. It is \
        shown\nfor all names in it, and renewing it is your business.\n\n\
        Example:\n  ctl cert add fullchain.pem privkey.pem"
    )]
    Add {
        /// The certificate with its chain
        certificate: PathBuf,
        /// Its private key [default: the key in the certificate's file]
        key: Option<PathBuf>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Get a new certificate now
    #[command(after_help = "Example:\n  ctl cert renew photos.example.org")]
    Renew {
        /// The domain
        domain: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Remove a certificate
    #[command(after_help = "Example:\n  ctl cert rm photos.example.org")]
    Rm {
        /// The domain, as `ctl cert ls` has it
        domain: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
}
