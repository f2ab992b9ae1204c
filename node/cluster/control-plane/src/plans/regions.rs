//! The plans of `ctl app home` and `ctl dc region`.

use rung_proto::{Code, Failure};

use super::data_centers::nodes_in;
use super::{Planned, drain_step_ms, find_app};
use crate::decisions::regions::{Hosts, callers_home, has_stores, volume_dc};
use crate::queries::regions::shards_of;
use crate::queries::view::View;
use crate::state::State;
use crate::state::command::{Command, PlacementCommand, SchedulerCommand};
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::regions::{MovePhase, Relocation};

pub(super) fn move_home(
    name: &str,
    dc: &str,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let (app, nodes) = (find_app(name, state)?, nodes_in(dc, state)?);
    let prefer = |destination| {
        let record = Relocation { preferred: Some(dc.into()), destination, ..Default::default() };
        let (app, record) = (name.to_owned(), Box::new(record));
        Command::Placement(PlacementCommand::SetRelocation { app, record })
    };
    let mut operation = NewOperation {
        kind: "home".to_owned(),
        summary: format!("prefer {dc} as the home of {name}"),
        result: format!("{name} is at home in {dc}"),
        // Not the app's subject, under which the scheduler leaves its primaries alone.
        subjects: vec![format!("home/{name}")],
        initial: vec![prefer(None)],
        steps: Vec::new(),
        compensation: Vec::new(),
    };
    if app.home.as_deref() == Some(dc) {
        let is_new = app.relocation.preferred != app.home;
        return Ok(is_new.then_some(operation));
    }
    let refuse = |why: String, next: &str| {
        let what = format!("{dc} cannot become the home of {name}");
        Err(Failure::new(Code::Precondition, what).because(why).next(next))
    };
    if let Some(other) = volume_dc(app, state) {
        return match app.uses_volume() {
            true => {
                refuse(format!("its volume is in {other}"), "drain the volume's node to move it")
            }
            false => refuse(
                format!("its data files are in {other}"),
                "put them on a volume, and drain its node",
            ),
        };
    }
    if let Some(other) = callers_home(name, state) {
        return refuse(format!("its callers are at home in {other}"), "move them instead");
    }
    if !has_stores(app, state) {
        return refuse(
            "an app without stores runs in every data center".into(),
            "see `ctl status`",
        );
    }
    if !nodes.iter().any(|node| view.is_up(node.id) && !node.draining && !node.cordoned) {
        return refuse("its nodes are down, drained or cordoned".into(), "see `ctl status`");
    }
    if let Some(role) = Hosts::new(state, view).missing_role(app, dc) {
        return refuse(format!("no node there may have the {role} role"), "add a node there");
    }
    for (index, (store, shard)) in shards_of(name, state).enumerate() {
        if let Some(node) = shard.placement.primary.filter(|it| state.is_away(*it, Some(dc))) {
            let (store, node) = (store.kind.describe(name), state.node_name(node));
            let warning = format!("; warning: {store} stays on {node} until `ctl rebalance unpin`");
            if index == 0 && app.home.is_some() {
                operation.result = format!("{name} prefers {dc}{warning}, and the app with it");
                return Ok(Some(operation));
            }
            operation.result += &warning;
        }
    }
    operation.initial = vec![prefer(Some((dc.to_owned(), MovePhase::Copying)))];
    if app.home.is_none() {
        let set = PlacementCommand::SetAppHome { app: name.to_owned(), dc: Some(dc.to_owned()) };
        operation.initial.push(Command::Placement(set));
    }
    let step = format!("wait for the primaries and processes to reach {dc}");
    let work = Work::AtHome { app: name.to_owned(), dc: dc.to_owned() };
    operation.steps.push(StepRecord::new(step, work, drain_step_ms(state)));
    operation.summary = format!("move the home of {name} to {dc}");
    Ok(Some(operation))
}

pub(super) fn set_region(
    dc: &str,
    name: Option<&String>,
    state: &State,
) -> Result<Planned, Failure> {
    nodes_in(dc, state)?;
    if name.is_some_and(|name| rung_bundle::check_name(name).is_err()) {
        return Err(Failure::new(Code::Usage, "the name of the region is invalid")
            .next("use lowercase letters, digits and hyphens, such as us-east"));
    }
    if state.scheduling.regions.names.get(dc) == name {
        return Ok(None);
    }
    let region = name.map_or("the region that its round trips imply", String::as_str);
    Ok(Some(NewOperation {
        kind: "dc-region".to_owned(),
        summary: format!("assign {dc} to {region}"),
        result: format!("{dc} belongs to {region}"),
        subjects: vec!["regions".to_owned()],
        initial: vec![
            SchedulerCommand::NameRegion { dc: dc.to_owned(), name: name.cloned() }.into(),
        ],
        steps: Vec::new(),
        compensation: Vec::new(),
    }))
}
