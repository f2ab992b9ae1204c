//! Apps: their variables and their list.

use std::collections::BTreeMap;

use rung_api::endpoints::{GetLogin, ListAppMetrics, ListEnv};
use rung_api::{App, Change, OperatorRole};
use rung_bundle::build::is_public_variable;
use rung_proto::{Code, Failure};

use crate::args::{AppCommand, BlockArguments, ChangeOptions, EnvCommand};
use crate::client::Client;
use crate::commands::backup::flush_before_removal;
use crate::commands::{databases, typos};
use crate::deletion::Deletion;
use crate::output::{Exit, Screen, Trouble};
use crate::render::table::Table;
use crate::render::{metrics, overview, text, time};
use crate::{env_file, mutation};

pub async fn env(screen: &Screen, client: &Client, command: EnvCommand) -> Result<Exit, Trouble> {
    let (change, options) = match command {
        EnvCommand::Ls { app } => return list_env(screen, client, &app).await,
        EnvCommand::Set { app, variables, file, no_rollback, options } => {
            let mut set = BTreeMap::new();
            if let Some(path) = file {
                set = env_file::read(&path, &[])?.set;
            }
            add_variables(&mut set, variables.iter().map(String::as_str))?;
            (Change::SetEnv { app, set, unset: Vec::new(), no_rollback }, options)
        }
        EnvCommand::Unset { app, names, no_rollback, options } => {
            (Change::SetEnv { app, set: BTreeMap::new(), unset: names, no_rollback }, options)
        }
    };
    if let Change::SetEnv { app, .. } = &change {
        crate::unsaved::warn(screen, client, app).await;
    }
    let exit = mutation::run(screen, client, change.clone(), &options).await?;
    if let Change::SetEnv { app, .. } = &change
        && exit != Exit::NotConverged
    {
        typos::warn_if_not_deployed(screen, client, app).await;
    }
    if let Change::SetEnv { set, unset, .. } = &change
        && let Some(name) = set.keys().chain(unset).find(|name| is_public_variable(name))
    {
        screen.note(&format!(
            "if the build writes {name} into pages, run `ctl deploy` to update them"
        ));
    }
    Ok(exit)
}

/// Adds `NAME=VALUE` pairs. The value is everything after the first `=`, as it
/// stands: there are no quotes and no escapes.
fn add_variables<'a>(
    set: &mut BTreeMap<String, String>,
    pairs: impl Iterator<Item = &'a str>,
) -> Result<(), Failure> {
    for pair in pairs {
        let Some((name, value)) = pair.split_once('=') else {
            // It may be a secret, so the error does not repeat it.
            return Err(Failure::new(Code::Usage, "expected a variable as NAME=VALUE")
                .because("one of the arguments has no ="));
        };
        rung_bundle::check_variable(name, value)
            .map_err(|why| Failure::new(Code::Usage, "this variable cannot be set").because(why))?;
        set.insert(name.to_owned(), value.to_owned());
    }
    Ok(())
}

async fn list_env(screen: &Screen, client: &Client, app: &str) -> Result<Exit, Trouble> {
    let names = client.fetch(ListEnv::new(app)).await?;
    screen.show(
        &names,
        |names| names.iter().map(|variable| variable.name.clone()).collect(),
        |names| {
            let mut table = Table::new(&["NAME", "SET AT"]);
            for variable in names {
                let note = if variable.retained { " (retained for the next deploy)" } else { "" };
                let at = time::short(variable.set_at_ms) + note;
                table.row(vec![variable.name.as_str().into(), at.into()]);
            }
            screen.table(&table)
        },
    );
    Ok(Exit::Done)
}

/// Removes the app first, so that the last backup has all that it wrote.
async fn remove_with_data(
    screen: &Screen,
    client: &Client,
    app: String,
    mut options: ChangeOptions,
) -> Result<Exit, Trouble> {
    let status = client.status().await?;
    let runs = status.apps.iter().any(|it| it.name == app);
    // The expiry of a preview waits for no backup either.
    let is_preview = status.apps.iter().any(|it| it.name == app && it.expires_ms.is_some());
    let flush = || async {
        if is_preview { Ok(()) } else { flush_before_removal(screen, client, &app).await }
    };
    // The configuration can be backed up only while the app exists.
    flush().await?;
    if runs {
        let change = Change::RemoveApp { app: app.clone() };
        let removed = mutation::run(screen, client, change, &options).await?;
        if removed != Exit::Done {
            return Ok(removed);
        }
        options.if_index = None;
    }
    let back_up = async {
        if runs {
            // Its processes may have written more before they stopped.
            flush().await?;
        }
        let mut paths = Vec::new();
        let is_own = |it: &&str| !it.contains('/') && rung_api::app_of_database(it) == app;
        let names = status.db.iter().map(|shard| shard.database.as_str()).filter(is_own);
        for database in std::collections::BTreeSet::from_iter(names) {
            paths.push(databases::last_backup(client, database).await?);
        }
        Ok::<_, Failure>((!paths.is_empty()).then(|| paths.join(" and ")))
    };
    let backup = tokio::select! {
        backup = back_up => backup?,
        () = mutation::interrupted() => {
            let what = format!("interrupted; {app} was removed, but its data is retained");
            let next = "deploy the app again, or repeat the command to delete the data";
            return Err(Failure::new(Code::Precondition, what).next(next).into());
        }
    };
    let change = Change::RemoveAppAndData { app, backup };
    match mutation::run(screen, client, change, &options).await {
        // It had no data.
        Err(trouble) if runs && trouble.failure.code == Code::NotFound => Ok(Exit::Done),
        ended => ended,
    }
}

