//! The domains of `ctl domain`, which belong to an app and not to a release.
//!
//! There can be thousands, and every node holds the state. So the chain of such a domain's
//! certificate is sealed together with its key, and is empty in its record.

use rung_api::IssuedCertificate;

use super::{AppRecord, CertificateRecord, State};

/// The cluster format that knows them.
pub const FORMAT: u32 = 22;
/// In the whole cluster.
pub const MAX_DOMAINS: usize = 20_000;
/// The names of one app. A restore commits them in one log entry.
pub const MAX_BYTES: usize = 512 << 10;

pub fn normalized(domain: &str) -> String {
    domain.strip_suffix('.').unwrap_or(domain).to_ascii_lowercase()
}

impl State {
    pub fn app_of_domain(&self, domain: &str) -> Option<&AppRecord> {
        self.apps.values().find(|app| app.domains.contains(domain))
    }

    /// Whether a record for `domain` fits. Customers' domains have a limit of their own.
    pub fn has_room_for_certificate(&self, domain: &str) -> bool {
        let is_counted = |(domain, record): &(&String, &CertificateRecord)| {
            !record.has_sealed_chain() && self.app_of_domain(domain).is_none()
        };
        self.certificates.contains_key(domain)
            || self.app_of_domain(domain).is_some()
            || self.certificates.iter().filter(is_counted).count() < super::MAX_CERTIFICATES
    }

    /// Whether the chain of this certificate is stored with its key.
    pub fn seals_chain(&self, certificate: &IssuedCertificate) -> bool {
        matches!(&certificate.names[..], [name] if self.app_of_domain(name).is_some())
    }
}

impl CertificateRecord {
    pub fn has_sealed_chain(&self) -> bool {
        self.issued.as_ref().is_some_and(|it| it.chain.is_empty())
    }
}
