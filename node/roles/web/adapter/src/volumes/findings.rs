//! What `ctl doctor` reports about volumes.

use rung_api::{Finding, Severity};
use rung_control_plane::queries::volumes::{outage, status};
use rung_control_plane::state::{StoreKind, VolumeRecord};
use rung_control_plane::{State, View};
use rung_host::finding;
use rung_proto::GroupId;

const CHECK: &str = "volumes";

pub fn findings(state: &State, view: &View) -> Vec<Finding> {
    let own = |app: &str, finding: Finding| finding.of_store(&StoreKind::Volume.name_for(app));
    let volumes = state.volumes.values();
    let mut all =
        Vec::from_iter(volumes.filter_map(|it| Some(own(&it.app, of_volume(it, state, view)?))));
    for app in
        state.apps.values().filter(|it| it.uses_volume() && !state.volumes.contains_key(&it.name))
    {
        let message = format!("{} cannot start, because it has no volume", app.name);
        let next = "restore it from a backup, or deploy it again to create an empty volume";
        all.push(own(&app.name, finding(Severity::Problem, CHECK, message, next)));
    }
    for (node, soft) in view.soft.iter().filter(|(node, _)| view.is_up(**node)) {
        let node = state.node_name(*node);
        for report in &soft.volumes {
            let (app, id) = (&report.app, report.generation);
            let volume = state.volumes.get(app);
            let is_retired = volume.is_none_or(|it| it.current.is_some_and(|it| it.id > id))
                && id < state.next_id
                && !state.is_dropped(GroupId(id), &StoreKind::Volume.name_for(app));
            if let Some(problem) = &report.problem {
                let message = format!("{node} cannot receive the volume of {app}: {problem}");
                let next = format!("it is retried; `ctl node cordon {node}` selects another node");
                all.push(
                    own(app, finding(Severity::Problem, CHECK, message, &next)).on_node(&node),
                );
            } else if is_retired && report.is_complete {
                let message = format!("{node} retains a replaced volume of {app}");
                let next = format!(
                    "if you do not need it, delete web/volumes/{app}.{id} in its data directory"
                );
                all.push(
                    own(app, finding(Severity::Warning, CHECK, message, &next)).on_node(&node),
                );
            }
        }
    }
    all
}

fn of_volume(volume: &VolumeRecord, state: &State, view: &View) -> Option<Finding> {
    if let Some(it) = outage(volume, state, view) {
        return Some(finding(
            Severity::Problem,
            CHECK,
            format!("{}: {}", it.what, it.why),
            &it.next,
        ));
    }
    let (app, current) = (&volume.app, volume.current?);
    let (node, report) = (state.node_name(current.node), status(current, view));
    let size =
        report.and_then(|it| it.bytes).map_or(String::new(), |it| format!(" ({} MiB)", it >> 20));
    if report.is_some_and(|it| it.is_write_blocked) {
        let message =
            format!("the volume of {app}{size} rejects writes: the disk of {node} is nearly full");
        let next =
            format!("see `ctl top --stores`, and free space, as with `ctl run {app} -- rm FILE`");
        return Some(finding(Severity::Problem, CHECK, message, &next));
    }
    let (severity, detail, next) = if !state.apps.contains_key(app) {
        let next = format!("`ctl app rm {app} --with-data` deletes it");
        (Severity::Warning, "; its app was removed".to_owned(), next)
    } else if state.backup.is_none() {
        let next = "`ctl backup setup TARGET --key-out FILE`".to_owned();
        (Severity::Warning, ", and has no backup".to_owned(), next)
    } else {
        let pause_ms = report.and_then(|it| it.pause_ms);
        let pause = pause_ms.map(|ms| format!("; the last backup paused the app for {ms} ms"));
        (Severity::Ok, pause.unwrap_or_default(), String::new())
    };
    let message = format!("the volume of {app} on {node} is not replicated{detail}");
    Some(finding(severity, CHECK, message, &next))
}
