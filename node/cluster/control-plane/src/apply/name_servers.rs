//! Updates of the name servers' numbers.

use rung_proto::Role;

use super::{Attempt, replay};
use crate::state::name_servers::{
    NameServerRecord, NameServers, has_domains, has_number, is_moving, numbered, owners,
    sorted_addresses, unconfirmed,
};
use crate::state::{NodeRecord, Pin, State, Update};

impl Attempt<'_> {
    /// Runs after every entry, because roles, pins, nodes and operations all affect the numbers.
    pub(super) fn number_name_servers(&mut self) {
        if self.machine.state.format < replay::NAME_SERVER_NUMBERS {
            return;
        }
        self.put_name_servers(assigned(&self.machine.state));
        // Without a domain, no registrar has an address that could be outdated.
        let state = &self.machine.state;
        if !unconfirmed(state).is_empty() && !has_domains(state) {
            self.confirm_name_servers();
        }
    }

    /// Registrars now have the addresses of any stand-ins, so those become the homes.
    pub(super) fn adopt_name_servers(&mut self) {
        self.confirm_name_servers();
        if self.machine.state.format >= replay::SCHEDULER {
            let homes = self.machine.state.name_servers.values().map(|it| it.node).collect();
            self.set_homes(Role::Dns, homes);
        }
    }

    fn confirm_name_servers(&mut self) {
        self.put_name_servers(confirmed(&self.machine.state));
    }

    fn put_name_servers(&mut self, records: NameServers) {
        if records != self.machine.state.name_servers {
            self.put(Update::NameServers(records));
        }
    }
}

/// The records once registrars have the current names and addresses.
pub(crate) fn confirmed(state: &State) -> NameServers {
    let record =
        |node: &NodeRecord| NameServerRecord { node: node.id, registered: sorted_addresses(node) };
    numbered(state).into_iter().map(|(number, node)| (number, record(node))).collect()
}

/// The records after every node that is due a number has received one.
pub(crate) fn assigned(state: &State) -> NameServers {
    if state.format < replay::NAME_SERVER_NUMBERS {
        return NameServers::new();
    }
    if state.name_servers.is_empty() {
        return confirmed(state);
    }
    let mut records = state.name_servers.clone();
    // A home that returns takes its registered name back from the stand-in.
    let homes = state.role(Role::Dns).homes;
    let has_returned = |node: &&NodeRecord| homes.contains(&node.id) && !has_number(node.id, state);
    for node in owners(state).into_iter().filter(has_returned) {
        let mut lent = records.values_mut().filter(|it| !homes.contains(&it.node));
        if let Some(record) = lent.find(|it| it.registered == sorted_addresses(node)) {
            record.node = node.id;
        }
    }
    let (with_number, waiting): (Vec<_>, Vec<_>) =
        owners(state).into_iter().partition(|node| records.values().any(|it| it.node == node.id));
    for node in waiting.into_iter().take(wanted(state).saturating_sub(with_number.len())) {
        let addresses = sorted_addresses(node);
        // A new machine with the address of an old one needs no change at the registrar.
        let vacant = records.iter().filter(|(_, it)| !state.owns(it.node, Role::Dns));
        let vacant = vacant.min_by_key(|(_, it)| it.registered != addresses).map(|(n, _)| *n);
        let unused = || (1..=u32::MAX).find(|number| !records.contains_key(number));
        let Some(number) = vacant.or_else(unused) else { break };
        let new = NameServerRecord { node: node.id, registered: addresses };
        records.entry(number).or_insert(new).node = node.id;
    }
    records
}

/// How many name servers the cluster has once replacements are complete.
fn wanted(state: &State) -> usize {
    let want = state.role(Role::Dns).want as usize;
    // During a move, the old and the new node can both be pinned.
    if is_moving(state) {
        return want;
    }
    let is_pinned = |node: &&NodeRecord| node.pins.get(&Role::Dns) == Some(&Pin::Include);
    want.max(owners(state).into_iter().filter(is_pinned).count())
}
