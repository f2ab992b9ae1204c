//! The actor that gives a replica an endpoint for each shard of its database.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rung_control_plane::state::DatabaseRecord;
use rung_host::Host;
use rung_postgres::citus::{Endpoint, Login, QuorumBarrier, Route, Router};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::net::UnixListener;
use tokio::task::{AbortHandle, JoinSet};

use crate::member::Member;
use crate::member::handle::Replicas;

const RETRY_DELAY: Duration = Duration::from_millis(200);

pub fn spec(replicas: &Replicas, database: &DatabaseRecord, member: &Member) -> ChildSpec {
    let (replicas, member) = (replicas.clone(), member.clone());
    let source = Arc::new(Source { replicas, member, store: database.name.clone() });
    let create = move |cx: &Context<Reconcile>| {
        cx.watch(source.replicas.host.control.watch_state(), || Reconcile);
        cx.notify(Reconcile);
        Endpoints {
            source: Arc::clone(&source),
            barrier: Arc::default(),
            listeners: BTreeMap::new(),
            retry: cx.timer(|| Reconcile),
        }
    };
    ChildSpec::actor("endpoints", create).never_give_up()
}

/// The replica whose server opens the connections.
struct Source {
    replicas: Replicas,
    member: Member,
    store: String,
}

impl Router for Source {
    fn connect(&self, shard: u32, login: Login) -> BoxFuture<'_, io::Result<Route>> {
        Box::pin(async move {
            let group = self.member.group.id();
            let route =
                super::route::connect(&self.replicas, &self.store, shard, login, Some(group))
                    .await?;
            // After a restore, the name belongs to other groups, which this server must not change.
            let state = self.replicas.host.control.state();
            let store = state.databases.get(&self.store);
            match store.is_some_and(|it| it.shards.values().any(|shard| shard.group == group)) {
                true => Ok(route),
                false => Err(io::Error::other("this server no longer belongs to the database")),
            }
        })
    }

    fn is_primary(&self) -> bool {
        self.member.is_primary() && self.member.lease.holds()
    }
}

struct Reconcile;

struct Endpoints {
    source: Arc<Source>,
    barrier: Arc<QuorumBarrier>,
    listeners: BTreeMap<u32, AbortHandle>,
    retry: Timer,
}

impl Actor for Endpoints {
    type Message = Reconcile;

    async fn handle(&mut self, _: Reconcile, cx: &Context<Reconcile>) -> TaskResult {
        let host = &self.source.replicas.host;
        let state = host.control.state();
        let Some(database) = state.databases.get(&self.source.store) else { return Ok(()) };
        let mut previous = std::mem::take(&mut self.listeners);
        for shard in database.shards.keys().copied() {
            if let Some(listener) = previous.remove(&shard) {
                self.listeners.insert(shard, listener);
                continue;
            }
            let (home, router) = (self.source.member.home.clone(), Arc::clone(&self.source));
            let endpoint = Endpoint {
                home,
                database: database.owner().to_owned(),
                shard,
                router,
                barrier: Arc::clone(&self.barrier),
            };
            let binding = endpoint.clone();
            match tokio::task::spawn_blocking(move || binding.listen()).await? {
                Ok(listener) => {
                    self.listeners
                        .insert(shard, cx.spawn(accept(Arc::clone(host), listener, endpoint)));
                }
                Err(problem) => {
                    tracing::debug!(role = "db", shard, %problem, "an endpoint is not bound yet");
                    self.retry.set(RETRY_DELAY);
                }
            }
        }
        previous.values().for_each(AbortHandle::abort);
        Ok(())
    }
}

/// Citus limits its connections to each shard to `max_connections`.
async fn accept(host: Arc<Host>, listener: UnixListener, endpoint: Endpoint) {
    let (mut connections, shard) = (JoinSet::new(), endpoint.shard);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((client, _)) => {
                    let connection = Box::pin(endpoint.clone().serve(client));
                    connections.spawn_on(connection, &host.mesh.data_runtime());
                }
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            },
            Some(ended) = connections.join_next() => if let Ok(Err(error)) = ended {
                tracing::debug!(role = "db", shard, %error, "closed a connection to a shard");
            },
        }
    }
}
