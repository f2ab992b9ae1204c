//! The actor that publishes this node's unsaved files, and expires and evicts the retained ones.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_api::soft::UnsavedFiles;
use rung_control_plane::State;
use rung_control_plane::queries::own_files;
use rung_host::Host;
use rung_host::cluster::protocol::LeaderRequest;
use rung_host::machine::clock::now_ms;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_web::retained::{self, InstanceFiles};
use rung_web::unsaved::FULL_SCAN;

use crate::unsaved::report;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between scans of running instances grows with the entries that the last one read.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
const MAX_INTERVAL: Duration = Duration::from_secs(600);
const INTERVAL_PER_ENTRY: Duration = Duration::from_millis(50);
const MAX_ENTRIES: usize = 5000;
/// Limits the size of the soft state.
const MAX_REPORTS: usize = 32;
const MAX_RETAINED_PER_APP: usize = 20;
/// Evicting less than this would not relieve a full disk.
const MIN_EVICTED_BYTES: u64 = 1 << 20;

struct Poll;

struct Retention {
    host: Arc<Host>,
    timer: Timer,
    inventory: Inventory,
}

#[derive(Default)]
struct Inventory {
    running: Vec<UnsavedFiles>,
    next_scan: Option<Instant>,
    /// By name, with their sizes. Each is scanned again only after a successor has taken its data.
    stopped: BTreeMap<String, (UnsavedFiles, u64)>,
    /// Those whose data a successor may still take.
    inheritable: BTreeSet<String>,
    /// Those that have nothing left to delete for a full disk.
    shrunk: BTreeSet<String>,
}

pub fn spec(host: Arc<Host>) -> ChildSpec {
    let create = move |cx: &Context<Poll>| {
        cx.watch(host.control.watch_state(), || Poll);
        cx.notify(Poll);
        Retention {
            host: Arc::clone(&host),
            timer: cx.timer(|| Poll),
            inventory: Inventory::default(),
        }
    };
    ChildSpec::actor("retention", create).never_give_up()
}

impl Actor for Retention {
    type Message = Poll;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, _: Poll, _: &Context<Poll>) -> TaskResult {
        let (host, mut inventory) = (Arc::clone(&self.host), std::mem::take(&mut self.inventory));
        let work = move || (inventory.update(&host), inventory);
        let (evicted, inventory) = tokio::task::spawn_blocking(work).await?;
        self.inventory = inventory;
        for files in evicted {
            let (node, app) = (self.host.name().to_owned(), files.app().to_owned());
            let (name, is_evicted) = (files.name(), files.is_evicted());
            let rest = if is_evicted { "" } else { ", except for its data" };
            let message = format!("{node} deleted web/retained/{name} early to free space{rest}");
            let event =
                LeaderRequest::RecordEvent { kind: "files-evicted".into(), message, node, app };
            if self.host.ask_leader(&event).await.is_err() {
                break;
            }
            if is_evicted {
                tokio::task::spawn_blocking(move || files.remove()).await?;
            }
        }
        self.timer.set_tick(POLL_INTERVAL);
        Ok(())
    }
}

impl Inventory {
    /// Returns the evictions to report. Blocks.
    fn update(&mut self, host: &Host) -> Vec<InstanceFiles> {
        let base = host.data.join("web");
        let (mut stopped, state) = (retained::stopped(&base), host.control.state());
        // The state that the node cached before its start may lack an app.
        let is_fresh =
            state.nodes.get(&host.id).is_some_and(|it| it.incarnation == host.incarnation);
        let is_awaited = |it: &InstanceFiles| {
            let app = state.apps.get(it.app());
            let oldest =
                app.and_then(|app| own_files::oldest_owner(app, it.process(), host.id, &state));
            it.is_inheritable() && (!is_fresh || oldest.is_some_and(|id| id <= it.instance()))
        };
        let is_over = |it: &mut InstanceFiles| {
            it.expires_ms <= Some(now_ms()) && !is_being_adopted(it, &state) && !is_awaited(it)
                || !state.apps.contains_key(it.app())
        };
        if is_fresh {
            stopped.extract_if(.., is_over).for_each(|it| it.remove());
        }
        let mut evicted = Vec::from_iter(stopped.extract_if(.., |it| it.is_evicted()));
        let inheritable = stopped.iter().filter(|it| it.is_inheritable());
        let inheritable = BTreeSet::from_iter(inheritable.map(|it| it.name().to_owned()));
        self.stopped.retain(|name, _| {
            stopped.iter().any(|it| it.name() == name)
                && inheritable.contains(name) == self.inheritable.contains(name)
        });
        self.inheritable = inheritable;
        self.shrunk.retain(|name| self.stopped.contains_key(name));
        for it in &stopped {
            self.stopped.entry(it.name().to_owned()).or_insert_with(|| {
                self.next_scan = None;
                (report(host.name(), it, it.scan(FULL_SCAN), &[], &state), it.size())
            });
        }
        stopped.retain(|it| !is_being_adopted(it, &state));
        let size = |it: &InstanceFiles| self.stopped[it.name()].1;
        stopped.sort_by_key(|it| Reverse((size(it), it.expires_ms)));
        let mut counts = BTreeMap::<String, usize>::new();
        for it in stopped {
            // The smallest are surplus, so that a crash loop cannot displace the real data.
            let count = counts.entry(it.app().to_owned()).or_default();
            *count += 1;
            let is_full = || retained::space(&base).is_ok_and(|(free, reserve)| free < reserve);
            if *count > MAX_RETAINED_PER_APP && !is_awaited(&it) {
                it.evict();
            } else if size(&it) >= MIN_EVICTED_BYTES
                && is_full()
                && self.shrunk.insert(it.name().to_owned())
            {
                let before = it.size();
                it.shrink(is_awaited(&it));
                // The next pass reports a complete eviction.
                if !it.is_evicted() && it.size() < before {
                    evicted.push(it);
                }
            }
        }
        self.publish(host, &state);
        evicted
    }

    fn publish(&mut self, host: &Host, state: &State) {
        if self.next_scan.is_none_or(|due| due <= Instant::now()) {
            let mut interval = MIN_INTERVAL;
            let reports = retained::running(&host.data.join("web")).into_iter().map(|it| {
                let scan = it.scan(MAX_ENTRIES);
                interval += INTERVAL_PER_ENTRY * scan.visited as u32;
                report(host.name(), &it, scan, &[], state)
            });
            self.running = reports.filter(|it| it.count > 0 || !it.inherited.is_empty()).collect();
            self.next_scan = Some(Instant::now() + interval.min(MAX_INTERVAL));
        }
        let stopped = self.stopped.values();
        let mut all = Vec::from_iter(self.running.iter().chain(stopped.map(|it| &it.0)).cloned());
        all.sort_by_key(|it| (!it.has_data, it.expires_ms.map(Reverse)));
        all.truncate(MAX_REPORTS);
        if host.soft.mine().unsaved != all {
            host.soft.update(|mine| mine.unsaved = all);
        }
    }
}

fn is_being_adopted(files: &InstanceFiles, state: &State) -> bool {
    let Some(app) = state.apps.get(files.app()) else { return false };
    let newest = app.releases.last_key_value().filter(|(number, _)| Some(**number) != app.current);
    let id = newest.and_then(|(_, release)| release.manifest.adopted_files());
    let mut running = state.operations.values().filter(|it| !it.state.is_finished());
    id.is_some_and(|id| id.ends_with(files.name())) && running.any(|it| it.kind == "deploy")
}
