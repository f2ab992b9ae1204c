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

use std::path::Path;
use std::process::ExitCode;

use clap::{ArgMatches, FromArgMatches};
use rung_bundle::manifest::FILE_NAME;

use crate::args::{Arguments, app_option};
use crate::output::{Exit, Format, Screen, Trouble};

fn main() -> ExitCode {
    let (words, manifest) = (Vec::from_iter(std::env::args_os()), Path::new(FILE_NAME));
    let (matches, app) = app_option::parse(&words, manifest).unwrap_or_else(|error| error.exit());
    let (mut screen, mut result) = run(&matches, app);
    if result.as_ref().is_err_and(|trouble| rung_api::markers::is_ambiguous(&trouble.failure))
        && let Some((matches, app)) = app_option::infer(&words, manifest)
    {
        (screen, result) = run(&matches, Some(app));
    }
    match result {
        Ok(exit) => ExitCode::from(exit.code()),
        Err(trouble) => {
            screen.report(&trouble.failure);
            ExitCode::from(trouble.exit)
        }
    }
}

fn run(matches: &ArgMatches, inferred_app: Option<String>) -> (Screen, Result<Exit, Trouble>) {
    let mut arguments = Arguments::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    arguments.data = args::data_option(matches);
    let screen = Screen::new(if arguments.json { Format::Json } else { arguments.output });
    if let Some(app) = inferred_app {
        screen.note(&format!("using the app {app} of ./{FILE_NAME}"));
    }
    let result = args::check_paths(matches).map_err(Trouble::from).and_then(|()| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Trouble::internal("ctl could not start", error))?;
        let result = runtime.block_on(commands::run(&screen, arguments));
        // A file that is still read or a request under way must not delay the end.
        runtime.shutdown_background();
        result
    });
    (screen, result)
}

impl Exit {
    /// Done, or 1 when something that was looked at is a problem.
    fn failed_if(problem: bool) -> Self {
        if problem { Exit::Failed } else { Exit::Done }
    }
}
