//! `ctl db shell`.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::Command;

use rung_proto::{Code, Failure};

/// Replaces this process with psql. It returns only if psql cannot be started.
pub fn exec(url: &str, arguments: &[OsString]) -> Failure {
    match command(url, arguments) {
        Ok(mut command) => not_started(&command.exec()),
        Err(failure) => failure,
    }
}

pub fn command(url: &str, arguments: &[OsString]) -> Result<Command, Failure> {
    let Some((url, password)) = split_password(url) else {
        return Err(Failure::new(Code::Internal, "the database URL has no password"));
    };
    // Other users of this machine can read a process's arguments, but not its environment.
    let mut command = Command::new("psql");
    command.args(["--dbname", &url]).args(arguments).env("PGPASSWORD", password);
    // These would override the URL's host and the password.
    command.env_remove("PGHOSTADDR").env_remove("PGSERVICE");
    Ok(command)
}

pub fn not_started(error: &io::Error) -> Failure {
    match error.kind() {
        ErrorKind::NotFound => Failure::new(Code::Precondition, "psql is not installed")
            .because("there is no psql on this machine's PATH")
            .next(
                "install it (Debian: postgresql-client), or use `ctl db url` with another client",
            ),
        _ => Failure::new(Code::Precondition, "psql cannot be started").because(error),
    }
}

/// The URL without its password, and the password, which Rung never percent-encodes.
fn split_password(url: &str) -> Option<(String, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let (login, location) = rest.split_once('@')?;
    let (user, password) = login.split_once(':')?;
    Some((format!("{scheme}://{user}@{location}"), password))
}
