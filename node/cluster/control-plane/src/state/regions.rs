//! Which data centers are distant from each other, and what follows for an app's home.

use std::collections::{BTreeMap, BTreeSet};

use rung_bundle::Serve;
use rung_proto::{InstanceId, NodeId};
use serde::{Deserialize, Serialize};

use super::{AppRecord, State};

/// Two data centers, in alphabetical order.
pub type DcPair = (String, String);

/// Data centers count as near until a measurement or an operator separates them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Regions {
    pub distant: BTreeSet<DcPair>,
    /// Set by `ctl dc region`. Between two named data centers, measurements are ignored.
    pub names: BTreeMap<String, String>,
}

impl Regions {
    pub fn is_empty(&self) -> bool {
        self.distant.is_empty() && self.names.is_empty()
    }

    pub fn pair(one: &str, other: &str) -> DcPair {
        (one.min(other).to_owned(), one.max(other).to_owned())
    }

    pub fn are_near(&self, one: &str, other: &str) -> bool {
        match self.names.get(one).zip(self.names.get(other)) {
            Some((one, other)) => one == other,
            None if self.distant.is_empty() || one == other => true,
            None => !self.distant.contains(&Self::pair(one, other)),
        }
    }
}

/// An app's preferred home, and the progress of a move to another home.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Relocation {
    /// Set only by `ctl app home`.
    pub preferred: Option<String>,
    /// The preferred home or that of a pinned primary, while the app could run there but does not.
    pub destination: Option<(String, MovePhase)>,
    /// Since when only another region can have both the primary and the requests.
    pub unusable_since_ms: Option<u64>,
    /// When the latest automatic return began.
    pub returned_ms: Option<u64>,
    /// The number of consecutive returns that another outage followed.
    pub flaps: u32,
}

/// The steps of a planned move. After the last one, the home changes and the primaries follow.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MovePhase {
    /// A link to the destination is cut, or its replicas are down.
    Blocked,
    /// The destination must stay healthy for some time.
    Waiting { since_ms: u64 },
    /// Each shard gets a voter there.
    Copying,
    /// The web instances start there.
    Starting,
}

impl Relocation {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the passing of time alone can change it.
    pub fn has_timer(&self) -> bool {
        self.unusable_since_ms.is_some()
            || matches!(self.destination, Some((_, MovePhase::Waiting { .. })))
    }
}

impl AppRecord {
    /// The home to which load balancers send its requests.
    pub fn web_home(&self) -> Option<&str> {
        let default = if self.keeps_local_defaults { Serve::Nearest } else { Serve::Home };
        let serve = self.manifest()?.web.serve.unwrap_or(default);
        self.home.as_deref().filter(|_| serve == Serve::Home)
    }

    /// The home of its web processes, or of a worker.
    pub fn home_of(&self, process: Option<&str>) -> Option<&str> {
        if process.is_some() { self.home.as_deref() } else { self.web_home() }
    }
}

impl State {
    pub fn home(&self, app: &str) -> Option<&str> {
        self.apps.get(app)?.home.as_deref()
    }

    /// The data center in whose region each of an app's shards needs a voter.
    pub fn replica_home(&self, owner: &str) -> Option<&str> {
        let app = rung_api::app_of_database(owner);
        match &self.apps.get(app)?.relocation.destination {
            Some((dc, MovePhase::Copying | MovePhase::Starting)) => Some(dc),
            _ => self.home(app),
        }
    }

    /// `home`, if one of these nodes is in its region. Instances elsewhere are then only warm.
    pub fn occupied_home<'a>(
        &self,
        home: Option<&'a str>,
        mut nodes: impl Iterator<Item = NodeId>,
    ) -> Option<&'a str> {
        home.filter(|_| nodes.any(|node| !self.is_away(node, home)))
    }

    /// The number of an app's processes on these nodes, without the warm ones.
    pub fn count_active(&self, home: Option<&str>, nodes: &[NodeId]) -> usize {
        let home = self.occupied_home(home, nodes.iter().copied());
        nodes.iter().filter(|node| !self.is_away(**node, home)).count()
    }

    /// Whether an instance reads its node's embedded replica at `session`, without a round trip.
    pub fn reads_locally(&self, instance: InstanceId) -> bool {
        let web = self.instances.get(&instance).filter(|it| it.process.is_none());
        let release = web.and_then(|it| self.apps.get(&it.app)?.releases.get(&it.release));
        release.map(|it| &it.manifest).is_some_and(|manifest| {
            manifest.web.serve == Some(Serve::Nearest)
                && manifest.db.is_some_and(|db| db.consistency.is_none())
                && self.database(&manifest.name).is_some_and(|it| it.kind.is_database())
        })
    }

    /// Whether a node is distant from a home. Without a home, none is.
    pub fn is_away(&self, node: NodeId, home: Option<&str>) -> bool {
        let is_near = |home, dc| self.scheduling.regions.are_near(home, dc);
        home.is_some_and(|home| self.nodes.get(&node).is_some_and(|it| !is_near(home, &it.dc)))
    }
}
