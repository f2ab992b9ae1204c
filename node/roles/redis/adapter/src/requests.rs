//! The requests of `ctl redis`.

use std::net::SocketAddr;

use bytes::Bytes;
use rung_admin::RoleRequest;
use rung_api::endpoints::RedisApi;
use rung_api::soft::RedisStatus;
use rung_api::{RedisInfo, RedisUrl};
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_control_plane::{State, View};
use rung_host::handle::role::{endpoint, respond};
use rung_proto::{Code, Failure, Role};

use crate::RedisRole;
use crate::loading::Reports;

pub async fn answer(role: &RedisRole, request: RoleRequest) -> Result<Bytes, Failure> {
    match endpoint(Role::Redis, &request)? {
        RedisApi::ListRedis(it) => {
            respond(&it, &list(&role.host.control.state(), &role.host.view()))
        }
        RedisApi::GetRedisUrl(it) => respond(&it, &url_of(role, &it.app).await?),
    }
}

pub fn list(state: &State, view: &View) -> Vec<RedisInfo> {
    let shards = rung_storage::status::shards(StoreKind::Redis, state, view);
    let info = |store: &DatabaseRecord| RedisInfo {
        app: store.owner().to_owned(),
        limit: limit(state, store.owner()),
        usage: usage(store, view).cloned(),
        store: shards
            .iter()
            .find(|shard| shard.database == store.name)
            .map(|shard| Reports::new(store.owner(), state, view).correct(shard.clone())),
    };
    state.active_stores(StoreKind::Redis).map(info).collect()
}

/// `[redis] memory` of the current release, or else of the newest one that has the section.
pub fn limit(state: &State, app: &str) -> u64 {
    let section = state.apps.get(app).and_then(|app| {
        let newest = || app.releases.values().rev().find_map(|it| it.manifest.redis);
        app.manifest()?.redis.or_else(newest)
    });
    section.unwrap_or_default().memory_bytes
}

fn usage<'a>(store: &DatabaseRecord, view: &'a View) -> Option<&'a RedisStatus> {
    let (primary, _) = view.primary(store.shards.get(&0)?.group)?;
    view.soft.get(&primary)?.redis.iter().find(|status| status.app == store.owner())
}

async fn url_of(role: &RedisRole, app: &str) -> Result<RedisUrl, Failure> {
    if !role.host.control.state().databases.contains_key(&StoreKind::Redis.name_for(app)) {
        return Err(Failure::new(Code::NotFound, format!("{app} has no Redis"))
            .next("add [redis] to its rung.toml, and deploy it"));
    }
    let password = role.host.password(Role::Redis, app).await?;
    let address = role.host.offers.client_ports.address(Role::Redis).await?;
    Ok(RedisUrl { url: url(role, app, &password, address) })
}

/// The URL for any program on this machine.
pub fn url(role: &RedisRole, app: &str, password: &str, address: SocketAddr) -> String {
    let path = role.host.control.state().redis_url_path(app, Role::Redis);
    format!("redis://{app}:{password}@{address}{path}")
}
