//! Records of domains. What is in them was checked by the node that read them.

use rung_api::{DnsChange, DnsRecord};
use rung_proto::{Code, Failure};

use super::{Attempt, refuse};
use crate::state::{MAX_RECORD_BYTES, MAX_RECORDS, Update};

const CNAME: &str = "CNAME";

impl Attempt<'_> {
    pub(super) fn change_records(
        &mut self,
        domain: &str,
        change: &DnsChange,
    ) -> Result<(), Failure> {
        let (domains, limit) = (&self.machine.state.domains, self.machine.state.max_domains());
        if !domains.contains_key(domain) && domains.len() >= limit {
            return refuse(
                Code::Precondition,
                format!("the cluster has reached the limit of {limit} domains"),
            );
        }
        let records = changed(domains.get(domain).cloned().unwrap_or_default(), change);
        check(domain, &records)?;
        let records = (!records.is_empty()).then(|| Box::new(records));
        self.put(Update::Domain(domain.to_owned(), records));
        Ok(())
    }
}

/// The records of a domain after a change.
pub(crate) fn changed(mut records: Vec<DnsRecord>, change: &DnsChange) -> Vec<DnsRecord> {
    match change {
        DnsChange::Import(new) => records.clone_from(new),
        DnsChange::Set(new) => {
            records
                .retain(|old| !new.iter().any(|new| new.name == old.name && new.kind == old.kind));
            records.extend(new.iter().cloned());
        }
        DnsChange::Remove { name, kind } => {
            let goes = |old: &DnsRecord| {
                old.name == *name && kind.as_ref().is_none_or(|kind| *kind == old.kind)
            };
            records.retain(|old| !goes(old));
        }
    }
    records.sort();
    records.dedup();
    records
}

pub(crate) fn check(domain: &str, records: &[DnsRecord]) -> Result<(), Failure> {
    let bytes: usize = records.iter().map(|record| record.name.len() + record.data.len()).sum();
    if records.len() > MAX_RECORDS || bytes > MAX_RECORD_BYTES {
        let what =
            format!("a domain is limited to {MAX_RECORDS} records and {MAX_RECORD_BYTES} bytes");
        return refuse(Code::Usage, what);
    }
    for record in records.iter().filter(|record| record.kind == CNAME) {
        let name = &record.name;
        // The domain itself has its name servers beside it.
        let beside =
            name == "@" || records.iter().any(|other| other.name == *name && other != record);
        if beside {
            return Err(Failure::new(
                Code::Precondition,
                format!("a CNAME cannot coexist with the other records of {name} in {domain}"),
            )
            .because("resolvers would find only one of them")
            .next("remove the other records first; at the apex, use A, AAAA or ALIAS"));
        }
    }
    Ok(())
}
