//! What secondary name servers get, and the actor that fetches their TSIG secrets.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rung_api::TsigSecret;
use rung_control_plane::State;
use rung_control_plane::state::SecondaryRecord;
use rung_dns::{NameServer, TransferKey, Transfers, Zone, Zones};
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_proto::NodeId;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};

use crate::{DnsRole, zones};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// By key name, each with its version. They are never written to disk.
pub type Secrets = BTreeMap<String, (u64, TsigSecret)>;

/// Adds the secondaries to the NS records, and prepares what they may transfer.
pub fn add_to(served: &mut Zones, me: NodeId, state: &State, secrets: &Secrets) {
    let secondaries = &state.transfers.secondaries;
    if secondaries.is_empty() {
        return;
    }
    let is_listed = |node| !state.transfers.omitted.contains(&node);
    let mut zones = zones::zones_with(me, state, is_listed).zones;
    add_name_servers(&mut zones, state);
    add_name_servers(&mut served.zones, state);
    let keys = secondaries.values().filter_map(|record| key(record, secrets)).collect();
    served.transfers = Transfers { keys, zones };
}

/// A replaced secret stops working at once, even before the new one has been fetched.
fn key(record: &SecondaryRecord, secrets: &Secrets) -> Option<TransferKey> {
    let secondary = &record.secondary;
    let (version, secret) = secrets.get(&secondary.name)?;
    (*version == record.version).then(|| TransferKey {
        name: secondary.name.clone(),
        algorithm: secondary.algorithm,
        secret: secret.clone(),
        domains: secondary.domains.clone(),
    })
}

fn add_name_servers(zones: &mut [Zone], state: &State) {
    for secondary in state.transfers.secondaries.values().map(|record| &record.secondary) {
        for name in &secondary.name_servers {
            let Some(addresses) = glue(name, zones) else { continue };
            for zone in zones.iter_mut() {
                let has_zone =
                    secondary.domains.is_empty() || secondary.domains.contains(&zone.apex);
                if has_zone && zone.name_servers.iter().all(|server| server.name != *name) {
                    let addresses = addresses.clone();
                    zone.name_servers.push(NameServer { name: name.clone(), addresses });
                }
            }
        }
    }
}

/// The user-defined addresses of a name server. Returns `None` for a name in one of the zones that
/// has none, because it cannot be reached.
fn glue(name: &str, zones: &[Zone]) -> Option<Vec<IpAddr>> {
    let within = zones.iter().filter_map(|zone| match name.strip_suffix(&zone.apex)? {
        "" => Some((zone, "@")),
        above => Some((zone, above.strip_suffix('.')?)),
    });
    let Some((zone, relative)) = within.max_by_key(|(zone, _)| zone.apex.len()) else {
        return Some(Vec::new());
    };
    let records = zone.records.iter().filter(|record| record.name == relative);
    let addresses = records.filter(|record| ["A", "AAAA"].contains(&record.kind.as_str()));
    let addresses: Vec<IpAddr> = addresses.filter_map(|record| record.data.parse().ok()).collect();
    (!addresses.is_empty()).then_some(addresses)
}

/// The control state has changed, or a retry is due.
struct Reconcile;

struct KeyFetcher {
    role: Arc<DnsRole>,
    retry: Timer,
}

pub fn spec(role: Arc<DnsRole>) -> ChildSpec {
    ChildSpec::actor("dns-keys", move |cx| {
        cx.watch(role.host.control.watch_state(), || Reconcile);
        cx.notify(Reconcile);
        KeyFetcher { role: Arc::clone(&role), retry: cx.timer(|| Reconcile) }
    })
}

impl Actor for KeyFetcher {
    type Message = Reconcile;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, Reconcile: Reconcile, _: &Context<Reconcile>) -> TaskResult {
        if self.is_current() {
            return Ok(());
        }
        match self.role.host.ask_leader(&LeaderRequest::TsigSecrets).await {
            Ok(LeaderAnswer::TsigSecrets(secrets)) => {
                self.role.secrets.send_replace(secrets);
            }
            Ok(_) => return Err("the leader did not return the TSIG secrets".into()),
            Err(failure) => tracing::warn!(role = "dns", %failure, "cannot fetch the TSIG secrets"),
        }
        if !self.is_current() {
            self.retry.set(RETRY_DELAY);
        }
        Ok(())
    }
}

impl KeyFetcher {
    fn is_current(&self) -> bool {
        let (state, secrets) = (self.role.host.control.state(), self.role.secrets.borrow());
        let wanted = state.transfers.secondaries.iter().map(|(name, it)| (name, it.version));
        wanted.eq(secrets.iter().map(|(name, (version, _))| (name, *version)))
    }
}

#[cfg(test)]
mod tests {
    use rung_api::{DnsRecord, Secondary, TsigAlgorithm};

    use super::*;

    fn record(name_servers: &[&str]) -> SecondaryRecord {
        let secondary = Secondary {
            name: "outside".to_owned(),
            algorithm: TsigAlgorithm::HmacSha256,
            domains: ["a.test".to_owned()].into(),
            notify: Default::default(),
            name_servers: name_servers.iter().map(|name| (*name).to_owned()).collect(),
        };
        SecondaryRecord { secondary, version: 2 }
    }

    #[test]
    fn only_the_current_secret_is_used() {
        let secrets = |version| [("outside".to_owned(), (version, TsigSecret(vec![1])))].into();
        assert!(key(&record(&[]), &secrets(1)).is_none());
        assert!(key(&record(&[]), &secrets(2)).is_some());
    }

    #[test]
    fn a_secondary_in_our_domains_is_listed_only_with_its_addresses() {
        let mut state = State::default();
        let record = record(&["ns.example.net", "ns.b.test", "www.a.test"]);
        state.transfers.secondaries.insert("outside".to_owned(), record);
        let mut zones = ["a.test", "b.test"].map(|apex| Zone::new(apex, Vec::new()));
        let [name, kind, data] = ["ns", "A", "192.0.2.9"].map(str::to_owned);
        zones[1].records.push(DnsRecord { name, kind, ttl: 60, data });
        add_name_servers(&mut zones, &state);
        let listed = zones[0].name_servers.iter().map(|it| (it.name.as_str(), it.addresses.len()));
        assert_eq!(Vec::from_iter(listed), [("ns.b.test", 1), ("ns.example.net", 0)]);
        assert!(zones[1].name_servers.is_empty());
    }
}
