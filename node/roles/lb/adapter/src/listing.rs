//! What `ctl cert` and `ctl doctor` show of certificates.

use bytes::Bytes;
use rung_admin::{RoleRequest, Verb};
use rung_control_plane::State;
use rung_control_plane::certificates::{hosts, only_certificates, shown};
use rung_host::Host;
use rung_host::clock::now_ms;
use rung_host::role::{json, unknown_request};
use rung_proto::api::{
    CertificateFiles, CertificateSource, Certificates, DomainCertificate, Finding,
    IssuedCertificate, Severity,
};
use rung_proto::{Code, Failure, Role};

use crate::certificates::own_file;
use crate::visit::visit;

const DAY_MS: u64 = 86_400_000;
/// Those that somebody must renew by hand are named so long before their end.
const SOON_MS: u64 = 14 * DAY_MS;

pub async fn answer(host: &Host, request: RoleRequest) -> Result<Bytes, Failure> {
    let (verb, path) = request.parts();
    match (verb, &path[..]) {
        (Verb::Get, ["certificates"]) => {
            let state = host.control.state();
            let mut domains = domains(&state);
            // A few small files.
            for domain in domains.iter_mut().filter(|domain| own_file(&host.data, &domain.domain)) {
                domain.source = CertificateSource::File;
            }
            json(&Certificates { authority: state.authority.clone(), domains })
        }
        (Verb::Get, ["visits", to, name, path]) => json(&visit(host, to, name, path).await?),
        (Verb::Post, ["certificates", "read"]) => {
            let files: CertificateFiles = request.json()?;
            let facts = rung_lb::read_pem(&files.chain, &files.key).map_err(|why| {
                Failure::new(Code::Usage, "the certificate cannot be shown").because(why)
            })?;
            if facts.names.is_empty() {
                return Err(Failure::new(Code::Usage, "the certificate is for no host name"));
            }
            json(&IssuedCertificate {
                names: facts.names,
                chain: only_certificates(&files.chain),
                from_ms: facts.from_ms,
                until_ms: facts.until_ms,
            })
        }
        _ => Err(unknown_request(Role::Lb, &request)),
    }
}

/// Every host of an app; `www.` only where something is known of it.
fn domains(state: &State) -> Vec<DomainCertificate> {
    let mut names = hosts(state);
    names.retain(|name| !name.starts_with("www.") || state.certificates.contains_key(name));
    names.extend(state.certificates.keys().cloned());
    names.sort();
    names.dedup();
    names.into_iter().map(|name| domain(name, state)).collect()
}

fn domain(domain: String, state: &State) -> DomainCertificate {
    let record = shown(&domain, state, now_ms()).map(|(_, record)| record);
    let trouble = state.certificates.get(&domain).and_then(|own| own.trouble.as_ref());
    DomainCertificate {
        source: match record {
            None => CertificateSource::SelfSigned,
            Some(record) if record.given => CertificateSource::Added,
            Some(_) => CertificateSource::Automatic,
        },
        until_ms: record.and_then(|record| record.issued.as_ref()).map(|issued| issued.until_ms),
        problem: trouble.map(|trouble| trouble.why.clone()),
        next_ms: trouble.map(|trouble| trouble.next_ms),
        domain,
    }
}

/// Domains without a certificate, and those that will be soon.
pub fn findings(state: &State) -> Vec<Finding> {
    let now = now_ms();
    let finding = |it: DomainCertificate| {
        let left = it.until_ms.map(|until| until.saturating_sub(now));
        let is_given = it.source == CertificateSource::Added;
        let (message, next) = match (&it.problem, left) {
            (Some(why), _) => {
                let next = format!("`ctl cert renew {}` asks again at once", it.domain);
                (format!("no new certificate for {}: {why}", it.domain), next)
            }
            (None, Some(left)) if is_given && left < SOON_MS => {
                let message =
                    format!("the certificate of {} ends in {} days", it.domain, left / DAY_MS);
                (message, "`ctl cert add` a new one".to_owned())
            }
            _ => return None,
        };
        let (severity, check) = (Severity::Warning, "certificates".to_owned());
        Some(Finding { severity, check, message, next })
    };
    let exposed = state.certificates.iter().filter(|(_, record)| record.key_was_exposed);
    let exposed = exposed.map(|(domain, _)| Finding {
        severity: Severity::Warning,
        check: "certificates".to_owned(),
        message: format!(
            "an older version stored the private key of {domain} unencrypted; the control log \
             and backups of data directories may still contain it"
        ),
        next: "`ctl cert add` a certificate with a new key, and revoke the old one".to_owned(),
    });
    domains(state).into_iter().filter_map(finding).chain(exposed).collect()
}
