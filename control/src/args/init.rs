//! `ctl init`.

use std::path::PathBuf;

use clap::Args;

#[derive(Args, Debug)]
#[command(
    after_help = "Reads a Procfile and recognizes Django, Flask, FastAPI, Rails, Node.js, PHP, Java,\n\
    Go, Rust, front ends and static sites. Needs no node, and never overwrites a file.\n\n\
    Examples:\n  \
    ctl init\n  \
    ctl init ~/src/shop --name shop --domain shop.example.org"
)]
pub struct InitArguments {
    /// The app's directory
    #[arg(default_value = ".")]
    pub folder: PathBuf,
    /// App name [default: the directory's name]
    #[arg(long)]
    pub name: Option<String>,
    /// The app's domain [default: NAME.test]
    #[arg(long)]
    pub domain: Option<String>,
}
