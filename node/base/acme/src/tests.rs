//! Orders from Debian's pebble, and from a scripted CA for what pebble lacks.

mod pebble;
mod scripted;

use crate::Authority;

fn names(names: &str) -> Vec<String> {
    names.split_whitespace().map(str::to_owned).collect()
}

fn authority(port: u16, ca: &str) -> Authority {
    let directory = format!("https://127.0.0.1:{port}/dir");
    Authority { directory, ca: Some(ca.to_owned()), email: None, external: None }
}
