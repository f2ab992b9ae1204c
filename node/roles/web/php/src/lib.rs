//! The web process of an app that sets `[web] document_root`.
//!
//! php-fpm speaks only FastCGI, so it needs an HTTP server in front. This crate is that server,
//! with the behavior of the usual nginx configuration. It runs as the app's user and inside the
//! app's limits, so it can read no file that the app could not. Access to local files blocks
//! its only thread, as in nginx. Shared directories are accessed on other threads.

mod fastcgi;
mod files;
mod fpm;
mod gateway;
mod route;
mod server;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

pub use fastcgi::parse_any;

type Env = BTreeMap<String, String>;

/// Why the server did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "[web] document_root needs php-fpm or FrankenPHP, and this node has neither; \
         install the package php-fpm on every web node"
    )]
    NotInstalled,
    #[error(
        "FrankenPHP would serve every file of the app's folder, including rung.toml and dotfiles; \
         use a subfolder as document_root, or install php-fpm"
    )]
    ExposedRoot,
    #[error(
        "FrankenPHP would execute scripts that are uploaded into `[files] dirs`; install the \
         package php-fpm on every web node"
    )]
    ExecutableUploads,
    #[error(
        "FrankenPHP would serve {0:?}, which is a database or is protected by .htaccess; move \
         it out of document_root, or install php-fpm"
    )]
    ExposedFile(PathBuf),
    #[error("document_root {0:?} is not a folder of the app; check rung.toml and .rungignore")]
    NoDocumentRoot(PathBuf),
    #[error("{name} is {value:?}; set it to {expected}")]
    Variable { name: &'static str, value: String, expected: &'static str },
    #[error("php-fpm stopped ({0}); the lines above may show why")]
    FpmExited(ExitStatus),
    #[error("php-fpm did not accept connections within {0} s; the lines above may show why")]
    FpmNotReady(u64),
    #[error("cannot {action}: {source}")]
    Io { action: &'static str, source: io::Error },
}

fn cannot(action: &'static str) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { action, source }
}

/// Serves `document_root` on `HOST:PORT` until SIGTERM. `env` is the app's whole environment.
///
/// `shared` are the canonical paths of its shared directories, whose files are never executed.
///
/// Without php-fpm, the process is replaced by FrankenPHP.
///
/// # Errors
/// When the server cannot start, or php-fpm exits.
pub fn serve(
    document_root: &Path,
    shared: &[PathBuf],
    env: &BTreeMap<String, String>,
) -> Result<(), Error> {
    let root = document_root.canonicalize().ok().filter(|root| root.is_dir());
    let root = root.ok_or_else(|| Error::NoDocumentRoot(document_root.to_owned()))?;
    let address = SocketAddr::new(
        variable(env, "HOST", "", "an IP address", |host| host.parse().ok())?,
        variable(env, "PORT", "", "a port number", |port| port.parse().ok())?,
    );
    let Some(program) = fpm::find(env) else {
        return Err(exec_frankenphp(&root, !shared.is_empty(), address, env));
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(cannot("start the PHP server"))?;
    let site = route::Site { root, shared: shared.to_vec() };
    let result = runtime.block_on(server::run(&program, site, address, env));
    // A thread may still wait for a shared directory.
    runtime.shutdown_background();
    result
}

/// Returns only on failure.
fn exec_frankenphp(root: &Path, has_uploads: bool, address: SocketAddr, env: &Env) -> Error {
    let mut programs = fpm::search_path(env).into_iter().map(|dir| dir.join("frankenphp"));
    let Some(program) = programs.find(|program| fpm::is_executable(program)) else {
        return Error::NotInstalled;
    };
    if root.join("rung.toml").exists() {
        return Error::ExposedRoot;
    }
    if has_uploads {
        return Error::ExecutableUploads;
    }
    if let Some(file) = route::first_protected_file(root) {
        return Error::ExposedFile(file);
    }
    let mut command = Command::new(program);
    command.args(["php-server", "--listen", &address.to_string(), "--root"]).arg(root);
    cannot("start FrankenPHP")(command.env_clear().envs(env).stdin(Stdio::null()).exec())
}

fn variable<T>(
    env: &Env,
    name: &'static str,
    default: &str,
    expected: &'static str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Result<T, Error> {
    let value = env.get(name).map_or(default, |value| value.trim());
    parse(value).ok_or_else(|| Error::Variable { name, value: value.to_owned(), expected })
}