pub async fn app(screen: &Screen, client: &Client, command: AppCommand) -> Result<Exit, Trouble> {
    match command {
        AppCommand::Ls(filter) => {
            let mut status = client.status().await?;
            status.apps.retain(|app| filter.includes(&app.name));
            screen.show(
                &status.apps,
                |apps| apps.iter().map(|app| app.name.clone()).collect(),
                |apps| screen.table(&overview::apps(apps)),
            );
        }
        AppCommand::Show { app } => {
            let status = client.status().await?;
            let app = find(status.apps, &app)?;
            screen.show(
                &app,
                |app| vec![app.name.clone()],
                |app| overview::app(app, screen.columns(), screen.color),
            );
        }
        AppCommand::Metrics { app } => return show_metrics(screen, client, &app).await,
        AppCommand::Rotate { app, options } => {
            crate::unsaved::warn(screen, client, &app).await;
            return mutation::run(screen, client, Change::RotatePasswords { app }, &options).await;
        }
        AppCommand::Maintenance { app, mode, options } => {
            let change = Change::SetMaintenance { app, on: mode == "on" };
            return mutation::run_single_write(screen, client, change, &options, Vec::new()).await;
        }
        AppCommand::Home { app, dc, options } => {
            return mutation::run_move(screen, client, Change::MoveHome { app, dc }, &options)
                .await;
        }
        AppCommand::Block(arguments) => return block(screen, client, arguments, true).await,
        AppCommand::Unblock(arguments) => return block(screen, client, arguments, false).await,
        AppCommand::Rm { app, with_data, without_backup, countdown, options } => {
            if !with_data {
                return mutation::run(screen, client, Change::RemoveApp { app }, &options).await;
            }
            // A deployer removes a preview as its expiry does, without a final backup.
            let has_final_backup = !without_backup && is_admin(client).await?;
            let change = Change::RemoveAppAndData { app: app.clone(), backup: None };
            let deletion = Deletion::App { name: &app, has_final_backup };
            countdown.before(screen, client, deletion, &change, &options).await?;
            if options.dry_run || !has_final_backup {
                return mutation::run(screen, client, change, &options).await;
            }
            return remove_with_data(screen, client, app, options).await;
        }
    }
    Ok(Exit::Done)
}

async fn is_admin(client: &Client) -> Result<bool, Failure> {
    Ok(!client.is_remote()
        || client.fetch(GetLogin).await?.operator.grant.role == OperatorRole::Admin)
}

async fn block(
    screen: &Screen,
    client: &Client,
    arguments: BlockArguments,
    on: bool,
) -> Result<Exit, Trouble> {
    let BlockArguments { app, networks, options } = arguments;
    let change = Change::SetBlocked { app, networks, on };
    mutation::run_single_write(screen, client, change, &options, Vec::new()).await
}

/// Fails when one of them has no answer.
async fn show_metrics(screen: &Screen, client: &Client, app: &str) -> Result<Exit, Trouble> {
    let status = client.status().await?;
    find(status.apps, app)?;
    let metrics = client.fetch(ListAppMetrics::new(app)).await?;
    if metrics.is_empty() {
        screen.note(&format!("{app} has no [metrics] section in its rung.toml"));
    }
    screen.show(
        &metrics,
        |metrics| metrics.iter().map(|metric| metric.name.clone()).collect(),
        |metrics| screen.table(&metrics::table(metrics)),
    );
    let failed = || metrics.iter().filter_map(|it| Some((&it.name, it.problem.as_ref()?)));
    for (name, why) in failed() {
        screen.note(&text::clean(&format!("{name}: {why}")));
    }
    Ok(Exit::failed_if(failed().next().is_some()))
}

pub fn find(apps: Vec<App>, name: &str) -> Result<App, Failure> {
    let known: Vec<String> = apps.iter().map(|app| app.name.clone()).collect();
    apps.into_iter().find(|app| app.name == name).ok_or_else(|| {
        let known =
            if known.is_empty() { "no app is deployed".to_owned() } else { known.join(", ") };
        Failure::new(Code::NotFound, format!("there is no app {name:?}"))
            .because(format!("deployed apps: {known}"))
            .next("deploy it with `ctl deploy <folder>`")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_split_at_the_first_equals_sign() {
        let mut set = BTreeMap::new();
        add_variables(&mut set, ["A=1=2", "B="].into_iter()).unwrap();
        assert_eq!(set.get("A").map(String::as_str), Some("1=2"));
        assert_eq!(set.get("B").map(String::as_str), Some(""));
        for bad in ["A", "=x", "1A=x", "PORT=80"] {
            let refused = add_variables(&mut set, [bad].into_iter()).unwrap_err();
            assert_eq!(refused.code, Code::Usage, "{bad}");
        }
    }
}
