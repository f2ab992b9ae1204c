//! The certificates that a load balancer serves: the operator's files in `tls/` of the data
//! directory, the cluster's, and a self-signed one for the remaining domains.

mod customers;
mod files;
mod selection;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use rung_api::{Finding, Severity};
use rung_control_plane::State;
use rung_host::Host;
use rung_host::machine::clock::now_ms;
use rung_host::machine::data_dir::DataDir;
use rung_lb::{Balancer, Certificate, covers};
use rustls_pki_types::PrivateKeyDer;

pub use self::customers::{CUSTOMERS, customer_certificates};
use self::files::FileError;
pub use self::files::Pair;
use self::selection::Candidates;
pub use self::selection::{best_own, overrides_names};

/// Where the operator puts `NAME.crt` and `NAME.key`.
const DIRECTORY: &str = "tls";
/// Those that the cluster keeps, by their versions.
pub const KEPT: &str = "certificates";
/// The name of the certificate for clients that ask for none we know.
const FALLBACK: &str = "localhost";

/// Changes whenever a file does.
pub type Fingerprint = files::Stamps;

/// The result of [`install`].
#[derive(Clone, Default)]
pub struct Report {
    /// The files that cannot be used, for `ctl doctor`.
    pub findings: Vec<Finding>,
    /// When a certificate expires or becomes valid next, which requires another selection.
    pub outdated_ms: Option<u64>,
}

/// The files as they are now. Compare with an earlier one to see whether
/// [`install`] has to be called again.
pub async fn fingerprint(data: &DataDir) -> Fingerprint {
    let directories = [DIRECTORY, KEPT].map(|name| data.join(name));
    let look = move || directories.iter().flat_map(|directory| files::stamps(directory)).collect();
    // Fails only when the runtime ends.
    tokio::task::spawn_blocking(look).await.unwrap_or_default()
}

/// The usable certificates in `tls/` of this node.
pub async fn own_files(data: &DataDir) -> Vec<Pair> {
    let directory = data.join(DIRECTORY);
    tokio::task::spawn_blocking(move || files::load(&directory).0).await.unwrap_or_default()
}

/// Gives the balancer a certificate for every domain. A file that cannot be used is skipped.
pub async fn install(host: &Arc<Host>, domains: &[String], balancer: &Balancer) -> Report {
    let directories = [DIRECTORY, KEPT].map(|name| host.data.join(name));
    let (domains, state) = (domains.to_vec(), host.control.state());
    let load = move || certificates(&directories, &domains, &state, now_ms());
    let (certificates, report) = match tokio::task::spawn_blocking(load).await {
        Ok(loaded) => loaded,
        Err(error) => {
            tracing::error!(%error, "loading certificates failed");
            return Report::default();
        }
    };
    for finding in &report.findings {
        tracing::warn!(role = "lb", "{}", finding.message);
    }
    if let Err(error) = balancer.set_certificates(certificates) {
        tracing::error!(%error, "cannot update the certificates; still serving the previous ones");
    }
    report
}

fn certificates(
    [own, cluster]: &[PathBuf; 2],
    domains: &[String],
    state: &State,
    now_ms: u64,
) -> (Vec<Certificate>, Report) {
    let ((own, mut errors), (cluster, more_errors)) = (files::load(own), files::load(cluster));
    errors.extend(more_errors);
    for pair in own.iter().filter(|pair| pair.keyed.until_ms <= now_ms) {
        let expired = pair.keyed.check(now_ms).err();
        errors
            .extend(expired.map(|source| FileError::Unusable { path: pair.path.clone(), source }));
    }
    let changes = own.iter().chain(&cluster).flat_map(|it| [it.keyed.from_ms, it.keyed.until_ms]);
    let report = Report {
        findings: errors.iter().map(finding).collect(),
        outdated_ms: changes.filter(|time| *time > now_ms).min(),
    };
    let assigned = Candidates { own, cluster }.assign(domains, state, now_ms);
    let is_covered = |domain: &String| assigned.iter().any(|it| covers(&it.domains, domain));
    let wanted = domains.iter().cloned().chain([FALLBACK.to_owned()]);
    let uncovered: BTreeSet<String> = wanted.filter(|domain| !is_covered(domain)).collect();
    // The first one is served for unknown names, so those that no app uses come last.
    let (mut certificates, unused): (Vec<_>, Vec<_>) =
        assigned.into_iter().partition(|it| domains.iter().any(|name| covers(&it.domains, name)));
    if !uncovered.is_empty() {
        match self_signed(uncovered.into_iter().collect()) {
            Ok(certificate) => certificates.push(certificate),
            Err(error) => tracing::error!(%error, "cannot generate a self-signed certificate"),
        }
    }
    certificates.extend(unused);
    (certificates, report)
}

fn finding(error: &FileError) -> Finding {
    Finding::new(Severity::Warning, "certificates", error.to_string(), error.remedy())
}

fn self_signed(domains: Vec<String>) -> Result<Certificate, rcgen::Error> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = rcgen::CertificateParams::new(domains.clone())?.self_signed(&key)?;
    let key = PrivateKeyDer::try_from(key.serialize_der())
        .map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
    Ok(Certificate { domains, chain: vec![certificate.der().clone()], key })
}
