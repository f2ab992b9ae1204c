//! `ctl redis`.

mod copy;

use rung_api::Change;
use rung_api::endpoints::{GetRedisUrl, ListRedis};
use rung_proto::{Code, Failure};

use crate::args::{AppFilter, RedisCommand};
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::redis;

pub async fn run(screen: &Screen, client: &Client, command: RedisCommand) -> Result<Exit, Trouble> {
    match command {
        RedisCommand::Ls(AppFilter { app }) | RedisCommand::Show { app } => {
            let mut all = client.fetch(ListRedis).await?;
            if let Some(app) = app {
                all.retain(|info| info.app == app);
                if all.is_empty() {
                    let failure = Failure::new(Code::NotFound, format!("{app} has no Redis"));
                    return Err(failure.next("add [redis] to its rung.toml, and deploy it").into());
                }
            }
            screen.show(
                &all,
                |all| all.iter().map(|info| info.app.clone()).collect(),
                |all| screen.table(&redis::keyspaces(all)),
            );
        }
        RedisCommand::Cp(arguments) => {
            return Ok(Box::pin(copy::run(screen, client, arguments)).await?);
        }
        RedisCommand::SetUrl { app, database, options } => {
            let change = Change::SetRedisUrl { app, bare: database == "none" };
            return mutation::run(screen, client, change, &options).await;
        }
        RedisCommand::Url { app } => {
            let url = client.fetch(GetRedisUrl::new(&app)).await?;
            screen.show(&url, |url| vec![url.url.clone()], |url| format!("{}\n", url.url));
        }
    }
    Ok(Exit::Done)
}
