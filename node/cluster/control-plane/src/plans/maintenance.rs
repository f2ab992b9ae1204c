//! The plan of `ctl app maintenance`.

use rung_bundle::Manifest;
use rung_proto::{Code, Failure};

use super::{Planned, find_app};
use crate::state::State;
use crate::state::command::Command;
use crate::state::operation::NewOperation;

pub(super) fn set(name: &str, on: bool, state: &State) -> Result<Planned, Failure> {
    let app = find_app(name, state)?;
    if app.maintenance == on {
        return Ok(None);
    }
    if on && !app.manifest().is_some_and(Manifest::has_site) {
        return Err(Failure::new(Code::Precondition, format!("{name} serves no HTTP requests"))
            .because("maintenance mode applies only to apps with a [web] section or a static site")
            .next("to stop its workers, use `ctl scale workers 0`"));
    }
    Ok(Some(NewOperation {
        kind: "maintenance".to_owned(),
        summary: format!("turn maintenance mode {} for {name}", if on { "on" } else { "off" }),
        // Not the app's subject: the mode can change while a deploy or a restore runs.
        result: format!("maintenance mode is {} for {name}", if on { "on" } else { "off" }),
        subjects: vec![format!("maintenance/{name}")],
        initial: vec![Command::SetMaintenance { app: name.to_owned(), on }],
        steps: Vec::new(),
        compensation: Vec::new(),
    }))
}
