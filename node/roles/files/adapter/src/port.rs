//! The actor that owns this node's S3 server. The port opens as soon as any app has a bucket,
//! whether or not a replica is here.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use rung_control_plane::State;
use rung_control_plane::state::{AppRecord, DatabaseRecord, StoreKind};
use rung_host::machine::limits::NodeLimits;
use rung_proto::Failure;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_s3::{BucketConfig, Limits, Server, ServerConfig, ServerError, Site};

use crate::secrets::{self, Secrets};
use crate::{FilesRole, S3_PORT};

/// For a port that is in use, and for secrets that no voter returned.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long requests may take to finish when the server stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The same after a crash, when new clients are waiting for the next server.
const CRASH_STOP_TIMEOUT: Duration = Duration::from_secs(1);

pub fn spec(role: Arc<FilesRole>) -> ChildSpec {
    ChildSpec::actor("s3", move |cx| {
        cx.watch(role.host.control.watch_state(), || Message::Reconcile);
        cx.notify(Message::Reconcile);
        let retry = cx.timer(|| Message::Reconcile);
        S3Port { role: Arc::clone(&role), secrets: Secrets::new(), is_fetching: false, retry }
    })
}

enum Message {
    Reconcile,
    Fetched(Result<Secrets, Failure>),
}

struct S3Port {
    role: Arc<FilesRole>,
    secrets: Secrets,
    is_fetching: bool,
    retry: Timer,
}

pub fn max_connections(limits: &NodeLimits) -> usize {
    limits.store_connections(Limits::default().connections)
}

impl Actor for S3Port {
    type Message = Message;

    async fn started(&mut self, _: &Context<Message>) -> TaskResult {
        self.secrets = secrets::load(&self.role.host).await;
        Ok(())
    }

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        if let Message::Fetched(result) = message {
            self.is_fetching = false;
            match result {
                Ok(secrets) => self.secrets = secrets,
                Err(failure) => {
                    tracing::debug!(%failure, "the keys of buckets are not available yet");
                    self.retry.set(RETRY_DELAY);
                }
            }
        }
        let state = self.role.host.control.state();
        let apps = || state.stores(StoreKind::Files).map(DatabaseRecord::owner);
        if !self.retry.is_set() {
            self.fetch_secrets(apps().flat_map(|app| secrets::names(&state, app)).collect(), cx);
            if self.role.port.server().is_none() && apps().next().is_some() {
                self.listen().await?;
            } else if self.role.port.server().is_none() {
                self.role.port.keep(None);
            }
        }
        if let Some(server) = self.role.port.server() {
            server.set_buckets(apps().map(|app| self.config(app, &state)).collect());
        }
        Ok(())
    }

    async fn stopping(&mut self, cx: &Context<Message>) {
        if let Some(server) = self.role.port.take().await {
            server.stop(if cx.is_stopping() { STOP_TIMEOUT } else { CRASH_STOP_TIMEOUT }).await;
        }
    }
}

impl S3Port {
    fn fetch_secrets(&mut self, names: Vec<String>, cx: &Context<Message>) {
        let missing = names.iter().filter(|name| !self.secrets.contains_key(*name));
        let missing: Vec<String> = missing.cloned().collect();
        if !missing.is_empty() && !self.is_fetching {
            self.is_fetching = true;
            let mut known = self.secrets.clone();
            known.retain(|name, _| names.contains(name));
            cx.pipe(
                secrets::fetch(Arc::clone(&self.role.host), known, missing).map(Message::Fetched),
            );
        }
    }

    async fn listen(&self) -> Result<(), ServerError> {
        let host = &self.role.host;
        let config = ServerConfig {
            listen: S3_PORT.address(&host.settings),
            threads: host.limits.data_threads,
            spool: host.data.join("bodies-s3"),
            limits: Limits { connections: max_connections(&host.limits), ..Limits::default() },
        };
        match Server::start(config) {
            Ok(server) => drop(self.role.port.keep(Some(Arc::new(server)))),
            Err(ServerError::Listen { address, source }) => {
                self.role.port.report_closed(address, source.to_string()).await;
                self.retry.set(RETRY_DELAY);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// The bucket of a removed app stays reachable, but only with its key.
    fn config(&self, name: &str, state: &State) -> BucketConfig {
        let app = state.apps.get(name);
        let section = app.and_then(AppRecord::bucket);
        let mut keys =
            secrets::names(state, name).into_iter().map(|it| self.secrets.get(&it).cloned());
        BucketConfig {
            name: name.to_owned(),
            secret: keys.next().flatten(),
            other_secrets: keys.collect(),
            bucket: self.role.files.bucket(name),
            public: section.map(|it| it.public.clone()).unwrap_or_default(),
            honor_private_acl: section.is_some_and(|it| it.honor_private_acl == Some(true)),
            domains: app.map(AppRecord::bucket_domains).unwrap_or_default(),
            origins: app
                .into_iter()
                .flat_map(|app| {
                    let listed = app.bucket().into_iter().flat_map(|it| it.origins.clone());
                    app.site_hosts().into_iter().chain(listed)
                })
                .collect(),
            site: app
                .and_then(AppRecord::shared_static)
                .map(|(path, prefix)| Site { path, prefix }),
        }
    }
}
