//! Databases whose rows are spread over shards.

use rung_api::endpoints::{
    GetShardAdvice, ListHotShardKeys, ListShards, LocateShardKey, RehearseSharding, SetShardKey,
};
use rung_api::{
    Change, ChangeAnswer, ChangeRequest, Engine, HotShardKeys, KeyPlace, KeyRequest, ShardChange,
    Shards, TableSpread, TableSpreadRequest,
};
use rung_proto::{Code, Failure};

use crate::args::{ChangeOptions, ShardCommand};
use crate::client::Client;
use crate::deadline::Deadline;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::shards;

pub async fn run(screen: &Screen, client: &Client, command: ShardCommand) -> Result<Exit, Trouble> {
    let (database, change, options) = match command {
        ShardCommand::Ls { database } => {
            return show(screen, &client.fetch(ListShards::new(&database)).await?);
        }
        ShardCommand::Advise { database } => {
            let advice = client.fetch(GetShardAdvice::new(&database)).await?;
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
            let hot = client.fetch(ListHotShardKeys::new(&database)).await?;
            let names = |hot: &HotShardKeys| hot.keys.iter().map(|it| it.key.clone()).collect();
            screen.show(&hot, names, |hot| shards::hot(screen, hot));
            return Ok(Exit::Done);
        }
        ShardCommand::Key { database, table, column, options } => {
            let request = TableSpreadRequest { table, spread: TableSpread::Key(column) };
            return spread(screen, client, database, request, &options).await;
        }
        ShardCommand::Reference { database, table, options } => {
            let request = TableSpreadRequest { table, spread: TableSpread::Reference };
            return spread(screen, client, database, request, &options).await;
        }
        ShardCommand::Locate { database, table, key } => {
            let place = locate(client, &database, table, key).await?;
            screen.show(&place, |place| vec![place.shard.to_string()], shards::place);
            return Ok(Exit::Done);
        }
        ShardCommand::Schemas { database, options } => {
            return convert(screen, client, database, ShardChange::Schemas, &options).await;
        }
        ShardCommand::Undo { database, options } => {
            return convert(screen, client, database, ShardChange::Undo, &options).await;
        }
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
    let status = client.status().await?;
    Ok(status.db.iter().any(|it| it.database == database && it.engine == Engine::Postgres))
}

async fn locate(
    client: &Client,
    database: &str,
    table: String,
    key: String,
) -> Result<KeyPlace, Trouble> {
    let request = KeyRequest { table, key };
    Ok(client.call(LocateShardKey::new(database), &request).await?)
}

async fn spread(
    screen: &Screen,
    client: &Client,
    database: String,
    request: TableSpreadRequest,
    options: &ChangeOptions,
) -> Result<Exit, Trouble> {
    if is_postgres(client, &database).await? {
        return convert(screen, client, database, ShardChange::Distribute(request), options).await;
    }
    if options.dry_run || options.if_index.is_some() {
        let what = "for this command, --dry-run and --if-index need a PostgreSQL database";
        let next = format!("`ctl shard advise {database}` shows the effects of shard keys");
        return Err(Failure::new(Code::Usage, what).next(next).into());
    }
    show(screen, &client.call(SetShardKey::new(&database), &request).await?)
}

/// Changes how tables are distributed. A dry run and an undo first show the effects on the app.
async fn convert(
    screen: &Screen,
    client: &Client,
    database: String,
    change: ShardChange,
    options: &ChangeOptions,
) -> Result<Exit, Trouble> {
    let rehearse = RehearseSharding::new(&database);
    let whole = Change::Shards { database, change: change.clone() };
    if !options.dry_run && change != ShardChange::Undo {
        return mutation::run(screen, client, whole, options).await;
    }
    let (deadline, if_index) = (Deadline::start(options.patience), options.if_index);
    let request = ChangeRequest { dry_run: true, if_index, ..mutation::request(whole.clone()) };
    let plan = mutation::send(screen, client, &request, deadline).await?;
    if matches!(plan, ChangeAnswer::Plan { .. }) {
        let rehearsal = client.call(rehearse, &change).await?;
        let text = shards::rehearsal(&rehearsal, change == ShardChange::Undo);
        if !options.dry_run {
            text.lines().for_each(|line| screen.note(line));
            return mutation::run(screen, client, whole, options).await;
        }
        if screen.is_json() {
            let mut plan = serde_json::json!(plan);
            plan["rehearsal"] = serde_json::json!(rehearsal);
            screen.json(&plan);
            return Ok(Exit::PlanHasChanges);
        }
        screen.show(&rehearsal, |_| Vec::new(), |_| text);
    }
    mutation::conclude(screen, client, plan, deadline).await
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
