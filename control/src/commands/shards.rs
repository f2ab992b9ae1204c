//! Databases whose rows are spread over shards.

use http::Method;
use rung_proto::api::{
    Change, Engine, HotShardKeys, KeyPlace, KeyRequest, ShardAdvice, ShardChange, Shards, Status,
    TableSpread, TableSpreadRequest,
};

use crate::args::{ChangeOptions, Patience, ShardCommand};
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::shards;
use crate::wire::encode;

fn path(database: &str, what: &str) -> String {
    format!("/api/v1/databases/{}/shards{what}", encode(database))
}

pub async fn run(screen: &Screen, client: &Client, command: ShardCommand) -> Result<Exit, Trouble> {
    let (database, change, options) = match command {
        ShardCommand::Ls { database } => {
            return show(screen, &client.get(&path(&database, "")).await?);
        }
        ShardCommand::Advise { database } => {
            let advice: ShardAdvice = client.get(&path(&database, "/advice")).await?;
            let name = |table: &TableSpreadRequest| table.table.clone();
            screen.show(
                &advice,
                |advice| {
                    advice.proposals.iter().take(1).flat_map(|it| &it.tables).map(name).collect()
                },
                |advice| shards::advice(screen, advice),
            );
            return Ok(Exit::Done);
        }
        ShardCommand::Hot { database } => {
            let hot: HotShardKeys = client.get(&path(&database, "/hot")).await?;
            let names = |hot: &HotShardKeys| hot.keys.iter().map(|it| it.key.clone()).collect();
            screen.show(&hot, names, |hot| shards::hot(screen, hot));
            return Ok(Exit::Done);
        }
        ShardCommand::Key { database, table, column, patience } => {
            let request = TableSpreadRequest { table, spread: TableSpread::Key(column) };
            return spread(screen, client, database, request, patience).await;
        }
        ShardCommand::Reference { database, table, patience } => {
            let request = TableSpreadRequest { table, spread: TableSpread::Reference };
            return spread(screen, client, database, request, patience).await;
        }
        ShardCommand::Locate { database, table, key } => {
            let place = locate(client, &database, table, key).await?;
            screen.show(&place, |place| vec![place.shard.to_string()], shards::place);
            return Ok(Exit::Done);
        }
        ShardCommand::Schemas { database, options } => (database, ShardChange::Schemas, options),
        ShardCommand::Enable { database, options } => (database, ShardChange::Enable, options),
        ShardCommand::Split { database, shard, options } => {
            (database, ShardChange::Split { shard }, options)
        }
        ShardCommand::Merge { database, shard, options } => {
            (database, ShardChange::Merge { shard }, options)
        }
        ShardCommand::Isolate { database, table, key, options } => {
            let slot = locate(client, &database, table.clone(), key.clone()).await?.slot;
            let change = match is_postgres(client, &database).await? {
                true => ShardChange::IsolateKey(KeyRequest { table, key }),
                false => ShardChange::Isolate { slot },
            };
            (database, change, options)
        }
    };
    mutation::run(screen, client, Change::Shards { database, change }, &options).await
}

async fn is_postgres(client: &Client, database: &str) -> Result<bool, Trouble> {
    let status: Status = client.get("/api/v1/status").await?;
    Ok(status.db.iter().any(|it| it.database == database && it.engine == Engine::Postgres))
}

async fn locate(
    client: &Client,
    database: &str,
    table: String,
    key: String,
) -> Result<KeyPlace, Trouble> {
    let request = KeyRequest { table, key };
    Ok(client.change(Method::POST, &path(database, "/locate"), &request).await?)
}

async fn spread(
    screen: &Screen,
    client: &Client,
    database: String,
    request: TableSpreadRequest,
    patience: Patience,
) -> Result<Exit, Trouble> {
    if is_postgres(client, &database).await? {
        let change = Change::Shards { database, change: ShardChange::Distribute(request) };
        let options = ChangeOptions { dry_run: false, if_index: None, patience };
        return mutation::run(screen, client, change, &options).await;
    }
    show(screen, &client.change(Method::POST, &path(&database, "/tables"), &request).await?)
}

fn show(screen: &Screen, all: &Shards) -> Result<Exit, Trouble> {
    screen.show(
        all,
        |all| all.shards.iter().map(|shard| shard.shard.to_string()).collect(),
        |all| {
            let tables = screen.table(&shards::tables(&all.tables));
            format!("{}\n{tables}", screen.table(&shards::shards(&all.shards)))
        },
    );
    Ok(Exit::Done)
}
