//! The commands, one module for each group.

mod alerts;
mod apps;
mod archives;
mod backup;
mod cache;
mod capacity;
mod cdn;
mod certificates;
mod completions;
mod console;
mod cron;
mod dashboard;
mod data_centers;
mod databases;
mod db_recover;
mod deploy;
mod deploy_env;
mod dns;
mod explain;
mod files;
mod geo;
mod grow;
mod history;
mod image;
mod init;
mod inspect;
mod log_drains;
mod login;
mod logs;
mod move_engine;
mod nodes;
mod operators;
mod queues;
mod recover;
mod redis;
mod releases;
mod restore;
mod scrub;
mod secondaries;
mod shards;
mod stores;
mod streams;
mod tokens;
mod trace;
mod typos;
mod upgrade;

use std::time::Duration;

use rung_api::Change;
use rung_api::endpoints::{GetOperation, ListOperations};
use rung_proto::OperationId;

use crate::args::{Arguments, Command, OpCommand};
use crate::client::Client;
use crate::deadline::Deadline;
use crate::output::{Exit, Screen, Trouble, now_ms};
use crate::render::operation;
use crate::target::Selection;
use crate::{mutation, supersede};

/// Runs one command.
///
/// # Errors
/// What went wrong and the exit code that it means.
pub async fn run(screen: &Screen, arguments: Arguments) -> Result<Exit, Trouble> {
    let selection = Selection::new(arguments.data, arguments.context);
    Box::pin(run_with(screen, arguments.command, &selection)).await
}

