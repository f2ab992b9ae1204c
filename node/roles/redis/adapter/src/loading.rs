//! Replicas that have their log but are still loading it into memory, as after a restart.

use rung_api::DatabaseShard;
use rung_api::soft::RedisStatus;
use rung_control_plane::{State, View};
use rung_proto::NodeId;

/// Loading less than this is faster than another change of the primary.
const MIN_REMAINING_BYTES: u64 = 32 << 20;
const SERVING: &str = "serving";

/// What each node that is up reports about its replica of one app.
pub struct Reports<'a>(Vec<(NodeId, &'a str, &'a RedisStatus)>);

impl<'a> Reports<'a> {
    pub fn new(app: &str, state: &'a State, view: &'a View) -> Self {
        let nodes = state.nodes.values().filter(|node| view.is_up(node.id));
        let reports = nodes.filter_map(|node| {
            let status = view.soft.get(&node.id)?.redis.iter().find(|it| it.app == app)?;
            Some((node.id, node.name.as_str(), status))
        });
        Self(reports.collect())
    }

    fn loaded(&self, node: &str) -> Option<(NodeId, &RedisStatus)> {
        let (id, _, status) = self.0.iter().find(|(_, name, _)| *name == node)?;
        (!status.loading && status.problem.is_none()).then_some((*id, status))
    }

    /// A replica serves only once it could take over without a delay.
    pub fn correct(&self, mut store: DatabaseShard) -> DatabaseShard {
        for replica in &mut store.replicas {
            if replica.state == SERVING && self.loaded(&replica.node).is_none() {
                "catching-up".clone_into(&mut replica.state);
            }
        }
        store
    }

    /// The replica that should replace a primary that was elected while it was loading.
    pub fn successor(&self, primary: &RedisStatus, store: &DatabaseShard) -> Option<NodeId> {
        let voters = store.replicas.iter().filter(|it| it.votes && it.state == SERVING);
        let mut loaded = voters.filter_map(|replica| self.loaded(&replica.node));
        // A node that reports to be the primary is the one that has just failed.
        let (node, _) = loaded.find(|(_, status)| {
            primary.loading && !status.primary && status.bytes > primary.bytes + MIN_REMAINING_BYTES
        })?;
        Some(node)
    }
}

#[cfg(test)]
mod tests {
    use rung_api::DatabaseReplica;

    use super::*;

    fn status(loading: bool, mib: u64) -> RedisStatus {
        RedisStatus { loading, bytes: mib << 20, ..RedisStatus::default() }
    }

    fn store(voters: &[&str]) -> DatabaseShard {
        let replica = |node: &str| DatabaseReplica {
            node: node.to_owned(),
            state: SERVING.to_owned(),
            votes: voters.contains(&node),
            lag_ms: None,
            position: 0,
            problem: None,
        };
        DatabaseShard {
            want: 0,
            placed: Vec::new(),
            database: "redis/app".to_owned(),
            engine: Default::default(),
            shard: 0,
            epoch: 1,
            primary: None,
            position: 0,
            replicas: ["dead", "loading", "silent", "loaded"].map(replica).into(),
            witness: None,
            archive: None,
            scrub: None,
        }
    }

    #[test]
    fn only_a_loaded_voter_replaces_a_primary_that_has_much_to_load() {
        let dead = RedisStatus { primary: true, ..status(false, 1000) };
        let (loading, loaded) = (status(true, 900), status(false, 1000));
        let reports = Reports(vec![
            (NodeId(1), "dead", &dead),
            (NodeId(2), "loading", &loading),
            (NodeId(3), "loaded", &loaded),
        ]);
        let all = store(&["dead", "loading", "silent", "loaded"]);
        assert_eq!(reports.successor(&status(true, 100), &all), Some(NodeId(3)));
        assert_eq!(reports.successor(&status(true, 990), &all), None);
        assert_eq!(reports.successor(&status(false, 100), &all), None);
        assert_eq!(reports.successor(&status(true, 100), &store(&["dead", "loading"])), None);
        let states: Vec<_> = reports.correct(all).replicas.into_iter().map(|it| it.state).collect();
        assert_eq!(states, [SERVING, "catching-up", "catching-up", SERVING]);
    }
}
