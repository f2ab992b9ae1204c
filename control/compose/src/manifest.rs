//! The manifest of one app.

use std::collections::BTreeSet;

use toml::{Table, Value, toml};

use crate::layout::{App, Layout};
use crate::service::Service;
use crate::stores::STORES;
use crate::text::{
    MARK, entries, groups, is, is_within, join, quote, reference, references, string, strings,
    to_name,
};
use crate::{Error, Translation, invalid, mounts, scripts, variables};

/// The keys of a service that are translated, or that state what Rung does anyway.
const HONORED: &str = r"^(x-.*|image|build\.(context|dockerfile|target|args)|command|entrypoint|environment|env_file|extends|profiles|ports|expose|volumes|depends_on|restart|init|user|working_dir|healthcheck|stop_signal|stop_grace_period|container_name|scale|cpus|mem_limit|deploy\.(replicas|resources\.limits\.(cpus|memory)))$";

pub fn write(layout: &Layout, app: &App, out: &mut Translation) -> Result<Table, Error> {
    let (name, file, first) = (layout.name(app), layout.file_name(app), app.first());
    let mut manifest = toml! { name = (name.as_str()) sandbox = true [release] check = true };
    let (mut dirs, copies) = mounts::sort(layout, app, out);
    let mut env = variables::translate(layout, app, &first.env, &dirs, out);
    let commands = processes(layout, app, &dirs, &mut env, out);
    for (at, (service, command)) in app.services.iter().zip(commands).enumerate() {
        let mut keys = limits(service, at == 0 && !dirs.is_empty(), out);
        let worker = to_name(&service.name);
        let role = if app.tasks.contains(&service.name) {
            let release = section(&mut manifest, "release");
            let earlier =
                release.get("command").and_then(Value::as_str).map(|it| format!("{it} && "));
            release.insert("command".into(), (earlier.unwrap_or_default() + &command).into());
            "[release]".to_owned()
        } else if at == 0 && (app.is_public || app.is_private) {
            if app.is_from_source && layout.is_production {
                out.note(&file, "[web] command is a guess; compare it with the image's");
            } else if service.keys["command"].is_array()
                || service.entrypoint().is_some()
                || !has_one_entrypoint(app) && !command.is_empty()
            {
                keys.insert(
                    "command".into(),
                    if command.is_empty() { "exec" } else { &command }.into(),
                );
            }
            section(&mut manifest, "web").extend(keys);
            if app.is_public { "[web]" } else { "private [web]" }.to_owned()
        } else {
            keys.insert("command".into(), command.as_str().into());
            if is(r"\b(beat|cron|scheduler?|clock)\b", &format!("{worker} {command}")) {
                keys.insert("strategy".into(), "replace".into());
            }
            section(&mut manifest, "worker").insert(worker.clone(), keys.into());
            format!("[worker.{worker}]")
        };
        let origin = if app.is_from_source {
            "source".into()
        } else {
            [first.origin("dockerfile"), first.origin("reference")].concat()
        };
        out.services.insert(service.name.clone(), format!("{role} of {name}, from {origin}"));
        report_keys(app, service, out);
    }
    route(layout, app, &mut manifest, out);
    let hosts = connect(layout, app, &mut manifest, out);
    if app.is_main {
        add_detected(layout, &mut manifest, out);
        variables::complete(layout, &manifest, &mut env);
    }
    if app.is_from_source {
        mounts::move_into_folder(first, &mut dirs, &mut env, out);
        if !copies.is_empty() {
            out.note(&file, "a build from source does not copy configuration files");
        }
    } else {
        let tables = [("hosts", hosts), ("copy", copies)].into_iter().filter(|it| !it.1.is_empty());
        let keys =
            image(app, out).into_iter().chain(tables.map(|(key, it)| (key.into(), it.into())));
        section(&mut manifest, "image").extend(keys);
    }
    if !dirs.is_empty() {
        out.note(&name, "it has a volume, so it runs on one node. For redundancy, keep data in [db] and uploads in [files] dirs");
        section(&mut manifest, "volume").insert("dirs".into(), dirs.into());
    }
    env.retain(|name, value| *value != variables::entry(&reference(name)));
    manifest.extend((!env.is_empty()).then(|| ("env".into(), env.into())));
    match references(&manifest.to_string()).next() {
        Some(variable) => Err(invalid(
            &first.name,
            format!("${variable} is unset in .env, or is a secret that would be written to {file}"),
        )),
        None => Ok(manifest),
    }
}

fn section<'a>(table: &'a mut Table, name: &str) -> &'a mut Table {
    table.entry(name).or_insert(Table::new().into()).as_table_mut().expect("sections are tables")
}

