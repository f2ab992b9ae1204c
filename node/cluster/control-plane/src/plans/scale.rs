//! Plans that change how many processes of an app there are.

use rung_proto::{Code, Failure};

use super::apps::{drain_ms, refuse_without_nodes};
use super::{Planned, STEP_MS, find_app};
use crate::queries::view::View;
use crate::state::command::Command;
use crate::state::operation::{NewOperation, StepRecord, Work, app_subject};
use crate::state::{AppRecord, MAX_INSTANCES, Scale, State, role_of, words};

/// What somebody asks for: a number, or bounds.
pub(super) struct Asked<'a> {
    pub app: Option<&'a str>,
    /// `web`, the name of a worker, or the only worker that there is.
    pub process: Option<&'a str>,
    pub min: u32,
    pub max: u32,
    pub target_wait_ms: Option<u64>,
}

/// The app that is meant: the only one when none is named.
fn app_of<'a>(name: Option<&str>, state: &'a State) -> Result<&'a AppRecord, Failure> {
    let mut names = state.deployed_apps();
    match (name, names.next(), names.next()) {
        (Some(name), ..) => find_app(name, state),
        (None, Some(only), None) => find_app(only, state),
        (None, None, _) => Err(Failure::new(Code::NotFound, "no app is deployed")),
        (None, Some(_), Some(_)) => Err(Failure::new(Code::Usage, rung_api::markers::SEVERAL_APPS)
            .next("specify one with --app")),
    }
}

/// The kind of processes that is meant.
fn process_of<'a>(asked: Option<&'a str>, app: &'a AppRecord) -> Result<Option<&'a str>, Failure> {
    let project = app.manifest().and_then(|manifest| manifest.project.as_ref());
    if let Some((name, project)) = asked.zip(project)
        && let Some(service) = project.services.get(name)
    {
        return match service.is_task {
            true => Err(Failure::new(Code::Usage, format!("{name} runs only during a deploy"))),
            false => Ok(project.process_of(name)),
        };
    }
    let names: Vec<&str> = app.workers.keys().map(String::as_str).collect();
    let has_web = app.manifest().is_some_and(|manifest| manifest.has_web());
    let app = &app.name;
    match (asked, names.as_slice()) {
        (Some("web"), _) if has_web => Ok(None),
        (Some("web"), _) => {
            Err(Failure::new(Code::NotFound, format!("{app} has no web processes"))
                .next("deploy it with a [web] section in its rung.toml"))
        }
        (Some(name), names) if names.contains(&name) => Ok(Some(name)),
        (None, [only]) => Ok(Some(only)),
        (_, []) => Err(Failure::new(Code::NotFound, format!("{app} has no workers"))
            .next("define one in a [worker.NAME] section of its rung.toml")),
        (Some(name), names) => {
            Err(Failure::new(Code::NotFound, format!("{app} has no worker {name}"))
                .because(format!("its workers are {}", names.join(", "))))
        }
        (None, names) => Err(Failure::new(Code::Usage, format!("{app} has several workers"))
            .because(names.join(", "))
            .next(format!("specify one: `ctl scale {app}/{} N`", names[0]))),
    }
}

pub(super) fn web(
    name: Option<&str>,
    count: u32,
    state: &State,
    view: &View,
) -> Result<Planned, Failure> {
    let asked =
        Asked { app: name, process: Some("web"), min: count, max: count, target_wait_ms: None };
    processes(&asked, state, view)
}

