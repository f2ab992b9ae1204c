//! `ctl db shell`.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rung_proto::{Code, Failure};

/// Replaces this process with psql. It returns only if psql cannot be started.
pub fn exec(url: &str, arguments: &[OsString]) -> Failure {
    let Some((url, password)) = split_password(url) else {
        return Failure::new(Code::Internal, "the database URL has no password");
    };
    // Other users of this machine can read a process's arguments, but not its environment.
    let error = Command::new("psql")
        .args(["--dbname", &url])
        .args(arguments)
        .env("PGPASSWORD", password)
        // These would override the URL's host and the password.
        .env_remove("PGHOSTADDR")
        .env_remove("PGSERVICE")
        .exec();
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
