//! The actor that owns this node's server, and supervises one key space for each local replica.
//! The server starts as soon as any app has `[redis]`, whether or not a replica is here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rung_control_plane::State;
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_host::cluster::protocol::STREAM_REDIS;
use rung_host::cluster::soft_state::Urgency;
use rung_proto::NodeId;
use rung_redis::{App, Replica, ReplicaConfig, Server, ServerConfig};
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult, Timer};
use rung_shard::{CopyState, Directory, Shard, ShardPlace};
use tokio::sync::watch;

use crate::loading::Reports;
use crate::requests::limit;
use crate::{REDIS_PORT, RedisRole};

const MIN_CONNECTION_LIMIT: usize = 10_000;
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How soon a port that is in use is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(2);

enum Message {
    Reconcile,
    ReportDue,
    HandOverEnded { app: String },
}

struct Keyspaces {
    role: Arc<RedisRole>,
    stores: watch::Receiver<Arc<Directory>>,
    /// By app. A key space stops when its child is dropped.
    members: BTreeMap<String, (Replica, Child)>,
    /// Apps whose local primary is being replaced.
    handing_over: BTreeSet<String>,
    retry: Timer,
}

pub fn spec(role: Arc<RedisRole>) -> ChildSpec {
    ChildSpec::actor("keyspaces", move |cx| {
        let stores = role.storage.directory(StoreKind::Redis);
        cx.watch(stores.clone(), || Message::Reconcile);
        cx.watch(role.host.control.watch_state(), || Message::Reconcile);
        cx.notify(Message::Reconcile);
        cx.every(REPORT_INTERVAL, || Message::ReportDue);
        let (role, retry) = (Arc::clone(&role), cx.timer(|| Message::Reconcile));
        let (members, handing_over) = Default::default();
        Keyspaces { role, stores, members, handing_over, retry }
    })
}

impl Actor for Keyspaces {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        match message {
            Message::Reconcile => {
                self.reconcile(cx)?;
                self.listen().await;
            }
            Message::ReportDue => {
                let all: Vec<_> =
                    self.members.values().map(|(replica, _)| replica.status()).collect();
                let old = &self.role.host.soft.mine().redis;
                if *old != all {
                    let urgency =
                        Urgency::of(old, &all, |it| (&it.app, it.primary, it.loading, &it.problem));
                    self.role.host.soft.report(urgency, |mine| mine.redis = all);
                }
            }
            Message::HandOverEnded { app } => {
                // After a failure, the next report tries again.
                self.handing_over.remove(&app);
                return Ok(());
            }
        }
        self.replace_loading_primaries(cx);
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<Message>) {
        let stops = std::mem::take(&mut self.members).into_values().map(|(replica, actor)| {
            rung_runtime::spawn(async move {
                // A primary logs its subscribers, and begins no new term while this is held.
                let eviction = replica.shard().evict_tenants();
                let _eviction = tokio::time::timeout(HAND_OVER_TIMEOUT, eviction).await;
                actor.stop(STOP_TIMEOUT).await;
            })
        });
        for stop in Vec::from_iter(stops) {
            let _ = stop.await;
        }
        self.role.port.withdraw();
        let server = self.role.server.take().await;
        // Dropping it joins its threads.
        let _ = tokio::task::spawn_blocking(move || drop(server)).await;
        self.role.host.soft.update(|mine| mine.redis.clear());
    }
}

impl Keyspaces {
    fn reconcile(&mut self, cx: &Context<Message>) -> std::io::Result<()> {
        let (state, stores) = (self.role.host.control.state(), self.stores.borrow().clone());
        let Some(server) = self.server(&state)? else { return Ok(()) };
        let place = |store: &str| stores.databases.get(store)?.shards.get(&0);
        self.members.retain(|app, (replica, _)| {
            let store = StoreKind::Redis.name_for(app);
            let local = place(&store).and_then(|place| place.local.as_ref());
            state.databases.contains_key(&store) && local == Some(replica.shard())
        });
        let mut apps = Vec::new();
        for store in state.active_stores(StoreKind::Redis) {
            let (name, place) = (store.owner().to_owned(), place(&store.name));
            let limit = usize::try_from(limit(&state, &name)).unwrap_or(usize::MAX);
            let replica = place.and_then(|place| place.local.as_ref()).map(|shard| {
                let start = || start(store, shard, limit, &server, cx);
                self.members.entry(name.clone()).or_insert_with(start).0.clone()
            });
            if let Some(replica) = &replica {
                replica.set_limit(limit);
                replica.set_format(state.format);
            }
            let primary = place.and_then(|place| primary(place, self.role.host.id));
            match store.verifier.parse() {
                Ok(verifier) => apps.push(App { name, verifier, primary, replica }),
                Err(error) => tracing::error!(app = name, %error, "the app cannot log in"),
            }
        }
        server.set_apps(apps);
        Ok(())
    }

