//! What `ctl cert` and `ctl doctor` show of certificates.

use std::collections::BTreeSet;

use bytes::Bytes;
use rung_admin::RoleRequest;
use rung_api::endpoints::LbApi;
use rung_api::{
    CertificateFiles, CertificateSource, Certificates, DomainCertificate, Finding,
    IssuedCertificate, Severity,
};
use rung_certificate::{CertificateError, KeyedChain};
use rung_control_plane::State;
use rung_control_plane::decisions::certificates::customers::{SharedCertificates, is_eligible};
use rung_control_plane::decisions::certificates::{ManagedNames, shown};
use rung_control_plane::state::CertificateRecord;
use rung_host::Host;
use rung_host::handle::role::{endpoint, respond};
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Failure, Role};

use crate::certificates::{Pair, best_own, overrides_names, own_files};
use crate::visit::visit;

const DAY_MS: u64 = 86_400_000;
/// Those that somebody must renew by hand are named so long before their end.
const SOON_MS: u64 = 14 * DAY_MS;

pub async fn answer(host: &Host, request: RoleRequest) -> Result<Bytes, Failure> {
    match endpoint(Role::Lb, &request)? {
        LbApi::ListCertificates(it) => {
            let (own, state) = (own_files(&host.data).await, host.control.state());
            let mut domains = domains(&state);
            domains.iter_mut().for_each(|domain| apply_own_file(domain, &own, &state));
            respond(&it, &Certificates { authority: state.authority.clone(), domains })
        }
        LbApi::ListDomains(it) => respond(&it, &customers(&it.app, &host.control.state())?),
        LbApi::VisitApp(it) => respond(&it, &visit(host, &it.address, &it.host, &it.path).await?),
        LbApi::ReadCertificate(it) => {
            let files = request.body(&it)?;
            let state = host.control.state();
            let read = tokio::task::spawn_blocking(move || read(&files, &state)).await;
            let read = read.map_err(|error| {
                Failure::new(Code::Internal, "cannot read the certificate").because(error)
            })?;
            let certificate = read.map_err(|error| {
                let failure = Failure::new(Code::Usage, "the certificate cannot be used");
                failure.because(&error).next(error.remedy())
            })?;
            respond(&it, &certificate)
        }
    }
}

/// Checks an operator's certificate, and adds its issuers if the cluster has them.
fn read(files: &CertificateFiles, state: &State) -> Result<IssuedCertificate, CertificateError> {
    let mut keyed = rung_certificate::read(&[files.chain.as_bytes(), files.key.as_bytes()])?;
    let known = state.certificates.values().flat_map(|record| &record.issued);
    keyed.complete(known.map(|it| it.chain.as_str()).filter(|it| !it.is_empty()), now_ms());
    keyed.check(now_ms())?;
    Ok(issued(&keyed))
}

/// The public part, which the control state stores unencrypted.
pub fn issued(keyed: &KeyedChain) -> IssuedCertificate {
    let (names, chain) = (keyed.names.clone(), keyed.chain_pem());
    IssuedCertificate { names, chain, from_ms: keyed.from_ms, until_ms: keyed.until_ms }
}

fn apply_own_file(listed: &mut DomainCertificate, own: &[Pair], state: &State) {
    let (name, now) = (listed.domain.as_str(), now_ms());
    let Some(pair) = best_own(own, name, now) else { return };
    let cluster = shown(name, state, now).and_then(|(_, record)| record.issued.as_ref());
    if cluster.is_none_or(|it| overrides_names(pair, &it.names, it.until_ms, name, now)) {
        (listed.source, listed.until_ms) = (CertificateSource::File, Some(pair.keyed.until_ms));
    }
}

/// Every name that an app lists. Its `www.` and `cdn.` appear once they have a certificate or an
/// error.
fn domains(state: &State) -> Vec<DomainCertificate> {
    let managed = ManagedNames::of(state);
    let issued = state.certificates.values().flat_map(|record| &record.issued);
    let certified: BTreeSet<&String> = issued.flat_map(|issued| &issued.names).collect();
    let names = managed.iter().filter(|name| managed.is_explicit(name) || certified.contains(name));
    let names: BTreeSet<&String> = names
        .chain(state.certificates.keys().filter(|it| state.app_of_domain(it).is_none()))
        .collect();
    let served = |name: &str| shown(name, state, now_ms()).map(|(_, record)| record);
    names.into_iter().map(|name| domain(name.clone(), served(name), state)).collect()
}

/// The domains of `ctl domain`, each with the reason if it has no certificate.
fn customers(app: &str, state: &State) -> Result<Vec<DomainCertificate>, Failure> {
    let missing = || Failure::new(Code::NotFound, format!("there is no app {app}"));
    let shared = SharedCertificates::of(state, now_ms());
    let describe = |name: &String| {
        let mut listed = domain(name.clone(), shared.served(name, state), state);
        let why = match &state.authority {
            None => "automatic certificates are disabled",
            Some(_) if !is_eligible(name, state) => "no public CA certifies such a name",
            Some(_) => "it waits for its order, within the CA's rate limit",
        };
        listed.problem = listed.problem.or(listed.until_ms.is_none().then(|| why.to_owned()));
        listed.next_ms.take_if(|it| *it == 0);
        listed
    };
    Ok(state.apps.get(app).ok_or_else(missing)?.domains.iter().map(describe).collect())
}

fn domain(domain: String, record: Option<&CertificateRecord>, state: &State) -> DomainCertificate {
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
                let next = format!("run `ctl cert renew {}` to retry now", it.domain);
                (format!("cannot obtain a certificate for {}: {why}", it.domain), next)
            }
            (None, Some(0)) if is_given => {
                let message = format!("the certificate of {} has expired", it.domain);
                (message, "add a new certificate with `ctl cert add`".to_owned())
            }
            (None, Some(left)) if is_given && left < SOON_MS => {
                let days = left / DAY_MS;
                let unit = if days == 1 { "day" } else { "days" };
                let message = format!("the certificate of {} expires in {days} {unit}", it.domain);
                (message, "add a new certificate with `ctl cert add`".to_owned())
            }
            _ => return None,
        };
        let finding = Finding::new(Severity::Warning, "certificates", message, &next);
        Some(finding.failing_if(left == Some(0)))
    };
    let exposed = state.certificates.iter().filter(|(_, record)| record.key_was_exposed);
    let exposed = exposed.map(|(domain, _)| {
        let message = format!(
            "an older version stored the private key of {domain} unencrypted; the control log \
             and backups of data directories may still contain it"
        );
        let next = "add a certificate with a new key using `ctl cert add`, and revoke the old one";
        Finding::new(Severity::Warning, "certificates", message, next)
    });
    // Their DNS is the customers' concern, so only failed orders count.
    let has_failed = |it: &&CertificateRecord| it.trouble.as_ref().is_some_and(|it| it.tries > 0);
    let customers = state.apps.values().filter_map(|app| {
        let failed =
            app.domains.iter().filter_map(|it| state.certificates.get(it)).filter(has_failed);
        let (name, count) = (&app.name, Some(failed.count()).filter(|it| *it > 0)?);
        let message = format!("the CA has refused {count} of the added domains of {name}");
        let next = format!("see `ctl domain ls {name}`");
        Some(Finding::new(Severity::Warning, "certificates", message, &next).of_app(name))
    });
    domains(state).into_iter().filter_map(finding).chain(exposed).chain(customers).collect()
}
