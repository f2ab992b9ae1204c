//! `ctl init`.

use std::path::PathBuf;

use clap::Args;

#[derive(Args, Clone, Debug, Default)]
#[command(
    after_help = "Reads a Compose file, a Dockerfile or a Procfile, in that order, or else detects\n\
    the framework. Needs no node, and never overwrites a file.\n\n\
    Examples:\n  \
    ctl init\n  \
    ctl init ~/src/shop --name shop --domain shop.example.org"
)]
pub struct InitArguments {
    /// The app's directory
    #[arg(default_value = ".")]
    pub folder: PathBuf,
    /// App name [default: the directory's name]
    #[arg(short = 'a', long, visible_alias = "app")]
    pub name: Option<String>,
    /// The app's domain [default: NAME.test]
    #[arg(long)]
    pub domain: Option<String>,
    /// The Compose file; repeat it to merge several
    #[arg(long, value_name = "FILE")]
    pub compose: Vec<String>,
    /// Include the services of this Compose profile; can be repeated
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Build the app from this Dockerfile, unless --compose names a project
    #[arg(long, value_name = "FILE")]
    pub dockerfile: Option<String>,
    /// Ignore Compose files and Dockerfiles, and build from source
    #[arg(long, conflicts_with_all = ["compose", "profile", "dockerfile"])]
    pub source: bool,
}
