//! `ctl cert`.

use std::path::PathBuf;

use clap::Subcommand;

use super::ChangeOptions;

#[derive(Subcommand, Debug)]
pub enum CertCommand {
    /// List app domains and their certificates
    #[command(after_help = "Example:\n  ctl cert ls")]
    Ls,
    /// Obtain and renew certificates automatically with ACME
    #[command(
        after_help = "Every app domain gets a certificate through the ACME HTTP-01 challenge. The\n\
        domain must point to the load balancers, and they must be reachable on port 80.\n\
        The default certificate authority is Let's Encrypt. By running this command, you\n\
        agree to the certificate authority's terms of service.\n\n\
        Examples:\n  \
        ctl cert auto --email me@example.org\n  \
        ctl cert auto --authority https://ca.internal/acme/directory --ca ca.pem\n  \
        ctl cert auto --off"
    )]
    Auto {
        /// Contact address for the certificate authority
        #[arg(long, value_name = "ADDRESS")]
        email: Option<String>,
        /// ACME directory URL [default: Let's Encrypt]
        #[arg(long, value_name = "URL")]
        authority: Option<String>,
        /// Root certificate of the ACME server, if the nodes' trust stores lack it
        #[arg(long, value_name = "FILE", requires = "authority")]
        ca: Option<PathBuf>,
        /// Key ID for external account binding (EAB)
        #[arg(long, value_name = "ID", requires = "account_key")]
        account: Option<String>,
        /// File with the EAB key
        #[arg(long, value_name = "FILE", requires = "account")]
        account_key: Option<PathBuf>,
        /// Stop requesting certificates; existing ones remain in use
        #[arg(long, conflicts_with_all = ["email", "authority", "account"])]
        off: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Install your own certificate on all load balancers
    #[command(
        after_help = "The files may be PEM or DER, with the certificates in any order. The certificate\n\
        replaces older ones for all names that it covers, and is not renewed automatically.\n\n\
        Examples:\n  \
        ctl cert add fullchain.pem privkey.pem\n  \
        ctl cert add site.cer site.key --chain intermediates.p7b"
    )]
    Add {
        /// Certificate chain file
        certificate: PathBuf,
        /// Private key file [default: the key in the certificate file]
        key: Option<PathBuf>,
        /// File with intermediate certificates; may be repeated
        #[arg(long, value_name = "FILE")]
        chain: Vec<PathBuf>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Renew a certificate now
    #[command(after_help = "Example:\n  ctl cert renew photos.example.org")]
    Renew {
        /// Domain name
        domain: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Remove a certificate
    #[command(after_help = "Example:\n  ctl cert rm photos.example.org")]
    Rm {
        /// Domain name, as shown by `ctl cert ls`
        domain: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
}