fn has_one_entrypoint(app: &App) -> bool {
    let is_plain = |it: Vec<String>| !it.concat().contains(MARK);
    app.services.iter().all(|it| it.entrypoint() == app.first().entrypoint())
        && app.first().entrypoint().is_none_or(is_plain)
}

/// The command of each service. It sets the variables that differ from those of the first one.
fn processes(
    layout: &Layout,
    app: &App,
    dirs: &[String],
    env: &mut Table,
    out: &mut Translation,
) -> Vec<String> {
    let (first, mut commands) = (app.first(), Vec::new());
    for service in &app.services {
        let prefix = to_name(&service.name).replace('-', "_").to_uppercase();
        let (mut own, mut line) = (service.env.clone(), Vec::new());
        own.retain(|name, value| first.env.get(name) != Some(value));
        for (name, value) in variables::translate(layout, app, &own, dirs, out) {
            match value.as_str().filter(|it| !it.contains(char::is_control)) {
                Some(text) => line.push(format!("{name}={}", quote(text))),
                None if env.get(&name).is_none_or(|it| *it == value)
                    && STORES.iter().all(|it| it.variable != name) =>
                {
                    _ = env.insert(name, value)
                }
                None => {
                    line.push(format!("{name}=\"${prefix}_{name}\""));
                    env.insert(format!("{prefix}_{name}"), value);
                }
            }
        }
        let extra =
            first.env.keys().filter(|it| !service.env.contains_key(*it) && env.contains_key(*it));
        out.list(&service.name, &format!("it also gets these variables of {}", first.name), extra);
        let mut words = service.command();
        if !has_one_entrypoint(app) {
            let entrypoint =
                service.entrypoint().or_else(|| service.stage.as_ref()?.entrypoint.clone());
            if entrypoint.is_none() {
                out.note(
                    &service.name,
                    "if the image has an ENTRYPOINT, put it before this command",
                );
            }
            words.splice(..0, entrypoint.unwrap_or_default());
        } else if service.name == first.name && (app.is_public || app.is_private) {
            // The deploy takes the default command from the image.
            words = strings(&service.keys["command"]);
        }
        if words.is_empty() && service.name != first.name {
            out.note(&service.name, "if the image has a CMD, append it to this command");
            words.push("exec".into());
        }
        for (at, word) in words.iter().enumerate() {
            for name in references(word).filter(|it| !is("^(PORT|HOST)$", it)) {
                env.entry(name).or_insert(toml! { required = true }.into());
            }
            // A command is one line, so a script goes into a variable.
            let name = word.contains(char::is_control).then(|| format!("{prefix}_ARGUMENT_{at}"));
            line.push(quote(&name.as_deref().map_or(word.clone(), reference)));
            env.extend(name.map(|name| (name, variables::entry(word))));
        }
        commands.push(line.join(" "));
    }
    commands
}

fn limits(service: &Service, is_single: bool, out: &mut Translation) -> Table {
    let (keys, mut table) = (&service.keys, Table::new());
    let size = |text: &str| -> Option<Value> {
        let [number, unit] = groups(r"^([\d.]+) ?([kmg]?)i?b?$", text)?;
        let power = " kmg".find(&unit.to_lowercase())? as i32 - 2;
        Some(format!("{:.0}MB", number.parse::<f64>().ok()? * 1024_f64.powi(power)).into())
    };
    let count =
        |text: &str| text.parse::<u32>().ok().filter(|it| !is_single || *it < 2).map(Value::from);
    let mut add = |key: &str, short: &str, long: &str, parse: &dyn Fn(&str) -> Option<Value>| {
        let text = keys[short].as_str().or_else(|| keys["deploy"].pointer(long)?.as_str());
        match text.map(parse) {
            Some(None) => out.note(&service.name, format!("its value for `{key}` is not honored")),
            value => table.extend(value.flatten().map(|it| (key.into(), it))),
        }
    };
    add("memory", "mem_limit", "/resources/limits/memory", &size);
    add("cpu", "cpus", "/resources/limits/cpus", &|it| it.parse::<f64>().ok().map(Value::from));
    add("instances", "scale", "/replicas", &count);
    add("drain_timeout", "stop_grace_period", "", &|it| duration(it, 0));
    table
}

/// Converts a duration such as `1m30s`, and adds some seconds.
fn duration(text: &str, more: u32) -> Option<Value> {
    let parts = groups::<3>(r"^\b(?:(\d{1,2})h)?(?:(\d{1,4})m)?(?:(\d{1,6})s)?$", text)?;
    let seconds = parts.iter().fold(0, |sum, it| sum * 60 + it.parse::<u32>().unwrap_or(0));
    Some(format!("{}s", u32::clamp(seconds + more, 1, 3600)).into())
}

