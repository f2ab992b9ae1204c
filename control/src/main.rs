//! `ctl`, the hand on the cluster: it asks a node and shows what it answers.
//!
//! Every change is an operation of the cluster, which goes on without this
//! program. So `ctl` stores only logins and decides nothing: it sends, streams the
//! steps, and tells by its exit code how far it saw the operation come.
//!
//! | exit code | meaning |
//! | --- | --- |
//! | 0 | done, or nothing to do |
//! | 1 | failed |
//! | 2 | used wrongly |
//! | 3 | a dry run whose plan has changes |
//! | 4 | accepted, but not converged in time |
//! | 5 | refused by a precondition |
//! | 6 | no quorum, unreachable, or the outcome is unknown |
//!
//! `ctl run` and `ctl db shell` exit with the code of their command.

mod args;
mod attach;
mod client;
mod closed_ports;
mod codes;
mod commands;
mod contexts;
mod deadline;
mod deletion;
mod env_file;
#[cfg(test)]
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../../node/host/admin/tests/admin/fake.rs"]
mod fake;
mod files;
mod lenient;
mod meter;
mod mutation;
mod output;
mod progress;
mod render;
mod run_output;
mod submit;
mod supersede;
mod target;
mod tunnel;
mod unsaved;
mod watch;
mod wire;

use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches};

use crate::args::Arguments;
use crate::output::{Exit, Screen, Trouble};

fn main() -> ExitCode {
    let matches = Arguments::command().get_matches();
    let mut arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    // `RUNG_DATA` ranks below the options, and `Selection` reads it itself.
    if matches.value_source("data") == Some(ValueSource::EnvVariable) {
        arguments.data = None;
    }
    let screen = Screen::new(arguments.output);
    if let Err(failure) = args::check_paths(&matches) {
        screen.report(&failure);
        return ExitCode::from(failure.code.exit_code());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(commands::run(&screen, arguments));
            // A file that is still read or a request under way must not delay the end.
            runtime.shutdown_background();
            result
        }
        Err(error) => Err(Trouble::internal("ctl could not start", error)),
    };
    match result {
        Ok(exit) => ExitCode::from(exit.code()),
        Err(trouble) => {
            screen.report(&trouble.failure);
            ExitCode::from(trouble.exit)
        }
    }
}

impl Exit {
    /// Done, or 1 when something that was looked at is a problem.
    fn failed_if(problem: bool) -> Self {
        if problem { Exit::Failed } else { Exit::Done }
    }
}
