//! Request counters for each release of an app.
//!
//! The counters of an instance disappear with it. These outlive a deploy or rollback, so that the
//! last errors of a bad release are neither lost nor attributed to its successor.

use std::collections::BTreeMap;
use std::sync::Arc;

use rung_proto::InstanceId;

use crate::config::table::{AppRoute, Rollout};
use crate::state::metrics::{Counters, ReleaseMetrics, RequestMetrics};

/// How long counters are still reported after the last table and request that used them.
const LINGER_MS: u64 = 120_000;

#[derive(Debug, Default)]
pub(crate) struct Release {
    pub number: u32,
    /// For each thread.
    pub counters: Box<[Counters]>,
}

/// The releases of one app in one table.
#[derive(Debug, Default)]
pub(crate) struct Releases {
    current: Arc<Release>,
    /// The instances of other releases. Empty except during a deploy.
    others: BTreeMap<InstanceId, Arc<Release>>,
    pub rollout: Rollout,
}

impl Releases {
    /// The release of an instance. A request that reached no instance belongs to the current one.
    pub fn of(&self, instance: Option<InstanceId>) -> &Release {
        instance.and_then(|id| self.others.get(&id)).unwrap_or(&self.current)
    }

    /// Whether an instance runs the release or the variables that are being watched.
    pub fn is_incoming(&self, instance: InstanceId) -> bool {
        self.rollout.incoming.contains(&instance)
    }
}

/// The counters of all releases, carried from table to table.
#[derive(Default)]
pub(crate) struct KnownReleases {
    /// By app and number, with the time since which nothing uses the release.
    releases: BTreeMap<(String, u32), (Arc<Release>, Option<u64>)>,
}

impl KnownReleases {
    /// A route to a bucket has no releases.
    pub fn for_route(&mut self, route: &AppRoute, threads: usize) -> Releases {
        let new = |number| {
            Arc::new(Release {
                number,
                counters: (0..threads).map(|_| Counters::default()).collect(),
            })
        };
        if route.bucket_of.is_some() {
            return Releases { current: new(0), ..Releases::default() };
        }
        let mut known = |number: u32| {
            let entry = self.releases.entry((route.name.clone(), number));
            let (release, unused_ms) = entry.or_insert_with(|| (new(number), None));
            *unused_ms = None;
            Arc::clone(release)
        };
        let others = route.instance_releases.iter().filter(|(_, it)| **it != route.release);
        let others = others.map(|(id, number)| (*id, known(*number))).collect();
        Releases { current: known(route.release), others, rollout: route.rollout.clone() }
    }

    pub fn expire(&mut self, now_ms: u64) {
        self.releases.retain(|_, (release, unused_ms)| {
            Arc::strong_count(release) > 1 || now_ms < *unused_ms.get_or_insert(now_ms) + LINGER_MS
        });
    }

    pub fn metrics(&self) -> Vec<ReleaseMetrics> {
        let all = self.releases.iter().map(|((app, _), (release, _))| ReleaseMetrics {
            app: app.clone(),
            release: release.number,
            requests: RequestMetrics::of(&release.counters, 0),
        });
        all.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(release: u32, instances: &[(u64, u32)]) -> AppRoute {
        let instance_releases = instances.iter().map(|(id, it)| (InstanceId(*id), *it)).collect();
        AppRoute { release, instance_releases, ..AppRoute::new("shop", Vec::new(), Vec::new()) }
    }

    fn errors(known: &KnownReleases) -> Vec<(u32, u64)> {
        known.metrics().iter().map(|it| (it.release, it.requests.by_status[5])).collect()
    }

    #[test]
    fn the_errors_of_a_release_are_reported_after_its_rollback() {
        let mut known = KnownReleases::default();
        let deploying = known.for_route(&route(1, &[(10, 1), (11, 2)]), 1);
        for instance in [Some(11), Some(11), Some(10), None, None] {
            deploying.of(instance.map(InstanceId)).counters[0].request(500, 1, 0, 0);
        }
        let _rolled_back = known.for_route(&route(1, &[(10, 1)]), 1);
        // A request that is still in flight holds the old table.
        known.expire(LINGER_MS * 2);
        drop(deploying);
        known.expire(LINGER_MS * 3);
        known.expire(LINGER_MS * 4 - 1);
        assert_eq!(errors(&known), [(1, 3), (2, 2)]);
        known.expire(LINGER_MS * 4);
        assert_eq!(errors(&known), [(1, 3)]);
    }
}
