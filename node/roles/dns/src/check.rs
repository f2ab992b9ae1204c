//! Finds records that do not have the effect that their owner expects. No network is used.

mod caa;

use std::collections::BTreeMap;
use std::net::IpAddr;

use rung_api::{DnsRecord, Finding, Severity};

use crate::host_name::{absolute, is_within, matches, relative};
use crate::inherit::{delegates, directs_traffic};
use crate::records::{ALIAS, readable, target};
use crate::zones::Zone;

/// The zones of a cluster, for `ctl dns check` and `ctl doctor`.
#[derive(Clone, Copy, Debug)]
pub struct ZoneCheck<'a> {
    /// All zones as they are served.
    pub zones: &'a [Zone],
    /// The user-defined records of each domain.
    pub stored: &'a BTreeMap<String, Vec<DnsRecord>>,
    /// The URL of the ACME directory, if certificates are ordered automatically.
    pub directory: Option<&'a str>,
}

impl ZoneCheck<'_> {
    /// Findings that affect `zone` now.
    pub fn current(&self, zone: &Zone) -> Vec<Finding> {
        let mut findings = self.name_servers(zone);
        findings.extend(self.aliases(zone));
        findings.extend(self.overridden(zone));
        if let Some(directory) = self.directory {
            let hosts = zone.names.iter().map(|name| absolute(name, &zone.apex));
            findings.extend(caa::findings(self, hosts, Some(directory)));
        }
        findings
    }

    /// Also those that will affect it once it has an app and automatic certificates.
    pub fn all(&self, zone: &Zone) -> Vec<Finding> {
        let mut findings = self.current(zone);
        if self.directory.is_none() || zone.names.is_empty() {
            let hosts = zone.names.iter().map(|name| absolute(name, &zone.apex));
            let apex = zone.names.is_empty().then(|| zone.apex.clone());
            findings.extend(caa::findings(self, hosts.chain(apex), self.directory));
        }
        findings
    }

    fn own(&self, zone: &Zone) -> &[DnsRecord] {
        self.stored.get(&zone.apex).map(Vec::as_slice).unwrap_or_default()
    }

    /// The records that are served for a full name, without wildcard matches.
    fn served(&self, name: &str) -> Vec<&DnsRecord> {
        let zones = self.zones.iter().filter_map(|zone| Some((zone, relative(name, &zone.apex)?)));
        let Some((zone, name)) = zones.max_by_key(|(zone, _)| zone.apex.len()) else {
            return Vec::new();
        };
        zone.records.iter().filter(|record| record.name == name).collect()
    }

    /// Imported addresses of `ns1` and the like, which Rung's own replace.
    fn name_servers(&self, zone: &Zone) -> Vec<Finding> {
        let mut findings = Vec::new();
        for server in &zone.name_servers {
            let name = &server.name;
            let is_current = |record: &DnsRecord| {
                record.data.parse::<IpAddr>().is_ok_and(|it| server.addresses.contains(&it))
            };
            let records = self.own(zone).iter().filter(|record| {
                relative(name, &zone.apex) == Some(&record.name) && directs_traffic(&record.kind)
            });
            for DnsRecord { kind, data, .. } in records.filter(|it| !is_current(it)).map(readable) {
                let addresses: Vec<_> = server.addresses.iter().map(ToString::to_string).collect();
                findings.push(warning(
                    format!(
                        "{name} has the old record {kind} {data}, which is ignored: that name \
                         server is now at {}",
                        addresses.join(" and ")
                    ),
                    format!(
                        "update the glue at the registrar, then run `ctl dns rm {name} {kind}`"
                    ),
                ));
            }
        }
        findings
    }

    /// Aliases whose target is not at the load balancers.
    fn aliases(&self, zone: &Zone) -> Vec<Finding> {
        let finding = |record: &DnsRecord| {
            let (name, host) = (absolute(&record.name, &zone.apex), target(record)?);
            let is_ours = is_within(&host, &zone.apex) || self.is_app(&host);
            (!is_ours || self.has_own_address(&host)).then(|| {
                warning(
                    format!("the ALIAS {name} resolves to the load balancers, not to {host}"),
                    format!(
                        "to reach {host}, run `ctl dns rm {name} ALIAS` and set a CNAME or its \
                         addresses; to reach an app, point the alias at the app's domain"
                    ),
                )
            })
        };
        self.own(zone).iter().filter(|record| record.kind == ALIAS).filter_map(finding).collect()
    }

    fn is_app(&self, host: &str) -> bool {
        let has =
            |zone: &Zone| zone.names.iter().any(|it| matches(&absolute(it, &zone.apex), host));
        self.zones.iter().any(has)
    }

    fn has_own_address(&self, host: &str) -> bool {
        let is_edge =
            |zone: &Zone| zone.edge_name().is_some_and(|it| absolute(it, &zone.apex) == host);
        self.zones.iter().any(is_edge)
            || self
                .served(host)
                .iter()
                .any(|record| ["A", "AAAA", "CNAME"].contains(&&*record.kind))
    }

    /// Records of an enclosing domain that an app in this zone replaces.
    fn overridden(&self, zone: &Zone) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (parent, records) in self.stored {
            let encloses = *parent != zone.apex && is_within(&zone.apex, parent);
            if !encloses || delegates(parent, records, &zone.apex) {
                continue;
            }
            for record in records.iter().filter(|it| it.kind != ALIAS && directs_traffic(&it.kind))
            {
                let name = absolute(&record.name, parent);
                if zone.names.iter().any(|short| relative(&name, &zone.apex) == Some(short)) {
                    let DnsRecord { kind, data, .. } = readable(record);
                    findings.push(warning(
                        format!(
                            "the record {name} {kind} {data} of {parent} is not served, because \
                             an app has that name"
                        ),
                        format!(
                            "move any other service there, such as mail, to another name, then \
                             run `ctl dns rm {name} {kind}`"
                        ),
                    ));
                }
            }
        }
        findings
    }
}

fn warning(message: String, next: String) -> Finding {
    Finding { next, ..Finding::new(Severity::Warning, "dns", message, "") }
}

#[cfg(test)]
mod tests;