pub(super) fn processes(asked: &Asked, state: &State, view: &View) -> Result<Planned, Failure> {
    let app = app_of(asked.app, state)?;
    let process = process_of(asked.process, app)?;
    if app.is_held(process) {
        return Err(Failure::new(
            Code::Precondition,
            format!("{} is paused by a restore", app.name),
        )
        .next(format!("run `ctl backup resume {}` first", app.name)));
    }
    let (min, max) = (asked.min, asked.max);
    if max > MAX_INSTANCES {
        return Err(Failure::new(
            Code::Usage,
            format!("an app has at most {MAX_INSTANCES} instances, not {max}"),
        ));
    }
    if max > 1 && process.is_none() && app.has_single_web_process() {
        return Err(Failure::new(Code::Precondition, format!("{} has a volume", app.name))
            .because("only one web process can use it")
            .next("to run more, move its data to [db] or `[files] dirs`, and remove [volume]"));
    }
    let service = app.manifest().and_then(|manifest| manifest.service_of(process));
    if let Some((name, _)) =
        service.filter(|(_, it)| !it.volumes.is_empty() && max > it.instances.max(1))
    {
        return Err(Failure::new(Code::Precondition, format!("{name} has a volume")).next(
            "if its instances can share the files, set deploy.replicas in the Compose file",
        ));
    }
    if min > max {
        return Err(Failure::new(Code::Usage, format!("{min}..{max} is not a valid range")));
    }
    let worker = process.and_then(|name| app.manifest()?.workers.get(name));
    let has_foreign_queues = app.manifest().is_some_and(|it| it.attaches(rung_proto::Role::Queue));
    if min < max && has_foreign_queues && worker.is_some_and(|it| it.backlog.is_none()) {
        let what = "workers cannot autoscale on another app's queues";
        return Err(Failure::new(Code::Precondition, what).next("specify a fixed number"));
    }
    let scale = Scale { min, max, target_wait_ms: target_wait_ms(asked, process, app)? };
    let (want, chosen) = (app.want(process), app.scale(process));
    let is_so = if min == max { chosen.is_none() && want == min } else { chosen == Some(scale) };
    if is_so {
        return Ok(None);
    }
    if max > want {
        refuse_without_nodes(role_of(process), state, view)?;
    }
    let name = app.name.clone();
    let what = process.map_or_else(|| name.clone(), |process| format!("{name}/{process}"));
    let (command, to) = match process {
        // In the words that every version knows.
        None if min == max => {
            (Command::SetWebWant { app: name.clone(), want: min }, min.to_string())
        }
        _ => {
            let process = process.map(str::to_owned);
            let to = if min == max { min.to_string() } else { format!("{min}..{max}") };
            (Command::SetScale { app: name.clone(), process, scale }, to)
        }
    };
    let wait = StepRecord::new(
        format!("wait for {}", words::count(u64::from(min), "healthy instance")),
        Work::InstanceCount { app: name.clone(), count: min, process: process.map(str::to_owned) },
        STEP_MS.saturating_add(drain_ms(app)),
    );
    let noun = if (min, max) == (1, 1) { "instance" } else { "instances" };
    Ok(Some(NewOperation {
        kind: "scale".to_owned(),
        summary: format!("scale {what} from {want} to {to} {noun}"),
        result: match min == max {
            true => format!("{what} runs {min} {noun}"),
            false => format!("{what} autoscales between {min} and {max} instances"),
        },
        subjects: vec![app_subject(&name)],
        initial: vec![command],
        // Within bounds the number may be another one at any time.
        steps: (min == max).then_some(wait).into_iter().collect(),
        compensation: Vec::new(),
    }))
}

/// How long a job may wait: what is asked for, what held so far, what the manifest says.
fn target_wait_ms(asked: &Asked, process: Option<&str>, app: &AppRecord) -> Result<u64, Failure> {
    let Some(name) = process else {
        return match asked.target_wait_ms {
            None => Ok(0),
            Some(_) => Err(Failure::new(Code::Usage, "--target-wait applies only to workers")
                .next("omit --target-wait")),
        };
    };
    let so_far = app.scale(process).map(|scale| scale.target_wait_ms);
    let manifest = app.manifest().and_then(|manifest| manifest.workers.get(name));
    let manifest = manifest.map(|worker| worker.target_wait_ms);
    Ok(asked.target_wait_ms.or(so_far).or(manifest).unwrap_or(0))
}
