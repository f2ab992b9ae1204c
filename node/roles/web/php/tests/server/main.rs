//! Serves the folder named by the first argument, with this process's environment.

use std::env;
use std::path::PathBuf;
use std::process::ExitCode;

fn main() -> ExitCode {
    let root = PathBuf::from(env::args_os().nth(1).unwrap_or_default());
    match rung_php::serve(&root, &env::vars().collect()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rung: {error}");
            ExitCode::FAILURE
        }
    }
}
