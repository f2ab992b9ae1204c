//! `ctl grow`.

use std::collections::BTreeSet;

use rung_api::endpoints::{GetCapacity, ListShards};
use rung_api::{Change, ChangeAnswer, ChangeRequest, Shards, TableSpread};

use crate::args::ChangeOptions;
use crate::client::Client;
use crate::deadline::Deadline;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::clean;

pub async fn run(
    screen: &Screen,
    client: &Client,
    options: &ChangeOptions,
) -> Result<Exit, Trouble> {
    let deadline = Deadline::start(options.patience);
    let status = client.status().await?;
    let tiers = client.fetch(GetCapacity).await?;
    let (mut split, mut decisions) = (Vec::new(), Vec::new());
    for name in BTreeSet::from_iter(status.db.into_iter().map(|it| it.database)) {
        match client.fetch(ListShards::new(&name)).await {
            Ok(shards) if has_shard_key(&shards) => split.push(name),
            Ok(_) => decisions.push(format!(
                "the database {name} needs a shard key to be split; see `ctl shard advise {name}`"
            )),
            Err(failure) => decisions.push(format!(
                "the database {name} is not split, because no shard key could be read: {}",
                failure.what
            )),
        }
    }
    decisions.extend(tiers.into_iter().flat_map(|tier| tier.decisions));

    let (dry_run, if_index) = (options.dry_run, options.if_index);
    let request = ChangeRequest { dry_run, if_index, ..mutation::request(Change::Grow { split }) };
    let answer = mutation::send(screen, client, &request, deadline).await?;
    if let ChangeAnswer::Started { operation } = &answer {
        list(screen, "plan:", &Vec::from_iter(operation.steps.iter().map(|it| it.name.clone())));
    }
    let exit = mutation::conclude(screen, client, answer, deadline).await?;
    list(screen, "for you to decide:", &decisions);
    Ok(exit)
}

fn has_shard_key(shards: &Shards) -> bool {
    shards.tables.iter().any(|it| matches!(it.spread, TableSpread::Key(_) | TableSpread::Schema))
}

fn list(screen: &Screen, heading: &str, items: &[String]) {
    if !items.is_empty() {
        screen.note(heading);
        items.iter().for_each(|item| screen.note(&format!("  - {}", clean(item))));
    }
}
