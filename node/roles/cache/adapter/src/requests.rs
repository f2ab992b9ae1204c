//! What `ctl cache` asks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_admin::RoleRequest;
use rung_api::endpoints::CacheApi;
use rung_api::{
    CacheEntry, CacheKey, CacheNode, CacheOverview, CacheTop, CacheTopKey, CacheUrl, CacheValue,
};
use rung_cache_server::{Answer, Server, TopKey, slot};
use rung_control_plane::{State, View};
use rung_host::handle::role::{endpoint, respond};
use rung_proto::{Code, Failure, Role};

use crate::{CacheRole, members};

/// How many keys `ctl cache top` names of each kind, and how long it counts.
const TOP: usize = 10;
const LOOK: Duration = Duration::from_secs(3);

/// Answers a request; see `rung_api` for what each is about.
///
/// # Errors
/// When it cannot be answered here, or is none.
pub async fn answer(role: &CacheRole, request: RoleRequest) -> Result<Bytes, Failure> {
    match endpoint(Role::Cache, &request)? {
        CacheApi::ListCaches(it) => {
            respond(&it, &overview(&role.host.control.state(), &role.host.view()))
        }
        CacheApi::GetCacheUrl(it) => respond(&it, &url_of(role, &it.app).await?),
        CacheApi::GetCacheTop(it) => respond(&it, &top(role, &it.app).await?),
        CacheApi::LocateCacheKey(it) => respond(&it, &place(role, &it.app, &it.key)?),
        CacheApi::GetCacheKey(it) => {
            let value = match ask(role, &it.app, &[b"GET", it.key.as_bytes()]).await? {
                Answer::Text(text) => Some(String::from_utf8_lossy(&text).into_owned()),
                Answer::Nothing | Answer::Number(_) => None,
            };
            respond(&it, &CacheValue { value })
        }
        CacheApi::SetCacheKey(it) => {
            let CacheEntry { value, ttl_ms } = request.body(&it)?;
            let ttl = ttl_ms.map(|ttl| ttl.to_string());
            let mut words = vec![b"SET", it.key.as_bytes(), value.as_bytes()];
            if let Some(ttl) = &ttl {
                words.extend([b"PX", ttl.as_bytes()]);
            }
            ask(role, &it.app, &words).await?;
            respond(&it, &())
        }
        CacheApi::FlushCache(it) => {
            ask(role, &it.app, &[b"FLUSHALL"]).await?;
            respond(&it, &())
        }
    }
}

fn server(role: &CacheRole, app: &str) -> Result<Arc<Server>, Failure> {
    let state = role.host.control.state();
    if state.apps.get(app).and_then(|app| app.cache()).is_none() {
        return Err(Failure::new(Code::NotFound, format!("{app} has no cache"))
            .next("add [cache] to its rung.toml, and deploy it"));
    }
    role.port.server().ok_or_else(|| {
        let why = role.port.problem().unwrap_or_else(|| "it is starting".to_owned());
        Failure::new(Code::Precondition, "the cache cannot be reached from this node").because(why)
    })
}

async fn ask(role: &CacheRole, app: &str, words: &[&[u8]]) -> Result<Answer, Failure> {
    let answer = server(role, app)?.ask(app, words).await;
    answer.map_err(|why| Failure::new(Code::Precondition, "the cache command failed").because(why))
}

fn overview(state: &State, view: &View) -> CacheOverview {
    let mut nodes = Vec::new();
    for node in state.nodes.values() {
        let directory = members::directory(node.id, &node.dc, state);
        let Some(here) = directory.here() else { continue };
        let (_, slots) = directory.shares()[usize::from(here)];
        nodes.push(CacheNode {
            node: node.name.clone(),
            dc: node.dc.clone(),
            slots: slots as u32,
            apps: view.soft.get(&node.id).map(|soft| soft.caches.clone()).unwrap_or_default(),
        });
    }
    nodes.sort_by(|left, right| left.node.cmp(&right.node));
    CacheOverview { nodes }
}

fn place(role: &CacheRole, app: &str, key: &str) -> Result<CacheKey, Failure> {
    let directory = server(role, app)?.directory_of(app);
    let member = directory.members().get(usize::from(directory.member_of(key.as_bytes())));
    let state = role.host.control.state();
    let node = member.map(|member| state.node_name(member.node));
    Ok(CacheKey { slot: slot(key.as_bytes()), node })
}

/// The keys that stand out, after a look of some seconds.
async fn top(role: &CacheRole, app: &str) -> Result<CacheTop, Failure> {
    let found = server(role, app)?.top(app, TOP, LOOK).await.map_err(|why| {
        Failure::new(Code::Precondition, "cannot sample the cache's keys").because(why)
    })?;
    let key = |it: TopKey| CacheTopKey {
        key: String::from_utf8_lossy(&it.name).into_owned(),
        database: it.database,
        commands: it.commands,
        bytes: it.bytes,
    };
    Ok(CacheTop {
        seconds: LOOK.as_secs(),
        commands: found.commands,
        used: found.used.into_iter().map(key).collect(),
        largest: found.largest.into_iter().map(key).collect(),
    })
}

async fn url_of(role: &CacheRole, app: &str) -> Result<CacheUrl, Failure> {
    server(role, app)?;
    let password = role.host.password(Role::Cache, app).await?;
    let address = crate::REDIS_PORT.address(&role.host.settings);
    Ok(CacheUrl { url: url(role, app, &password, address) })
}

/// The URL for any program on this machine.
pub fn url(role: &CacheRole, app: &str, password: &str, address: SocketAddr) -> String {
    let path = role.host.control.state().redis_url_path(app, Role::Cache);
    format!("redis://{app}:{password}@{address}{path}")
}
