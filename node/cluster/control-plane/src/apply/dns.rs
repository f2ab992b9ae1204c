//! Commands about geo-DNS and secondary name servers.

use rung_proto::{Code, Failure};

use super::{Attempt, refuse};
use crate::state::command::{GeoCommand, SecondaryCommand};
use crate::state::{MAX_SECONDARIES, SecondaryRecord, Update};

impl Attempt<'_> {
    pub(super) fn geo(&mut self, command: &GeoCommand) {
        let mut geo = self.machine.state.geo.clone();
        match command {
            GeoCommand::SetDatabase { database } => geo.database.clone_from(database),
            GeoCommand::Locate { dc, location } if location.is_empty() => {
                geo.locations.remove(dc);
            }
            GeoCommand::Locate { dc, location } => {
                geo.locations.insert(dc.clone(), location.clone());
            }
        }
        self.put(Update::Geo(Box::new(geo)));
    }

    pub(super) fn secondary(&mut self, command: &SecondaryCommand) -> Result<(), Failure> {
        let mut transfers = self.machine.state.transfers.clone();
        match command {
            SecondaryCommand::Put { secondary, secret } => {
                let record = SecondaryRecord { secondary: secondary.clone(), version: self.index };
                transfers.secondaries.insert(secondary.name.clone(), record);
                if transfers.secondaries.len() > MAX_SECONDARIES {
                    let what = format!("a cluster can have {MAX_SECONDARIES} TSIG keys");
                    return refuse(Code::Precondition, what);
                }
                transfers.serial = Some(self.machine.state.zone_serial());
                self.machine.secrets.tsig.insert(secondary.name.clone(), secret.clone());
            }
            SecondaryCommand::Remove { name } => {
                transfers.secondaries.remove(name);
                self.machine.secrets.tsig.remove(name);
            }
            SecondaryCommand::Omit { nodes } => transfers.omitted.clone_from(nodes),
        }
        self.put(Update::Transfers(Box::new(transfers)));
        Ok(())
    }

    /// Increases the SOA serial if this entry may have changed a zone.
    pub(super) fn advance_zone_serial(&mut self) {
        let state = &self.machine.state;
        if state.transfers.serial.is_some() && self.updates.iter().any(Update::may_change_zones) {
            let serial = state.next_zone_serial(self.proposal.at_ms);
            self.put(Update::ZoneSerial(serial));
        }
    }
}
