//! Checks the system packages of `[build] packages`. Rung never installs them.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// For each package manager: the command that prints the installed packages, one per line behind
/// `installed `, and the command that installs one.
const MANAGERS: [(&[&str], &str); 2] = [
    (&["dpkg-query", "--show", "--showformat=${db:Status-Status} ${Package}\n"], "apt-get install"),
    (&["rpm", "--query", "--all", "--queryformat=installed %{NAME}\n"], "dnf install"),
];

#[derive(Debug, thiserror::Error)]
pub(crate) enum PackageError {
    #[error("[build] packages are missing; install them on every node with `{install} {names}`")]
    Missing { names: String, install: &'static str },
    #[error("[build] packages cannot be checked without dpkg or rpm; remove the setting")]
    NoManager,
    #[error("the installed packages cannot be listed: {0}")]
    Query(#[from] io::Error),
}

pub(crate) async fn check(wanted: &[String]) -> Result<(), PackageError> {
    if wanted.is_empty() {
        return Ok(());
    }
    for (query, install) in MANAGERS {
        let mut command = Command::new(query[0]);
        command.args(&query[1..]).stdin(Stdio::null()).kill_on_drop(true);
        let listing =
            match timeout(QUERY_TIMEOUT, command.output()).await.map_err(io::Error::from)? {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                output => output?.stdout,
            };
        // A manager that is installed on another distribution has an empty database.
        if listing.is_empty() {
            continue;
        }
        let listing = String::from_utf8_lossy(&listing);
        let installed = || listing.lines().filter_map(|line| line.strip_prefix("installed "));
        let missing = wanted.iter().filter(|name| !installed().any(|other| other == *name));
        let names = missing.map(String::as_str).collect::<Vec<_>>().join(" ");
        return if names.is_empty() {
            Ok(())
        } else {
            Err(PackageError::Missing { names, install })
        };
    }
    Err(PackageError::NoManager)
}
