//! The actor that configures the engine from the control state, supervises an actor for each local
//! replica, and reports their status to the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use rung_api::soft::BucketStatus;
use rung_control_plane::State;
use rung_control_plane::state::{AppRecord, DatabaseRecord, StoreKind};
use rung_files::BucketSettings;
use rung_host::cluster::soft_state::Urgency;
use rung_proto::GroupId;
use rung_runtime::{Actor, Child, ChildSpec, Context, TaskResult, Timer};
use rung_shard::{Directory, Shard};
use tokio::sync::watch;

use crate::{FilesRole, cleanup};

const REPORT_INTERVAL: Duration = Duration::from_millis(250);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);

pub fn spec(role: Arc<FilesRole>) -> ChildSpec {
    ChildSpec::actor("buckets", move |cx| {
        let stores = role.storage.directory(StoreKind::Files);
        cx.watch(stores.clone(), || Message::Changed);
        cx.watch(role.host.control.watch_state(), || Message::Changed);
        cx.notify(Message::Changed);
        Buckets {
            role: Arc::clone(&role),
            stores,
            settings: None,
            replicas: BTreeMap::new(),
            without_tails: BTreeSet::new(),
            report: cx.timer(|| Message::Report),
            cleanup: cx.timer(|| Message::CleanUp),
            is_cleaning: false,
            changed_while_cleaning: false,
        }
    })
}

enum Message {
    Changed,
    StatusChanged,
    Report,
    CleanUp,
    CleanedUp(cleanup::Outcome),
}

struct Buckets {
    role: Arc<FilesRole>,
    stores: watch::Receiver<Arc<Directory>>,
    /// What the engine was last told, by app.
    settings: Option<BTreeMap<String, BucketSettings>>,
    replicas: BTreeMap<String, Replica>,
    without_tails: BTreeSet<GroupId>,
    report: Timer,
    cleanup: Timer,
    is_cleaning: bool,
    changed_while_cleaning: bool,
}

struct Replica {
    shard: Shard,
    status: watch::Receiver<BucketStatus>,
    _actor: Child,
}

impl Actor for Buckets {
    type Message = Message;

    async fn handle(&mut self, message: Message, cx: &Context<Message>) -> TaskResult {
        match message {
            Message::Changed => self.reconcile(cx),
            Message::StatusChanged => self.report.set_tick(REPORT_INTERVAL),
            Message::Report => self.publish(),
            Message::CleanUp if self.is_cleaning => self.changed_while_cleaning = true,
            Message::CleanUp => {
                self.is_cleaning = true;
                cx.pipe(cleanup::run(Arc::clone(&self.role)).map(Message::CleanedUp));
            }
            Message::CleanedUp(outcome) => {
                (self.without_tails, self.is_cleaning) = (outcome.without_tails, false);
                if std::mem::take(&mut self.changed_while_cleaning) {
                    self.cleanup.set(Duration::ZERO);
                } else if outcome.has_leftovers
                    || self.settings.as_ref().is_some_and(|buckets| !buckets.is_empty())
                {
                    self.cleanup.set_at_most(CLEANUP_INTERVAL);
                }
                self.reconcile(cx);
            }
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<Message>) {
        self.replicas.clear();
        self.publish();
    }
}

impl Buckets {
    fn reconcile(&mut self, cx: &Context<Message>) {
        let state = self.role.host.control.state();
        let stores = state.stores(StoreKind::Files);
        let settings: BTreeMap<_, _> = stores
            .filter_map(|store| Some((store.owner().to_owned(), self.settings_of(store, &state)?)))
            .collect();
        if self.settings.as_ref() != Some(&settings) {
            self.role.files.set_buckets(settings.clone());
            self.settings = Some(settings);
            self.cleanup.set_at_most(Duration::ZERO);
        }

        let directory = self.stores.borrow().clone();
        let local = |app: &str| {
            let store = directory.databases.get(&StoreKind::Files.name_for(app))?;
            store.shards.get(&0)?.local.as_ref()
        };
        self.replicas.retain(|app, replica| local(app) == Some(&replica.shard));
        for app in state.stores(StoreKind::Files).map(DatabaseRecord::owner) {
            if !self.replicas.contains_key(app)
                && let Some(shard) = local(app)
                && let Some((status, actor)) = self.role.files.replica(app, shard.clone())
            {
                cx.watch(status.clone(), || Message::StatusChanged);
                let replica = Replica { shard: shard.clone(), status, _actor: cx.child(actor) };
                self.replicas.insert(app.to_owned(), replica);
            }
        }
        self.publish();
    }

    fn settings_of(&self, store: &DatabaseRecord, state: &State) -> Option<BucketSettings> {
        let shard = store.shards.get(&0)?;
        let may_have_tails =
            !shard.retired.is_empty() && !self.without_tails.contains(&shard.group);
        Some(BucketSettings {
            identity: store.created_ms,
            group: shard.group,
            quota: state.apps.get(store.owner()).and_then(AppRecord::bucket_quota),
            hold: shard.recovery.is_some() || may_have_tails,
            offsite: state.backup.is_some(),
        })
    }

    fn publish(&self) {
        let statuses: Vec<_> =
            self.replicas.values().map(|it| it.status.borrow().clone()).collect();
        let soft = &self.role.host.soft;
        let old = &soft.mine().buckets;
        if *old != statuses {
            let urgency = Urgency::of(old, &statuses, |it| {
                (&it.app, it.complete_through.is_some(), it.missing > it.unavailable, &it.problem)
            });
            soft.report(urgency, |mine| mine.buckets = statuses);
        }
    }
}
