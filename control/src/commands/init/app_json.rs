//! Heroku's `app.json`: add-ons, the number of processes, and variables.

use rung_bundle::build::{PlanError, Source};
use rung_bundle::{check_name, check_variable};
use serde_json::Value;

use super::config::Config;

const SECRET_LENGTH: u32 = 64;

pub fn apply(source: &dyn Source, config: &mut Config) -> Result<(), PlanError> {
    let app = source.json("app.json")?.unwrap_or_default();
    app["addons"].as_array().into_iter().flatten().for_each(|it| add_on(it, config));
    for (name, process) in app["formation"].as_object().into_iter().flatten() {
        config.instances.extend(process["quantity"].as_u64().map(|it| (super::to_name(name), it)));
    }
    for (name, variable) in app["env"].as_object().into_iter().flatten() {
        let value = variable.as_str().or(variable["value"].as_str());
        if config.has_variable(name) || check_variable(name, value.unwrap_or_default()).is_err() {
            continue;
        }
        match value {
            _ if variable["generator"] == "secret" => config.generate(name, SECRET_LENGTH),
            Some(value) => config.set(name, value),
            None if variable["required"] != false => config.require(name),
            None => {}
        }
    }
    let script = &app["scripts"]["postdeploy"];
    let command = script.as_str().or(script["command"].as_str());
    config.first_run =
        command.map(|it| format!("sh -c {}", super::shell_word(it))).or(config.first_run.take());
    Ok(())
}

fn add_on(add_on: &Value, config: &mut Config) {
    let plan = add_on.as_str().or(add_on["plan"].as_str()).unwrap_or_default();
    let alias = add_on["as"].as_str().filter(|it| *it != "DATABASE");
    match (plan.split(':').next().unwrap_or_default(), alias) {
        ("heroku-postgresql", None) => config.postgres = true,
        ("heroku-postgresql", Some(alias))
            if let name = alias.trim_end_matches("_DATABASE").to_ascii_lowercase()
                && check_name(&name).is_ok() =>
        {
            if !alias.ends_with("_DATABASE") {
                config.refer(&format!("{alias}_URL"), &format!("{alias}_DATABASE_URL"), None);
            }
            config.sections.push(format!(
                "# Provides {}_DATABASE_URL.\n[db.{name}]\nengine = \"postgres\"",
                name.to_ascii_uppercase()
            ));
        }
        ("heroku-redis", None) => config.redis = true,
        ("cloudamqp", None) => {
            config.sections.push("[queue]".to_owned());
            config.refer("CLOUDAMQP_URL", "QUEUE_URL", None);
        }
        ("scheduler", _) => {
            config.note("Add the jobs of Heroku Scheduler as [cron.NAME] sections.")
        }
        (name, _) => {
            config.note(format!("app.json has the add-on {name:?}, which was not set up."))
        }
    }
}
