//! Certificates of apps' domains.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use rung_api::endpoints::ListDomains;
use rung_api::endpoints::{ListCertificates, ReadCertificate};
use rung_api::{
    CertificateAuthority, CertificateChange, CertificateFiles, Change, ExternalAccount,
};
use rung_certificate::{CertificateError, Material};
use rung_proto::{Code, Failure};

use crate::args::CertCommand;
use crate::args::DomainCommand;
use crate::client::Client;
use crate::files::{read_bytes, read_text};
use crate::mutation;
use crate::output::{Exit, Screen, Trouble, now_ms};
use crate::render::certificates;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

pub async fn run(screen: &Screen, client: &Client, command: CertCommand) -> Result<Exit, Trouble> {
    let (change, options) = match command {
        CertCommand::Ls => {
            let all = client.fetch(ListCertificates).await?;
            screen.show(
                &all,
                |all| all.domains.iter().map(|one| one.domain.clone()).collect(),
                |all| certificates::list(all, &screen.table(&certificates::domains(all, now_ms()))),
            );
            return Ok(Exit::Done);
        }
        CertCommand::Auto { off: true, options, .. } => (CertificateChange::Manual, options),
        CertCommand::Auto { email, authority, ca, account, account_key, options, .. } => {
            let authority = authority_of(email, authority, ca.as_deref())?;
            let external = match account.zip(account_key) {
                None => None,
                Some((id, key)) => {
                    Some(ExternalAccount { id, key: read_text(&key)?.trim().to_owned() })
                }
            };
            (CertificateChange::Automatic { authority, external }, options)
        }
        CertCommand::Add { certificate, key, chain, options } => {
            let files = read_files([certificate].into_iter().chain(key).chain(chain))?;
            let certificate = client.call(ReadCertificate, &files).await?;
            match [&files.chain, &certificate.chain].map(|it| it.matches("-----BEGIN").count()) {
                [_, 1] => screen.note(
                    "there is only one certificate; if the CA also sent intermediate \
                     certificates, add them with --chain, or clients will not trust it",
                ),
                [1, _] => screen.note("using the intermediate certificates stored in the cluster"),
                _ => {}
            }
            (CertificateChange::Add { certificate, key: files.key }, options)
        }
        CertCommand::Renew { domain, options } => {
            (CertificateChange::Renew { domain: lower(&domain) }, options)
        }
        CertCommand::Rm { domain, options } => {
            (CertificateChange::Remove { domain: lower(&domain) }, options)
        }
    };
    mutation::run(screen, client, Change::Certificates { change }, &options).await
}

/// Converts the files to an ordered PEM chain and a PEM key, which nodes of every version read.
fn read_files(paths: impl Iterator<Item = PathBuf>) -> Result<CertificateFiles, Failure> {
    let unusable = |what: &dyn Display, error: CertificateError| {
        let failure = Failure::new(Code::Usage, format!("{what} cannot be used"));
        failure.because(&error).next(error.remedy())
    };
    let mut paths: Vec<PathBuf> = paths.collect();
    // Standard input can be read only once.
    paths.dedup();
    let mut material = Material::default();
    for path in paths {
        material.add(&read_bytes(&path)?).map_err(|error| unusable(&path.display(), error))?;
    }
    let keyed = material.assemble().map_err(|error| unusable(&"the certificate", error))?;
    Ok(CertificateFiles { chain: keyed.chain_pem(), key: keyed.key_pem() })
}

fn lower(domain: &str) -> String {
    domain.trim_end_matches('.').to_ascii_lowercase()
}

fn authority_of(
    email: Option<String>,
    directory: Option<String>,
    ca: Option<&Path>,
) -> Result<CertificateAuthority, Failure> {
    let directory = directory.unwrap_or_else(|| LETS_ENCRYPT.to_owned());
    if !directory.starts_with("https://") {
        return Err(Failure::new(Code::Usage, "the ACME directory URL must begin with https://"));
    }
    if email.as_ref().is_some_and(|email| !email.contains('@')) {
        return Err(Failure::new(Code::Usage, "the email address is invalid"));
    }
    Ok(CertificateAuthority { directory, ca: ca.map(read_text).transpose()?, email })
}

pub async fn domain(
    screen: &Screen,
    client: &Client,
    command: DomainCommand,
) -> Result<Exit, Trouble> {
    let (it, on) = match command {
        DomainCommand::Add(arguments) => (arguments, true),
        DomainCommand::Rm(arguments) => (arguments, false),
        DomainCommand::Ls { app } => {
            let domains = client.fetch(ListDomains::new(&app)).await?;
            let all = rung_api::Certificates { authority: None, domains };
            screen.show(
                &all.domains,
                |domains| domains.iter().map(|it| it.domain.clone()).collect(),
                |_| screen.table(&certificates::domains(&all, now_ms())),
            );
            return Ok(Exit::Done);
        }
    };
    mutation::run(
        screen,
        client,
        Change::SetDomains { app: it.app, domains: it.domains, on },
        &it.options,
    )
    .await
}
