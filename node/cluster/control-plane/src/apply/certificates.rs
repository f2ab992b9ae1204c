//! Commands about certificates.

use rung_proto::{Code, Failure};

use super::{Attempt, refuse};
use crate::state::command::CertificateCommand;
use crate::state::{
    CertificateRecord, MAX_CERTIFICATES, MAX_CHAIN_BYTES, MAX_PROOFS, ProofRecord, Update,
};

impl Attempt<'_> {
    pub(super) fn certificates(&mut self, command: &CertificateCommand) -> Result<(), Failure> {
        match command {
            CertificateCommand::SetAuthority { authority, account } => {
                let authority = authority.clone().map(Box::new);
                self.put(Update::Authority(authority));
                self.machine.secrets.acme_account.clone_from(account);
                // What the former one refused, this one may give.
                let failed =
                    self.machine.state.certificates.iter().filter(|it| it.1.trouble.is_some());
                let domains: Vec<String> = failed.map(|(domain, _)| domain.clone()).collect();
                for domain in domains {
                    self.change_certificate(&domain, |record| record.trouble = None)?;
                }
            }
            CertificateCommand::KeepAccount { account } => {
                self.machine.secrets.acme_account = Some(account.clone());
            }
            CertificateCommand::Prove { token, domain, answer } => {
                if self.machine.state.proofs.len() >= MAX_PROOFS {
                    return refuse(Code::Precondition, "too many certificate requests are pending");
                }
                let (domain, answer, index) = (domain.clone(), answer.clone(), self.index);
                let record = ProofRecord { domain, answer, index };
                self.put(Update::Proof(token.clone(), Some(Box::new(record))));
            }
            CertificateCommand::Put { domain, certificate, key, given } => {
                if certificate.chain.len() > MAX_CHAIN_BYTES {
                    return refuse(Code::Usage, "the certificate is too long");
                }
                self.forget_proofs(domain);
                let (version, given) = (self.index, *given);
                self.change_certificate(domain, |record| {
                    let issued = Some(certificate.clone());
                    *record = CertificateRecord { issued, version, given, ..Default::default() };
                })?;
                self.machine.secrets.certificate_keys.insert(domain.clone(), key.clone());
                self.certificate_event(
                    domain,
                    "certificate",
                    format!("{domain} has a new certificate"),
                );
            }
            CertificateCommand::Failed { domain, trouble } => {
                self.forget_proofs(domain);
                self.change_certificate(domain, |record| {
                    record.wanted = false;
                    record.trouble = Some(trouble.clone());
                })?;
                let message = format!("no certificate for {domain}: {}", trouble.why);
                self.certificate_event(domain, "certificate-failed", message);
            }
            CertificateCommand::Want { domain } => {
                self.change_certificate(domain, |record| {
                    record.wanted = true;
                    record.trouble = None;
                })?;
            }
            CertificateCommand::Remove { domain } => self.remove_certificates([domain]),
        }
        Ok(())
    }

    fn change_certificate(
        &mut self,
        domain: &str,
        change: impl FnOnce(&mut CertificateRecord),
    ) -> Result<(), Failure> {
        let state = &self.machine.state;
        let mut record = state.certificates.get(domain).cloned().unwrap_or_default();
        change(&mut record);
        if !record.has_sealed_chain() && !state.has_room_for_certificate(domain) {
            return refuse(
                Code::Precondition,
                format!("the cluster has reached the limit of {MAX_CERTIFICATES} certificates"),
            );
        }
        self.put(Update::Certificate(domain.to_owned(), Some(Box::new(record))));
        Ok(())
    }

    pub(super) fn remove_certificates<'a>(
        &mut self,
        domains: impl IntoIterator<Item = &'a String>,
    ) {
        for domain in domains {
            if self.machine.state.certificates.contains_key(domain) {
                self.put(Update::Certificate(domain.clone(), None));
                self.machine.secrets.certificate_keys.remove(domain);
            }
        }
    }

    /// Those of customers' domains would displace all other events.
    fn certificate_event(&mut self, domain: &str, kind: &'static str, message: String) {
        if self.machine.state.app_of_domain(domain).is_none() {
            self.event(kind, message, None, None);
        }
    }

    fn forget_proofs(&mut self, domain: &str) {
        let proofs = self.machine.state.proofs.iter();
        let gone = proofs.filter(|(_, proof)| proof.domain == domain);
        let gone: Vec<String> = gone.map(|(token, _)| token.clone()).collect();
        gone.into_iter().for_each(|token| self.put(Update::Proof(token, None)));
    }
}
