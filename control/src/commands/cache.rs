//! What apps have in their cache.

use rung_api::endpoints::{
    FlushCache, GetCacheKey, GetCacheTop, GetCacheUrl, ListCaches, LocateCacheKey, SetCacheKey,
};
use rung_api::{CacheEntry, CacheKey, Change};
use rung_proto::{Code, Failure};

use crate::args::{AppFilter, CacheCommand};
use crate::client::Client;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::cache;

pub async fn run(
    screen: &Screen,
    client: &Client,
    command: Option<CacheCommand>,
) -> Result<Exit, Trouble> {
    match command.unwrap_or(CacheCommand::Ls(AppFilter::default())) {
        CacheCommand::Ls(filter) => {
            let mut overview = client.fetch(ListCaches).await?;
            overview.nodes.iter_mut().for_each(|it| it.apps.retain(|it| filter.includes(&it.app)));
            screen.show(
                &overview,
                |all| all.nodes.iter().map(|node| node.node.clone()).collect(),
                |all| screen.table(&cache::nodes(all)),
            );
        }
        CacheCommand::Url { app } => {
            let url = client.fetch(GetCacheUrl::new(&app)).await?;
            screen.show(&url, |url| vec![url.url.clone()], |url| format!("{}\n", url.url));
        }
        CacheCommand::Get { app, key } => {
            let found = client.fetch(GetCacheKey::new(&app, &key)).await?;
            let Some(value) = &found.value else {
                return Err(Failure::new(Code::NotFound, format!("there is no key {key}")).into());
            };
            if screen.is_json() { screen.json(&found) } else { screen.data(value) }
        }
        CacheCommand::Set { app, key, value, ttl } => {
            let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
            let entry = CacheEntry { value, ttl_ms };
            client.call(SetCacheKey::new(&app, &key), &entry).await?;
            screen.note(&format!("{key} is set"));
        }
        CacheCommand::Locate { app, key } => {
            let place = client.fetch(LocateCacheKey::new(&app, &key)).await?;
            let node = |place: &CacheKey| place.node.clone().unwrap_or_else(|| "none".to_owned());
            screen.show(
                &place,
                |place| vec![node(place)],
                |place| format!("slot {} is on {}\n", place.slot, node(place)),
            );
        }
        CacheCommand::Top { app } => {
            let top = client.fetch(GetCacheTop::new(&app)).await?;
            screen.show(
                &top,
                |top| top.used.iter().map(|key| key.key.clone()).collect(),
                |top| {
                    let [used, largest] = cache::top(top).map(|table| screen.table(&table));
                    format!("{used}\n{largest}")
                },
            );
        }
        CacheCommand::Limit { size, node, none: _, options } => {
            let change = Change::LimitCaches { node, bytes: size };
            return mutation::run(screen, client, change, &options).await;
        }
        CacheCommand::Flush { app } => {
            client.call(FlushCache::new(&app), &()).await?;
            screen.note(&format!("the cache of {app} is empty"));
        }
    }
    Ok(Exit::Done)
}
