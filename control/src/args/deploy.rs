//! `ctl deploy`.

use std::path::PathBuf;

use clap::Args;

use super::ChangeOptions;

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "The directory must contain a rung.toml with the app's name and start command. A\n\
    release that does not become healthy is rolled back, and its last log lines are\n\
    shown. A running deploy, rollback or change of variables of the same app is\n\
    canceled first, unless its release command is running.\n\n\
    Examples, in the app's directory (`ctl init` writes a rung.toml):\n  \
    ctl deploy\n  \
    ctl deploy --env-file .env\n  \
    ctl deploy --image ghcr.io/acme/shop:1.4\n  \
    ctl deploy --as shop-pr-7 --domain pr-7.example.org --expires 7d\n  \
    ctl deploy --environment staging\n  \
    ctl deploy --dry-run ."
)]
pub struct DeployArguments {
    /// The app's directory, or a manifest in it to use instead of rung.toml
    #[arg(default_value = ".")]
    pub folder: PathBuf,
    /// Refuse to deploy any other app than this one; --as deploys under another name
    #[arg(short, long)]
    pub app: Option<String>,
    /// Set the NAME=VALUE lines of this file, or of standard input with -, together with the new
    /// release; the file is never packed. In a Compose project, it replaces .env
    #[arg(long, value_name = "FILE")]
    pub env_file: Option<PathBuf>,
    /// Run this OCI image, from an archive or a registry, instead of building the directory
    #[arg(long, value_name = "FILE|REFERENCE")]
    pub image: Option<String>,
    /// With --dry-run in a Compose project: also print values and arguments
    #[arg(long, requires = "dry_run")]
    pub show_secrets: bool,
    #[command(flatten)]
    pub variant: Variant,
    #[command(flatten)]
    pub unsaved: UnsavedOptions,
    #[command(flatten)]
    pub options: ChangeOptions,
}

#[derive(Args, Clone, Debug, Default)]
#[command(group(clap::ArgGroup::new("separate").multiple(true)))]
pub struct Variant {
    /// Deploy as a separate app, with its own stores and secrets
    #[arg(long = "as", value_name = "APP", group = "separate")]
    pub name: Option<String>,
    /// Deploy as a separate app, with the overrides of `[environment.NAME]`
    #[arg(long, value_name = "NAME", group = "separate")]
    pub environment: Option<String>,
    /// Whether the environment's `seed` command runs
    #[arg(skip)]
    pub seeds: bool,
    /// The domain of that app; can be repeated
    #[arg(long, requires = "separate")]
    pub domain: Vec<String>,
    /// The private service that it calls for an entry of `[services]`; can be repeated
    #[arg(long, value_name = "VARIABLE=APP", requires = "separate")]
    pub service: Vec<String>,
    /// The app whose store it attaches for a section with `of`; can be repeated
    #[arg(long, value_name = "SECTION=APP", requires = "separate")]
    pub attach: Vec<String>,
    /// Let it use the same attached stores, and outside database, Redis or broker, as the original
    #[arg(long, requires = "separate")]
    pub share_stores: bool,
    /// Remove the app and its data this long after the deploy, such as 7d; only for a new app or a
    /// preview
    #[arg(long, value_name = "TIME")]
    pub expires: Option<String>,
}

#[derive(Args, Clone, Debug, Default)]
pub struct UnsavedOptions {
    /// Deploy even if the app would no longer find its data; includes --accept-missing-secrets
    #[arg(long)]
    pub accept_data_loss: bool,
    /// Deploy even if a Compose service would lose a secret that the last deploy supplied
    #[arg(long)]
    pub accept_missing_secrets: bool,
    /// The instance whose files a new volume starts with, if several have some
    #[arg(long, value_name = "ID|none")]
    pub adopt: Option<String>,
    /// Stop mounting a directory of the volume that rung.toml does not list; can be repeated
    #[arg(long, value_name = "DIR")]
    pub unmount: Vec<String>,
}