    /// An election considers only logs, so it can choose a replica that has just restarted.
    fn replace_loading_primaries(&mut self, cx: &Context<Message>) {
        for (app, (replica, _)) in &self.members {
            let (shard, status) = (replica.shard().clone(), replica.status());
            let is_primary = shard.state().borrow().is_primary();
            if !is_primary || !status.loading || self.handing_over.contains(app) {
                continue;
            }
            let (state, view) = (self.role.host.control.state(), self.role.host.view());
            let stores = rung_storage::status::shards(StoreKind::Redis, &state, &view);
            let store = stores.iter().find(|it| it.database == StoreKind::Redis.name_for(app));
            let reports = Reports::new(app, &state, &view);
            let Some(node) = store.and_then(|it| reports.successor(&status, it)) else { continue };
            self.handing_over.insert(app.clone());
            let app = app.clone();
            cx.pipe(async move {
                let error = shard.hand_over(node, HAND_OVER_TIMEOUT).await.err();
                let error = error.as_ref().map(tracing::field::display);
                tracing::info!(app, %node, error, "a loading primary hands over to a replica");
                Message::HandOverEnded { app }
            });
        }
    }

    fn server(&self, state: &State) -> std::io::Result<Option<Arc<Server>>> {
        let RedisRole { host, server, .. } = &*self.role;
        if server.server().is_none() && state.active_stores(StoreKind::Redis).next().is_some() {
            let (node, mesh) = (host.id, host.mesh.clone());
            let config = ServerConfig {
                node,
                mesh,
                stream_kind: STREAM_REDIS,
                threads: host.limits.data_threads,
                max_connections: host.limits.store_connections(MIN_CONNECTION_LIMIT),
            };
            server.keep(Some(Arc::new(Server::start(config)?)));
        }
        Ok(server.server())
    }

    async fn listen(&mut self) {
        let Some(server) = self.role.server.server() else { return };
        if self.role.port.server().is_some() || self.retry.is_set() {
            return;
        }
        let address = REDIS_PORT.address(&self.role.host.settings);
        match server.listen(address) {
            Ok(_) => {
                self.role.port.keep(Some(Arc::new(())));
            }
            Err(error) => {
                self.role.port.report_closed(address, error.to_string()).await;
                self.retry.set(RETRY_DELAY);
            }
        }
    }
}

fn start(
    store: &DatabaseRecord,
    shard: &Shard,
    limit: usize,
    server: &Server,
    cx: &Context<Message>,
) -> (Replica, Child) {
    // The verifier is the same on every node, and unknown to the users of the app.
    let verifier = store.password.first_verifier.as_ref().unwrap_or(&store.verifier);
    let hash = blake3::derive_key("rung redis key index", verifier.as_bytes());
    let seed = hash.first_chunk().copied().map_or(0, u64::from_le_bytes);
    let (app, journal) = (store.owner().to_owned(), Default::default());
    let replica = Replica::new(shard.clone(), ReplicaConfig { app, limit, seed, journal });
    cx.watch(shard.state(), || Message::Reconcile);
    let actor = cx.child(replica.actor().on(server.replica_runtime(store.owner()).clone()));
    (replica, actor)
}

/// A local replica learns of an election before the soft state reports it.
fn primary(place: &ShardPlace, me: NodeId) -> Option<NodeId> {
    let local = place.local.as_ref().map(|shard| shard.state().borrow().clone());
    match local {
        Some(CopyState::Primary { .. } | CopyState::Taking { .. }) => Some(me),
        Some(CopyState::Follower { primary: Some(node) }) => Some(node),
        _ => place.primary,
    }
}
