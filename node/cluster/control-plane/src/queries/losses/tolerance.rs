//! Finds failures that a service would not survive, although the usable nodes and its configured
//! count allow a placement that does.

use std::collections::{BTreeMap, BTreeSet};

use rung_proto::{NodeId, Role};

use super::services::{Kind, Service, services};
use crate::queries::links::CutLinks;
use crate::queries::roles::candidates;
use crate::queries::view::View;
use crate::state::{NodeRecord, State, StoreKind};

/// A unit that fails as a whole.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureDomain {
    Node,
    DataCenter,
}

/// An avoidable dependency on one node or data center.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostTolerance {
    /// The first such node or data center.
    pub name: String,
    pub summary: String,
    /// Whether every affected service is in the middle of a change that should end it.
    pub is_transient: bool,
}

impl FailureDomain {
    pub const ALL: [Self; 2] = [Self::Node, Self::DataCenter];

    pub fn noun(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::DataCenter => "data center",
        }
    }

    fn of(self, node: &NodeRecord) -> &str {
        match self {
            Self::Node => &node.name,
            Self::DataCenter => &node.dc,
        }
    }

    /// Ignores cut links and services that are already down, which have their own findings.
    pub fn lost_tolerance(self, state: &State, view: &View) -> Option<LostTolerance> {
        let (cuts, mut usable, mut exposed) = (CutLinks::default(), BTreeMap::new(), Vec::new());
        let domain = |node: &NodeId| state.nodes.get(node).map(|node| self.of(node));
        for service in services(super::Moment::CaughtUp, state, view)
            .into_iter()
            .filter(|it| it.survives(|_| false, &cuts))
        {
            let is_fatal = |name: &&str| !service.survives(|it| domain(it) == Some(*name), &cuts);
            let Some(name) = service.nodes.iter().filter_map(domain).find(is_fatal) else {
                continue;
            };
            let (role, count, is_postgres) = configured(&service, state);
            let sizes = usable
                .entry((role, is_postgres))
                .or_insert_with(|| self.sizes(role, is_postgres, state, view));
            if could_survive(&service, count, sizes) {
                exposed.push((name, service));
            }
        }
        let lasting = exposed.iter().find(|(_, service)| !is_changing(service, state, view));
        let (name, service) = lasting.or(exposed.first())?;
        let outage = service.outage(|node| domain(node) == Some(*name), state, view);
        let mut summary =
            format!("the {} {name} is a single point of failure: {outage}", self.noun());
        if exposed.len() > 1 {
            summary += &format!(" ({} services depend on one {})", exposed.len(), self.noun());
        }
        Some(LostTolerance { name: (*name).to_owned(), summary, is_transient: lasting.is_none() })
    }

    /// The number of nodes in each domain that could take a role.
    fn sizes(self, role: Role, is_postgres: bool, state: &State, view: &View) -> Vec<usize> {
        let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
        for node in candidates(role, state, view) {
            if !is_postgres || view.soft.get(&node.id).is_some_and(|it| !it.postgres.is_empty()) {
                *sizes.entry(self.of(node)).or_default() += 1;
            }
        }
        sizes.into_values().collect()
    }
}

/// Describes a cluster of two data centers that has a majority in each, and so can lose neither.
pub fn split_majorities(state: &State, view: &View) -> Option<String> {
    let dcs: [String; 2] = state.data_centers().try_into().ok()?;
    let (all, cuts) = (services(super::Moment::CaughtUp, state, view), CutLinks::default());
    let [first, second] = dcs.map(|dc| {
        let is_lost = |node: &NodeId| state.nodes.get(node).is_some_and(|it| it.dc == dc);
        let mut whole =
            all.iter().filter(|it| matches!(it.votes, 3 | 5) && it.nodes.len() == it.votes);
        let service = whole.find(|it| !it.survives(is_lost, &cuts))?;
        Some(format!("without {dc}, {}", service.outage(is_lost, state, view)))
    });
    Some(format!("neither data center can be lost: {}; {}", first?, second?))
}

/// A service's role, its configured number of members, and whether they need PostgreSQL.
fn configured(service: &Service<'_>, state: &State) -> (Role, usize, bool) {
    match service.kind {
        Kind::Control => (Role::Control, state.role(Role::Control).want as usize, false),
        Kind::Public(role) => (role, state.role(role).want as usize, false),
        Kind::Volume(_) => (Role::Web, 1, false),
        Kind::App(app) => (Role::Web, app.want(None) as usize, false),
        Kind::Shard(store, ..) | Kind::Blobs(store) => {
            let count = match state.replica_count(store) {
                _ if store.is_inactive() => 0,
                // Two replicas get a third vote.
                2 => 3,
                count => count,
            };
            (store.kind.role(), count, store.kind == StoreKind::Postgres)
        }
    }
}

/// Whether `count` members fit into domains of these sizes so that any one domain can fail.
fn could_survive(service: &Service<'_>, count: usize, sizes: &[usize]) -> bool {
    let count = count.min(sizes.iter().sum());
    match (service.kind, count) {
        (Kind::Public(_) | Kind::App(_), _) => count >= 2 && sizes.len() >= 2,
        (_, ..3) => false,
        (_, 3 | 4) => sizes.len() >= 3,
        // Of five votes, a domain may have two.
        _ => sizes.iter().map(|size| (*size).min(2)).sum::<usize>() >= 5,
    }
}

fn is_changing(service: &Service<'_>, state: &State, view: &View) -> bool {
    let has_joiner = |nodes: BTreeSet<NodeId>| {
        nodes.iter().any(|node| view.is_up(*node) && !service.nodes.contains(node))
    };
    match service.kind {
        // While a vote moves, both its old and its new holder are listed.
        Kind::Control | Kind::Shard(..) => matches!(service.votes, 4 | 6),
        Kind::Blobs(_) | Kind::Volume(_) => false,
        Kind::Public(role) => has_joiner(state.role(role).owners.into_keys().collect()),
        Kind::App(app) => {
            has_joiner(state.processes_of(&app.name, None).map(|it| it.node).collect())
        }
    }
}
