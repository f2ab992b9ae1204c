//! Plans for certificates.

use rung_proto::api::{CertificateChange, IssuedCertificate};
use rung_proto::{Code, Failure};

use super::{Planned, Prepared};
use crate::certificates::{hosts, only_certificates};
use crate::command::{CertificateCommand, Command};
use crate::operation::{NewOperation, StepRecord, Work};
use crate::state::State;

/// An authority that is busy says so; this is for one that says nothing.
const RENEWAL_MS: u64 = 300_000;

fn operation(summary: String, subject: String, command: CertificateCommand) -> NewOperation {
    NewOperation {
        kind: "certificates".to_owned(),
        summary,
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
            format!("certificates come from {}", authority.directory),
            "certificates".to_owned(),
            CertificateCommand::SetAuthority {
                authority: Some(authority.clone()),
                account: Some(secret()?),
            },
        ),
        CertificateChange::Manual if state.authority.is_none() => return Ok(None),
        CertificateChange::Manual => operation(
            "no more certificates are asked for".to_owned(),
            "certificates".to_owned(),
            CertificateCommand::SetAuthority { authority: None, account: None },
        ),
        CertificateChange::Add { certificate, .. } => {
            let domain = certificate.names.first().cloned().unwrap_or_default();
            // An older node may have read the files, and left the key in the chain.
            let chain = only_certificates(&certificate.chain);
            let (certificate, key) =
                (IssuedCertificate { chain, ..certificate.clone() }, secret()?);
            operation(
                format!("show a certificate for {}", certificate.names.join(", ")),
                subject(&domain),
                CertificateCommand::Put { domain, certificate, key, given: true },
            )
        }
        CertificateChange::Remove { domain } => {
            if !state.certificates.contains_key(domain) {
                return Err(unknown(domain, state));
            }
            let command = CertificateCommand::Remove { domain: domain.clone() };
            operation(format!("remove the certificate of {domain}"), subject(domain), command)
        }
        CertificateChange::Renew { domain } => return renew(domain, state).map(Some),
    };
    Ok(Some(planned))
}

fn renew(domain: &str, state: &State) -> Result<NewOperation, Failure> {
    if state.authority.is_none() {
        return Err(Failure::new(Code::Precondition, "no authority is asked for certificates")
            .next("`ctl cert auto`"));
    }
    if !hosts(state).iter().any(|host| host == domain) {
        return Err(unknown(domain, state));
    }
    let command = CertificateCommand::Want { domain: domain.to_owned() };
    let work = Work::Certified { domain: domain.to_owned(), after: state.index };
    let step = StepRecord::new("ask the authority", work, RENEWAL_MS);
    let summary = format!("get a certificate for {domain}");
    Ok(NewOperation { steps: vec![step], ..operation(summary, subject(domain), command) })
}

fn unknown(domain: &str, state: &State) -> Failure {
    let known: Vec<&str> = state.certificates.keys().map(String::as_str).collect();
    let why = match known[..] {
        [] => "there is none yet".to_owned(),
        _ => format!("there are some for {}", known.join(", ")),
    };
    Failure::new(Code::NotFound, format!("no certificate or app is for {domain}")).because(why)
}