/// Like [`run`], without reading the environment.
pub async fn run_with(
    screen: &Screen,
    command: Command,
    selection: &Selection,
) -> Result<Exit, Trouble> {
    let client = || selection.client();
    match command {
        Command::Completions { shell, words } => {
            screen.print(&match words.split_last() {
                Some((last, words)) => {
                    completions::names(words, last).await.unwrap_or_default().join("\n")
                }
                None => completions::script(shell),
            });
            Ok(Exit::Done)
        }
        Command::Explain { subject } => explain::run(screen, client, subject.as_deref()).await,
        Command::Status { watch, app } => inspect::status(screen, &client()?, watch, app).await,
        Command::Top(arguments) if arguments.stores => stores::list(screen, &client()?).await,
        Command::Top(arguments) => inspect::top(screen, &client()?, &arguments).await,
        Command::Doctor => inspect::doctor(screen, &client()?).await,
        Command::Capacity => capacity::run(screen, &client()?).await,
        Command::History(arguments) => history::run(screen, &client()?, &arguments).await,
        Command::Alert(command) => alerts::run(screen, &client()?, command).await,
        Command::Trace { what } => trace::run(screen, &client()?, &what).await,
        Command::Audit => inspect::audit(screen, &client()?).await,
        Command::Dashboard(arguments) => dashboard::run(screen, &client()?, arguments).await,
        Command::Ui => inspect::ui(screen, &client()?).await,
        Command::Events(arguments) => streams::events(screen, &client()?, arguments).await,
        Command::Logs(arguments) => logs::run(screen, &client()?, &arguments).await,
        Command::Init(arguments) => init::run(screen, &arguments),
        Command::Deploy(arguments) => deploy::run(screen, client, arguments).await,
        Command::Rollback { app, to, accept_data_loss, options } => {
            let change = Change::Rollback { app: app.clone(), release: to, accept_data_loss };
            let client = client()?;
            crate::unsaved::warn(screen, &client, &app).await;
            supersede::run(screen, &client, &app, mutation::request(change), &options).await
        }
        Command::Restart { app, options } => {
            let client = client()?;
            crate::unsaved::warn(screen, &client, &app).await;
            mutation::run(screen, &client, Change::Restart { app }, &options).await
        }
        Command::Releases { app } => releases::list(screen, &client()?, &app).await,
        Command::Run(arguments) => console::run(screen, &client()?, arguments).await,
        Command::Cron(command) => cron::run(screen, &client()?, command).await,
        Command::Env(command) => apps::env(screen, &client()?, command).await,
        Command::App(command) => apps::app(screen, &client()?, command).await,
        Command::Db(command) => databases::run(screen, &client()?, command).await,
        Command::Backup(command) => backup::run(screen, &client()?, command).await,
        Command::Files(command) => files::run(screen, &client()?, command).await,
        Command::Redis(command) => redis::run(screen, &client()?, command).await,
        Command::Volume(command) => stores::volume(screen, &client()?, command).await,
        Command::Queue(command) => queues::run(screen, &client()?, command).await,
        Command::Cache { command } => cache::run(screen, &client()?, command).await,
        Command::Dns(command) => dns::run(screen, &client()?, command).await,
        Command::Shard(command) => shards::run(screen, &client()?, command).await,
        Command::LogDrain(command) => log_drains::run(screen, &client()?, command).await,
        Command::Domain(command) => certificates::domain(screen, &client()?, command).await,
        Command::Cert(command) => certificates::run(screen, &client()?, command).await,
        Command::Cdn(command) => cdn::run(screen, &client()?, command).await,
        Command::Promote { node, database, shard, consent, options } => {
            let change = Change::Promote { node, database, shard, consent: consent.consent() };
            if consent.accept_data_loss || consent.confirm_fenced {
                recover::stores(screen, &client()?, change, &options).await
            } else {
                mutation::run(screen, &client()?, change, &options).await
            }
        }
        Command::Recover { all: true, consent } => recover::all(screen, &client()?, consent).await,
        Command::Recover { all: false, consent } => recover::run(screen, &client()?, consent).await,
        Command::Upgrade(arguments) => upgrade::run(screen, &client()?, arguments).await,
        Command::Node(command) => nodes::node(screen, &client()?, command).await,
        Command::Role(command) => nodes::role(screen, &client()?, command).await,
        Command::Move { role, node, from, options } => {
            let change = Change::Move { role, node, from };
            mutation::run_move(screen, &client()?, change, &options).await
        }
        Command::Scale { what, count, pool, database, target_wait, app, options } => {
            let change = match count {
                Some(count) => nodes::scale(what, count, target_wait, app)?,
                None => nodes::scale_pool(&what, pool.and_then(|size| size.0))?,
            };
            let change = nodes::limit_to_database(change, database)?;
            mutation::run_move(screen, &client()?, change, &options).await
        }
        Command::Grow { options } => grow::run(screen, &client()?, &options).await,
        Command::Rebalance { setting, options } => {
            let change = nodes::rebalance(setting, options.dry_run);
            mutation::run(screen, &client()?, change, &options).await
        }
        Command::Dc(command) => data_centers::dc(screen, &client()?, command).await,
        Command::Failover { dc, consent, options } => {
            data_centers::fail_over(screen, &client()?, dc, consent, &options).await
        }
        Command::CanLose { what } => data_centers::can_lose(screen, &client()?, what).await,
        Command::Chaos(command) => data_centers::chaos(screen, &client()?, command).await,
        Command::Token(command) => tokens::run(screen, &client()?, command).await,
        Command::Operator(command) => operators::run(screen, &client()?, command).await,
        Command::Login(arguments) => login::login(screen, selection, arguments).await,
        Command::Context(command) => login::context(screen, command),
        Command::Op(command) => op(screen, &client()?, command).await,
    }
}

async fn op(screen: &Screen, client: &Client, command: OpCommand) -> Result<Exit, Trouble> {
    match command {
        OpCommand::Ls(filter) => {
            let mut operations = client.fetch(ListOperations).await?;
            operations.retain(|it| filter.is_named_in(&it.summary));
            screen.show(
                &operations,
                |all| all.iter().map(|operation| operation.id.to_string()).collect(),
                |all| screen.table(&operation::table(all, screen.is_wide(), now_ms())),
            );
        }
        OpCommand::Show { id } => {
            let operation = client.fetch(GetOperation::new(id)).await?;
            screen.show(
                &operation,
                |operation| vec![operation.id.to_string()],
                |operation| operation::page(operation, screen.color),
            );
        }
        OpCommand::Watch { id, patience } => {
            let deadline = Deadline::start(patience);
            return mutation::follow(screen, client, OperationId(id), None, deadline).await;
        }
        OpCommand::Cancel { id, options } => {
            let change = Change::CancelOperation { id: OperationId(id) };
            return mutation::run(screen, client, change, &options).await;
        }
    }
    Ok(Exit::Done)
}

/// How often what is watched without a stream is asked for again.
pub(crate) const AGAIN: Duration = Duration::from_secs(1);
