//! The orders for customers' domains, and their pace. Each certificate has one name.

use std::collections::{BTreeMap, VecDeque};

use super::orders::{Order, is_private, validity};
use super::{is_public, schedule};
use crate::state::{CertificateRecord, State};

/// Let's Encrypt accepts 300 new orders from an account in three hours. The rest is for the
/// domains of manifests.
const MAX_ORDERS: usize = 270;
const WINDOW_MS: u64 = 3 * 3_600_000;
/// It dates the start of a certificate back by this much.
const BACKDATING_MS: u64 = 3_600_000;

/// The unexpired certificates that may have several names, by each of them.
pub struct SharedCertificates<'a>(BTreeMap<&'a str, &'a CertificateRecord>);

impl<'a> SharedCertificates<'a> {
    pub fn of(state: &'a State, now_ms: u64) -> Self {
        let shared = state.certificates.values().filter(|it| !it.has_sealed_chain());
        let names = |record: &'a CertificateRecord| {
            let valid = record.issued.iter().filter(move |it| it.until_ms > now_ms);
            valid.flat_map(|it| &it.names).map(move |name| (name.as_str(), record))
        };
        Self(shared.flat_map(names).collect())
    }

    /// The certificate that is served for a customer's domain.
    pub fn served(&self, domain: &str, state: &'a State) -> Option<&'a CertificateRecord> {
        let own = || state.certificates.get(domain).filter(|it| it.issued.is_some());
        let wildcard = || self.0.get(&*format!("*.{}", domain.split_once('.')?.1)).copied();
        self.0.get(domain).copied().or_else(own).or_else(wildcard)
    }
}

/// Whether the cluster's CA can certify the name.
pub fn is_eligible(domain: &str, state: &State) -> bool {
    state.authority.as_ref().is_some_and(|it| is_private(it) || is_public(domain))
}

/// The orders that are due. Requested ones come first, and then renewals.
pub fn due(state: &State, now_ms: u64) -> Vec<Order> {
    let shared = SharedCertificates::of(state, now_ms);
    let order = |domain: &String| {
        let own = state.certificates.get(domain);
        let is_requested = own.is_some_and(|it| it.wanted);
        let is_delayed =
            own.and_then(|it| it.trouble.as_ref()).is_some_and(|it| it.next_ms > now_ms);
        let served = shared.served(domain, state).and_then(|it| Some((it, it.issued.as_ref()?)));
        let is_due = served.is_none_or(|(record, issued)| {
            let seed = schedule::seed(domain, issued.from_ms);
            let is_renewed = !record.given && own.is_some_and(|it| it.version == record.version);
            issued.until_ms <= now_ms
                || is_renewed && schedule::renewal_ms(validity(issued), None, seed) <= now_ms
        });
        (is_requested || is_due && !is_delayed && is_eligible(domain, state)).then(|| {
            let (domain, (required, optional)) = (domain.clone(), Default::default());
            (
                served.is_none(),
                Order { domain, required, optional, is_implicit: false, is_requested },
            )
        })
    };
    let mut orders =
        Vec::from_iter(state.apps.values().flat_map(|app| &app.domains).filter_map(order));
    orders.sort_by_key(|(is_new, order)| (!order.is_requested, *is_new));
    orders.into_iter().map(|(_, order)| order).collect()
}

/// The times of recent orders, the oldest first. `None` for the operator's own CA.
pub struct Pace(Option<VecDeque<u64>>);

impl Pace {
    /// A new leader learns of earlier orders from their certificates.
    pub fn of(state: &State) -> Self {
        let ordered = state.certificates.values().filter(|it| !it.given).flat_map(|it| &it.issued);
        let mut times = Vec::from_iter(ordered.map(|it| it.from_ms.saturating_add(BACKDATING_MS)));
        times.sort_unstable();
        Self(state.authority.as_ref().filter(|it| !is_private(it)).map(|_| times.into()))
    }

    /// How many orders may be placed now.
    pub fn available(&mut self, now_ms: u64) -> usize {
        let Some(times) = &mut self.0 else { return usize::MAX };
        while times.pop_front_if(|it| it.saturating_add(WINDOW_MS) < now_ms).is_some() {}
        MAX_ORDERS.saturating_sub(times.len())
    }

    pub fn record(&mut self, now_ms: u64) {
        self.0.iter_mut().for_each(|times| times.push_back(now_ms));
    }
}

#[cfg(test)]
mod tests {
    use rung_api::{CertificateAuthority, IssuedCertificate};

    use super::*;
    use crate::state::AppRecord;

    const DAY_MS: u64 = 86_400_000;

    /// The CA is the bucket that Let's Encrypt documents: 300 orders, and one more every 36 s.
    #[test]
    fn ten_thousand_domains_get_certificates_within_the_limit_of_lets_encrypt() {
        let directory = "https://acme-v02.api.letsencrypt.org/directory".to_owned();
        let authority = Some(CertificateAuthority { directory, ca: None, email: None });
        let mut state = State { authority, ..State::default() };
        let domains = (0..10_000)
            .map(|it| format!("c{it}.org"))
            .collect::<std::collections::BTreeSet<_>>()
            .into();
        state.apps.insert("a".to_owned(), AppRecord { domains, ..AppRecord::default() });
        let (mut pace, mut full_at_ms) = (Pace::of(&state), 0);
        for step in 0..84 {
            let now_ms = DAY_MS + step * 91 * 60_000;
            // Another node becomes the leader.
            if step % 7 == 0 {
                pace = Pace::of(&state);
            }
            for order in due(&state, now_ms).into_iter().take(pace.available(now_ms)) {
                full_at_ms = u64::max(full_at_ms, now_ms) + 36_000;
                assert!(full_at_ms - now_ms <= 300 * 36_000, "the CA refuses an order at {now_ms}");
                pace.record(now_ms);
                let (from_ms, names) = (now_ms - BACKDATING_MS, vec![order.domain.clone()]);
                let issued = IssuedCertificate {
                    names,
                    chain: String::new(),
                    from_ms,
                    until_ms: from_ms + 90 * DAY_MS,
                };
                let record = CertificateRecord {
                    issued: Some(issued),
                    version: full_at_ms,
                    ..Default::default()
                };
                state.certificates.insert(order.domain, record);
            }
            assert!(now_ms < 6 * DAY_MS || state.certificates.len() == 10_000, "at {now_ms}");
        }
        assert_eq!(due(&state, 40 * DAY_MS), []);
        assert_eq!(due(&state, 80 * DAY_MS).len(), 10_000);
    }
}