fn route(layout: &Layout, app: &App, manifest: &mut Table, out: &mut Translation) {
    if app.is_public {
        manifest.insert("domain".into(), layout.domain(app).into());
    }
    let Some(web) =
        manifest.get_mut("web").and_then(Value::as_table_mut).filter(|_| !app.is_from_source)
    else {
        return;
    };
    let service = app.first();
    match app.port {
        Some(port) => _ = web.insert("port".into(), i64::from(port).into()),
        None => out.note(&service.name, "no port is declared. Set [web] port unless the image exposes one or reads $PORT. If it serves nothing, make it a [worker.NAME]"),
    }
    if app.is_private {
        web.extend(toml! { private = true protocol = "tcp" });
    } else if let Some([path]) =
        service.route().and_then(|it| groups(r"[^!]PathPrefix\(`(/[^`]+)`", it))
    {
        web.insert("path".into(), path.into());
    }
    let start_period = string(&service.keys["healthcheck"]["start_period"]);
    web.extend(duration(start_period, 120).map(|it| ("start_timeout".into(), it)));
}

/// Adds the stores and `[services]`, and returns `[image] hosts`.
fn connect(layout: &Layout, app: &App, manifest: &mut Table, out: &mut Translation) -> Table {
    let mut targets = Vec::new();
    for (store, service) in &app.stores {
        section(manifest, store.section)
            .extend((store.section == "db").then(|| ("engine".into(), "postgres".into())));
        targets.push((
            service,
            service.backing_port().filter(|_| store.section != "cache"),
            store.variable.to_owned(),
        ));
    }
    for other in layout.others(app).filter(|it| layout.calls(app, it)) {
        let variable = variables::link(other);
        section(manifest, "services").insert(variable.clone(), layout.name(other).into());
        if app.is_from_source || other.port.is_none() {
            out.note(
                &app.first().name,
                format!(
                    "the name {} does not resolve; its address is in {variable}",
                    other.first().name
                ),
            );
        }
        targets.push((other.first(), other.port, variable));
    }
    let hosts = targets.iter().flat_map(|(service, port, variable)| {
        service
            .host_names()
            .into_iter()
            .filter_map(move |it| Some((format!("{it}:{}", (*port)?), variable.as_str().into())))
    });
    hosts.collect()
}

fn image(app: &App, out: &mut Translation) -> Table {
    let (service, check) = (app.first(), &app.first().keys["healthcheck"]);
    let mut image = service.image.clone();
    let mut set = |key: &str, value: Option<Value>| image.extend(value.map(|it| (key.into(), it)));
    set("container", Some(true.into()));
    set(
        "entrypoint",
        if has_one_entrypoint(app) { service.entrypoint() } else { Some(Vec::new()) }
            .map(Value::from),
    );
    set("user", service.keys["user"].as_str().map(Value::from));
    set("stop_signal", service.keys["stop_signal"].as_str().map(Value::from));
    set("workdir", service.keys["working_dir"].as_str().map(|it| join("/", it).into()));
    let test = match &strings(&check["test"])[..] {
        _ if check["disable"] == "true" => Some(Vec::new()),
        words if words.concat().contains(MARK) => {
            out.note(
                &service.name,
                "`healthcheck` is not honored: it has a secret or unset variable",
            );
            None
        }
        [kind, line @ ..] if kind == "CMD-SHELL" => {
            Some(vec!["/bin/sh".into(), "-c".into(), line.join(" ")])
        }
        words => words.get(1..).map(<[_]>::to_vec),
    };
    set("healthcheck", test.map(Value::from));
    set("health_interval", duration(string(&check["interval"]), 0));
    set("health_timeout", duration(string(&check["timeout"]), 0));
    set("health_retries", string(&check["retries"]).parse::<u32>().ok().map(Value::from));
    image
}

