//! Updates of the name servers' numbers.

use rung_proto::Role;

use super::Attempt;
use crate::name_servers::{self, NameServers};
use crate::state::{Scheduling, Update};

impl Attempt<'_> {
    /// Runs after every entry, because roles, pins, nodes and operations all affect the numbers.
    pub(super) fn number_name_servers(&mut self) {
        if self.machine.state.format < name_servers::FORMAT {
            return;
        }
        self.put_name_servers(name_servers::assigned(&self.machine.state));
        // Without a domain, no registrar has an address that could be outdated.
        let state = &self.machine.state;
        if !name_servers::unconfirmed(state).is_empty() && !name_servers::has_domains(state) {
            self.confirm_name_servers();
        }
    }

    /// Registrars now have the addresses of any stand-ins, so those become the homes.
    pub(super) fn adopt_name_servers(&mut self) {
        self.confirm_name_servers();
        if self.machine.state.format >= Scheduling::FORMAT {
            let homes = self.machine.state.name_servers.values().map(|it| it.node).collect();
            self.set_homes(Role::Dns, homes);
        }
    }

    fn confirm_name_servers(&mut self) {
        self.put_name_servers(name_servers::confirmed(&self.machine.state));
    }

    fn put_name_servers(&mut self, records: NameServers) {
        if records != self.machine.state.name_servers {
            self.put(Update::NameServers(records));
        }
    }
}
