//! Serves the folder named by the first argument, with this process's environment. Further
//! arguments are its shared directories.

use std::env;
use std::path::PathBuf;
use std::process::ExitCode;

fn main() -> ExitCode {
    let root = PathBuf::from(env::args_os().nth(1).unwrap_or_default());
    let shared: Vec<_> = env::args_os().skip(2).map(PathBuf::from).collect();
    match rung_php::serve(&root, &shared, &env::vars().collect()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rung: {error}");
            ExitCode::FAILURE
        }
    }
}