fn report_keys(app: &App, service: &Service, out: &mut Translation) {
    let (mut lost, mut open) = (BTreeSet::new(), vec![(String::new(), &service.keys)]);
    let is_first = service.name == app.first().name;
    while let Some((prefix, keys)) = open.pop() {
        for (key, value) in entries(keys).filter(|it| !it.1.is_null()) {
            let path = format!("{prefix}{key}");
            if is(r"^(build|deploy(\.resources(\.limits)?)?)$", &path) {
                open.push((path + ".", value));
            } else if !is(HONORED, &path)
                || path == "build.context" && string(value).contains(':')
                || path == "healthcheck" && !is_first
                || is("^(user|working_dir|stop_signal)$", &path) && *value != app.first().keys[key]
                || path == "ports" && !(is_first && app.is_public)
            {
                lost.insert(path);
            }
        }
    }
    lost.extend(
        service
            .ports()
            .iter()
            .filter(|it| is_first && app.port != Some(**it))
            .map(|it| format!("port {it}")),
    );
    if service.label("middlewares").is_some() {
        out.note(
            &service.name,
            "the proxy's middlewares, including any authentication, do not apply",
        );
    }
    let refused =
        lost.extract_if(.., |it| is("^(privileged|cap_add|devices|network_mode|pid|ipc)$", it));
    out.list(&service.name, "refused, since an app has no access to its node", refused);
    out.list(&service.name, "not honored", lost);
}

/// Without a Compose file for production, the stores and other processes are not declared.
fn add_detected(layout: &Layout, manifest: &mut Table, out: &mut Translation) {
    let schedules = scripts::schedules(layout.source);
    out.list("rung.toml", "add a [cron.NAME] for each job that the app needs from", schedules);
    if layout.apps[0].is_from_source {
        return;
    }
    let detected = layout.options.detected.clone().unwrap_or_default();
    if out.files.is_empty() {
        manifest.extend(detected.clone().into_iter().filter(|it| is("^(db|redis)$", &it.0)));
    }
    if !layout.is_production {
        out.note("rung.toml", "the image runs the repository's settings unchanged. Check debug mode, secret keys and allowed hosts, and list the directories of SQLite files and uploads in [volume]");
        let found = detected
            .iter()
            .filter(|it| is("^(worker|volume|files)$", it.0))
            .map(|(key, it)| format!("{key} = {it}"));
        out.list("rung.toml", "`ctl init --source` would add", found);
    }
    let migration = detected.get("release").and_then(|it| it.get("command"));
    if (manifest.contains_key("db") || migration.is_some()) && layout.apps[0].tasks.is_empty() {
        let example = migration.map(|it| format!(", such as {it}")).unwrap_or_default();
        out.note("rung.toml", format!("unless the image migrates its database when it starts, set [release] command{example}"));
        let commands = scripts::documented_commands(layout.source, &layout.apps[0].first().name);
        out.list("rung.toml", "for [release] command or `ctl run`, the guide has", commands);
    }
}

/// Adds what is `declared` to the manifest that detection wrote for a build from source.
pub fn overlay(manifest: &mut Table, mut declared: Table) {
    let dirs = |table: &Table, name: &str| -> BTreeSet<String> {
        let list = table.get(name).and_then(|it| it.get("dirs")).cloned();
        list.and_then(|it| it.try_into().ok()).unwrap_or_default()
    };
    let (mut volume, mut shared) =
        (&dirs(manifest, "volume") | &dirs(&declared, "volume"), dirs(manifest, "files"));
    let assets = manifest.get("static").and_then(|it| it.get("dir")?.as_str()).unwrap_or("/");
    volume.retain(|dir| !is_within(assets, dir) && !shared.iter().any(|it| is_within(dir, it)));
    if shared.extract_if(.., |dir| volume.iter().any(|it| is_within(dir, it))).count() > 0 {
        section(manifest, "files").insert("dirs".into(), Vec::from_iter(shared).into());
    }
    declared.retain(|key, _| key != "volume" && (key != "web" || manifest.contains_key(key)));
    manifest.retain(|key, _| key != "worker" || !declared.contains_key(key));
    if !volume.is_empty() {
        section(manifest, "volume").insert("dirs".into(), mounts::outermost(&volume).into());
    }
    for (name, value) in declared {
        if let Value::Table(keys) = value {
            section(manifest, &name).extend(keys);
        }
    }
}

/// Writes the sections in the usual order, and each variable on one line.
pub fn render(manifest: &Table) -> String {
    let order = "name domain sandbox image build release web worker db redis queue cache services files volume static env";
    let block = |name: &str, keys: &Value| {
        let lines =
            keys.as_table().into_iter().flatten().map(|(key, it)| format!("{key} = {it}\n"));
        format!("\n[{name}]\n{}", lines.collect::<String>())
    };
    let mut entries = Vec::from_iter(manifest);
    entries.sort_by_key(|(key, value)| {
        (value.is_table(), order.split(' ').position(|it| it == key.as_str()))
    });
    let blocks = entries.into_iter().map(|(key, value)| match value.as_table() {
        Some(all) if key == "worker" => {
            all.iter().map(|(name, it)| block(&format!("worker.{name}"), it)).collect()
        }
        Some(_) => block(key, value),
        None => format!("{key} = {value}\n"),
    });
    blocks.collect()
}
