//! Plans for certificates.

use rung_api::{CertificateChange, IssuedCertificate};
use rung_proto::{Code, Failure};

use super::{Planned, Prepared};
use crate::decisions::certificates::{ManagedNames, covers, shown};
use crate::state::certificate_chains::only_certificates;
use crate::state::command::{CertificateCommand, Command};
use crate::state::operation::{NewOperation, StepRecord, Work};
use crate::state::sealed::Sealed;
use crate::state::{CertificateRecord, State};

/// An authority that is busy says so; this is for one that says nothing.
const RENEWAL_MS: u64 = 300_000;

fn operation(
    summary: String,
    result: String,
    subject: String,
    command: CertificateCommand,
) -> NewOperation {
    NewOperation {
        kind: "certificates".to_owned(),
        summary,
        result,
        subjects: vec![subject],
        initial: vec![Command::Certificates(command)],
        steps: Vec::new(),
        compensation: Vec::new(),
    }
}

fn subject(domain: &str) -> String {
    format!("certificate/{domain}")
}

pub(super) fn change(
    change: &CertificateChange,
    prepared: Prepared,
    state: &State,
) -> Result<Planned, Failure> {
    let secret = || {
        let secret = prepared.secret.clone();
        secret.ok_or_else(|| Failure::new(Code::Internal, "the key was not prepared"))
    };
    let planned = match change {
        CertificateChange::Automatic { authority, .. } => operation(
            format!("enable automatic certificates from {}", authority.directory),
            format!("automatic certificates from {} are enabled", authority.directory),
            "certificates".to_owned(),
            CertificateCommand::SetAuthority {
                authority: Some(authority.clone()),
                account: Some(secret()?),
            },
        ),
        CertificateChange::Manual if state.authority.is_none() => return Ok(None),
        CertificateChange::Manual => operation(
            "disable automatic certificates".to_owned(),
            "automatic certificates are disabled".to_owned(),
            "certificates".to_owned(),
            CertificateCommand::SetAuthority { authority: None, account: prepared.secret.clone() },
        ),
        CertificateChange::Add { certificate, .. } => add(certificate, secret()?, state),
        CertificateChange::Remove { domain } => remove(domain, state)?,
        CertificateChange::Renew { domain } => return renew(domain, state).map(Some),
    };
    Ok(Some(planned))
}

/// Installs a certificate, and removes the records whose names it covers completely.
fn add(certificate: &IssuedCertificate, key: Sealed, state: &State) -> NewOperation {
    let domain = certificate.names.first().cloned().unwrap_or_default();
    let mut summary = format!("install a certificate for {}", certificate.names.join(", "));
    let result = format!("the certificate for {} is installed", certificate.names.join(", "));
    let overwritten = state.certificates.get(&domain).and_then(|record| record.issued.as_ref());
    let names = overwritten.into_iter().flat_map(|issued| &issued.names);
    let lost: Vec<&str> = names.filter(|it| !covers(certificate, it)).map(String::as_str).collect();
    if !lost.is_empty() {
        summary = format!("{summary}; the one it replaces also covered {}", lost.join(", "));
    }
    let is_replaced = |name: &str, record: &CertificateRecord| match &record.issued {
        Some(issued) => issued.names.iter().all(|name| covers(certificate, name)),
        None => covers(certificate, name),
    };
    let removals: Vec<Command> = (state.certificates.iter())
        .filter(|(name, record)| **name != domain && !record.wanted && is_replaced(name, record))
        .map(|(name, _)| Command::Certificates(CertificateCommand::Remove { domain: name.clone() }))
        .collect();
    // An older node may have read the files, and left the key in the chain.
    let chain = if state.seals_chain(certificate) {
        String::new()
    } else {
        only_certificates(&certificate.chain)
    };
    let (certificate, subject) =
        (IssuedCertificate { chain, ..certificate.clone() }, subject(&domain));
    let put = CertificateCommand::Put { domain, certificate, key, given: true };
    let mut planned = operation(summary, result, subject, put);
    planned.initial.extend(removals);
    planned
}

/// Removes the record of `name`, or else the added certificate that lists it.
fn remove(name: &str, state: &State) -> Result<NewOperation, Failure> {
    let own = state.certificates.get_key_value(name);
    let found = own.or_else(|| listing(name, state).filter(|(_, record)| record.given));
    let (domain, record) = found.ok_or_else(|| unknown(name, state))?;
    let names = record.issued.as_ref().map_or_else(|| domain.clone(), |it| it.names.join(", "));
    let command = CertificateCommand::Remove { domain: domain.clone() };
    Ok(operation(
        format!("remove the certificate of {names}"),
        format!("the certificate for {names} was removed"),
        subject(domain),
        command,
    ))
}

/// The certificate that is served for `name`, unless it covers it only with a wildcard.
fn listing<'a>(name: &str, state: &'a State) -> Option<(&'a String, &'a CertificateRecord)> {
    shown(name, state, 0).filter(|(_, record)| {
        record.issued.as_ref().is_some_and(|issued| issued.names.iter().any(|it| it == name))
    })
}

fn renew(domain: &str, state: &State) -> Result<NewOperation, Failure> {
    if state.authority.is_none() {
        return Err(Failure::new(Code::Precondition, "automatic certificates are disabled")
            .next("enable them with `ctl cert auto`"));
    }
    let names = ManagedNames::of(state);
    if !names.contains(domain) && state.app_of_domain(domain).is_none() {
        return Err(unknown(domain, state));
    }
    // A companion is renewed with the certificate that it is part of.
    let owner = listing(domain, state).filter(|(it, record)| !record.given && names.contains(it));
    let domain = owner.map_or(domain, |(owner, _)| owner.as_str());
    let command = CertificateCommand::Want { domain: domain.to_owned() };
    let work = Work::Certified { domain: domain.to_owned(), after: state.index };
    let step = StepRecord::new("request the certificate from the CA", work, RENEWAL_MS);
    let summary = format!("get a certificate for {domain}");
    let result = format!("{domain} has a new certificate");
    Ok(NewOperation { steps: vec![step], ..operation(summary, result, subject(domain), command) })
}

fn unknown(domain: &str, state: &State) -> Failure {
    let known = state.certificates.keys().filter(|it| state.app_of_domain(it).is_none());
    let known: Vec<&str> = known.map(String::as_str).collect();
    let why = match known[..] {
        [] => "the cluster has no certificates yet".to_owned(),
        _ => format!("the cluster has certificates for {}", known.join(", ")),
    };
    Failure::new(Code::NotFound, format!("no certificate or app matches {domain}")).because(why)
}
