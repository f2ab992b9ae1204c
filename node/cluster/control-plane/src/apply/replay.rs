//! What the entries of old control logs do, and the migrations from each format to the next.
//!
//! A log can begin at format 1 whatever the cluster's format is now, and voters replay it from
//! different snapshots, beside voters of the previous release. An entry must therefore have the
//! same effect forever: nothing here may change, or be deleted when its format is no longer live.
//! `node/host/host/tests/replay.rs` checks this with the logs of all releases.
//!
//! Each constant is the first format with a behavior. `state/limits.rs` and
//! [`store_variables`] have further conditions, which the planner shares.

use std::collections::BTreeSet;

use rung_proto::Role;

use super::Attempt;
use super::processes::web_scale;
use crate::state::certificate_chains::{has_private_key, only_certificates};
use crate::state::rules::rules;
use crate::state::{AppRecord, Pin, Update, formats, store_variables};

/// A range of web instances is autoscaled.
pub(super) const WEB_RANGES: u32 = 2;
/// An app records that the autoscaler chose its number of processes.
pub(super) const AUTOSCALED_FLAG: u32 = 8;
/// Certificate chains contain no private keys.
const CLEAN_CHAINS: u32 = 8;
/// Name servers keep their numbers.
pub(super) const NAME_SERVER_NUMBERS: u32 = 11;
/// The removal of an app purges its cached responses.
pub(super) const PURGE_ON_REMOVAL: u32 = 11;
/// Replaced variables are retained, to be masked in logs.
pub(super) const FORMER_ENV: u32 = 14;
/// An app records who deployed each release.
pub(super) const RELEASE_HISTORY: u32 = 14;
/// The scheduler places replicas, and public roles have homes.
pub(super) const SCHEDULER: u32 = 15;
/// Each app has a share of the finished runs and operations.
pub(super) const HISTORY_SHARES: u32 = 16;
/// A release records the format in which it was deployed.
pub(super) const RELEASE_FORMATS: u32 = 18;
/// The hosts of removed previews are retained.
pub(super) const GONE_HOSTS: u32 = 18;
/// Generated variables are retained with an app's data.
pub(super) const RETAINED_ENV: u32 = 18;
/// A volume counts its failed moves.
pub(super) const VOLUME_BACKOFF: u32 = 18;
/// A release records whether its manifest specifies the cache's scope.
pub(super) const CACHE_SCOPES: u32 = 19;
/// An app has a home, and current reads, by default.
const HOMES: u32 = 19;
/// A project's failed deploy keeps the images that have started.
pub(super) const STARTED_IMAGES: u32 = 20;
/// The static files of a rolled-back rollout are retained.
pub(super) const ROLLED_BACK_FILES: u32 = 22;
/// A raise leaves the scaling of web processes alone.
const STABLE_RANGES: u32 = 22;

impl Attempt<'_> {
    /// Runs the migrations of all formats after the current one, up to `format`.
    pub(super) fn raise_format(&mut self, format: u32) {
        if format <= self.machine.state.format {
            return;
        }
        let reached = self.machine.state.format + 1..=format;
        if reached.contains(&SCHEDULER) {
            self.count_pinned_replicas();
        }
        if reached.contains(&HOMES) {
            self.keep_local_defaults();
        }
        self.enter_format(format);
        if reached.contains(&store_variables::FORMAT) {
            for app in Vec::from_iter(self.machine.state.apps.keys().cloned()) {
                self.settle_legacy_stores(&app);
            }
        }
        if reached.contains(&store_variables::FIXED_FORMAT) {
            self.fix_stores();
        }
        let message = format!("raised the cluster format to {format}, which every node supports");
        self.event("format", message, None, None);
    }

    /// Sets the format of a new or an upgraded cluster, and adds the roles that it introduced.
    pub(super) fn enter_format(&mut self, format: u32) {
        let before = self.machine.state.format;
        self.put(Update::Format(format));
        if before < CLEAN_CHAINS && format >= CLEAN_CHAINS {
            self.remove_keys_from_chains();
        }
        for (role, record) in formats::new_roles(before, format) {
            self.put(Update::Role(role, record));
        }
        if before < WEB_RANGES || format < STABLE_RANGES {
            for mut app in (*self.machine.state.apps).clone().into_values() {
                take_over_ranges(&mut app, format);
                self.put_app(app);
            }
        }
        for mut node in self.machine.state.nodes.clone().into_values() {
            let pins = node.pins.clone();
            formats::complete_pins(&mut node.pins, format);
            if node.pins != pins {
                self.put_node(node);
            }
        }
    }

    /// Removes the private keys that earlier formats stored in chains.
    fn remove_keys_from_chains(&mut self) {
        let mut records = self.machine.state.certificates.clone();
        let mut taken: BTreeSet<u64> = records.values().map(|record| record.version).collect();
        for (domain, record) in records.iter_mut() {
            let exposed = record.issued.as_mut().filter(|issued| has_private_key(&issued.chain));
            let Some(issued) = exposed else { continue };
            issued.chain = only_certificates(&issued.chain);
            record.key_was_exposed = true;
            // Balancers name their files by the version, and rewrite them for a new one. It must
            // differ from every other, also from the indexes of future entries.
            record.version = (1..=self.index).rev().find(|it| taken.insert(*it)).unwrap_or(0);
            self.put(Update::Certificate(domain.clone(), Some(Box::new(record.clone()))));
        }
    }

    /// Before the scheduler's format, each node with a pinned store role had a replica, even beyond
    /// the wanted count. Raising the count keeps these replicas.
    fn count_pinned_replicas(&mut self) {
        for role in Role::ALL.into_iter().filter(|role| rules(*role).holds_copies) {
            let state = &self.machine.state;
            let mut record = state.role(role);
            let owners = record.owners.keys();
            let pinned =
                owners.filter(|node| state.pin(**node, role) == Some(Pin::Include)).count();
            if pinned > record.want as usize {
                record.want = pinned as u32;
                self.put(Update::Role(role, record));
            }
        }
    }

    /// Marks the apps whose processes and replicas are in several data centers.
    fn keep_local_defaults(&mut self) {
        let state = &self.machine.state;
        let spans = |app: &&AppRecord| {
            let stores = state.databases.values().filter(|store| store.owner() == app.name);
            let replicas = stores.flat_map(|store| {
                let shards = store.shards.values();
                let placed: Vec<_> = shards.flat_map(|it| it.placement.staying()).collect();
                // Until the scheduler has placed a store, every owner of its role has a replica.
                let owners = || state.role(store.kind.role()).owners.into_keys().collect();
                if placed.is_empty() { owners() } else { placed }
            });
            let nodes = state.instances_of(&app.name).map(|it| it.node).chain(replicas);
            let mut dcs = nodes.filter_map(|node| Some(&state.nodes.get(&node)?.dc));
            dcs.next().is_some_and(|first| dcs.any(|dc| dc != first))
        };
        let apps: Vec<AppRecord> = state.apps.values().filter(spans).cloned().collect();
        for app in apps {
            self.put_app(AppRecord { keeps_local_defaults: true, ..app });
        }
    }
}

/// Autoscales the web processes in the manifest's range, unless an operator has set their number.
fn take_over_ranges(app: &mut AppRecord, format: u32) {
    let manifest = app.manifest().filter(|manifest| manifest.web.instances.min == app.web);
    app.web_scale = manifest.and_then(|manifest| web_scale(manifest, format));
}
