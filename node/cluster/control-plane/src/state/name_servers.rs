//! The numbers of name servers (`ns1`, `ns2`, ...), and the changes that registrars need.
//!
//! A registrar stores the name and the addresses of each name server, so a node keeps its number
//! for as long as it has the `dns` role. A node that replaces another one gets no number until
//! the other has released the role, and then inherits its number. The registrar then needs a new
//! address for one name, and no other change.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use rung_proto::{NodeId, Role};
use serde::{Deserialize, Serialize};

use crate::state::{NodeRecord, State};

/// The name servers by number, including those whose node has released the role.
pub type NameServers = BTreeMap<u32, NameServerRecord>;

/// The addresses of each name server, by number.
pub type Glue = BTreeMap<u32, Vec<IpAddr>>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NameServerRecord {
    /// The last node with this number. The number is in use while that node has the role.
    pub node: NodeId,
    /// The addresses that registrars are assumed to have: the first ones of this number, or those
    /// that an operator confirmed last.
    pub registered: Vec<IpAddr>,
}

/// A change that an operator must make at the registrar of each delegated domain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RegistrarChange {
    Add { number: u32, addresses: Vec<IpAddr> },
    Update { number: u32, from: Vec<IpAddr>, to: Vec<IpAddr> },
    Remove { number: u32, addresses: Vec<IpAddr> },
}

impl fmt::Display for RegistrarChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |addresses: &[IpAddr]| {
            addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" and ")
        };
        match self {
            Self::Add { number, addresses } => {
                write!(f, "add the name server ns{number} ({})", list(addresses))
            }
            Self::Update { number, from, to } => {
                write!(f, "change the glue of ns{number} from {} to {}", list(from), list(to))
            }
            Self::Remove { number, addresses } => {
                write!(f, "remove the name server ns{number} ({})", list(addresses))
            }
        }
    }
}

/// The nodes with the `dns` role, in the order in which they joined.
pub(crate) fn owners(state: &State) -> Vec<&NodeRecord> {
    let mut nodes: Vec<_> =
        state.nodes.values().filter(|node| state.owns(node.id, Role::Dns)).collect();
    nodes.sort_by_key(|node| (node.joined, node.id));
    nodes
}

/// The name servers that zones list, by ascending number.
pub fn numbered(state: &State) -> Vec<(u32, &NodeRecord)> {
    if state.name_servers.is_empty() {
        return (1..).zip(owners(state)).collect();
    }
    let in_use = state.name_servers.iter().filter(|(_, it)| state.owns(it.node, Role::Dns));
    in_use.filter_map(|(number, it)| Some((*number, state.nodes.get(&it.node)?))).collect()
}

/// The current addresses of the name servers.
pub fn glue(state: &State) -> Glue {
    numbered(state).into_iter().map(|(number, node)| (number, sorted_addresses(node))).collect()
}

pub(crate) fn sorted_addresses(node: &NodeRecord) -> Vec<IpAddr> {
    let mut addresses = node.advertised();
    addresses.sort_unstable();
    addresses
}

/// The changes that turn one set of name servers into another.
pub fn difference(before: &Glue, after: &Glue) -> Vec<RegistrarChange> {
    let numbers: BTreeSet<u32> = before.keys().chain(after.keys()).copied().collect();
    let change = |number: u32| match (before.get(&number).cloned(), after.get(&number).cloned()) {
        (Some(from), Some(to)) if from != to => Some(RegistrarChange::Update { number, from, to }),
        (Some(addresses), None) => Some(RegistrarChange::Remove { number, addresses }),
        (None, Some(addresses)) => Some(RegistrarChange::Add { number, addresses }),
        _ => None,
    };
    numbers.into_iter().filter_map(change).collect()
}

/// The changes that no operator has confirmed yet.
pub fn unconfirmed(state: &State) -> Vec<RegistrarChange> {
    if state.name_servers.is_empty() {
        return Vec::new();
    }
    let registered = state.name_servers.iter().map(|(number, it)| (*number, it.registered.clone()));
    difference(&registered.collect(), &glue(state))
}

/// Whether the cluster serves a domain that a registrar could delegate to it.
pub fn has_domains(state: &State) -> bool {
    let mut apps = state.apps.values();
    !state.domains.is_empty()
        || apps.any(|app| !app.site_hosts().is_empty() || !app.bucket_hosts().is_empty())
}

pub(crate) fn has_number(node: NodeId, state: &State) -> bool {
    state.name_servers.values().any(|it| it.node == node)
}

/// Whether `ctl move dns` is running.
pub(crate) fn is_moving(state: &State) -> bool {
    let subject = format!("role/{}", Role::Dns);
    let mut running = state.operations.values().filter(|it| !it.state.is_finished());
    running.any(|it| it.kind == "move" && it.subjects.contains(&subject))
}
