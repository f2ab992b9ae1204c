//! Certificates of apps' domains, as the node that leads the control group keeps them.

use rung_api::IssuedCertificate;
use rung_control_plane::Command;
use rung_control_plane::state::Trouble;
use rung_control_plane::state::command::CertificateCommand;
use rung_proto::{Code, Failure};

use crate::cluster::control::ProposeFailure;
use crate::cluster::protocol::AcmeAccount;
use crate::handle::host::Host;

impl Host {
    /// Whether this node leads the control group, as far as it knows.
    pub fn leads(&self) -> bool {
        self.control.group().is_some_and(|group| group.status().borrow().is_leader())
    }

    /// The cluster's account with the authority that gives certificates.
    ///
    /// # Errors
    /// When this node does not vote.
    pub fn acme_account(&self) -> Result<AcmeAccount, Failure> {
        self.leader_requests.account()
    }

    /// # Errors
    /// When this node does not lead.
    pub async fn keep_acme_account(&self, account: &AcmeAccount) -> Result<(), Failure> {
        let account = self.leader_requests.seal_account(account)?;
        self.certificates(CertificateCommand::KeepAccount { account }).await
    }

    /// Has every balancer give an answer to an authority that asks for `token`.
    ///
    /// # Errors
    /// When this node does not lead.
    pub async fn prove(
        &self,
        domain: String,
        token: String,
        answer: String,
    ) -> Result<(), Failure> {
        self.certificates(CertificateCommand::Prove { token, domain, answer }).await
    }

    /// Has every balancer show a certificate.
    ///
    /// # Errors
    /// When this node does not lead.
    pub async fn keep_certificate(
        &self,
        domain: String,
        mut certificate: IssuedCertificate,
        key: &str,
    ) -> Result<(), Failure> {
        let secret = self.leader_requests.secret_of(&certificate, key);
        if secret != key {
            certificate.chain.clear();
        }
        let key = self.leader_requests.seal_certificate_key(&domain, &secret)?;
        let given = false;
        self.certificates(CertificateCommand::Put { domain, certificate, key, given }).await
    }

    /// Removes a certificate that another one has made redundant.
    ///
    /// # Errors
    /// When this node does not lead.
    pub async fn remove_certificate(&self, domain: String) -> Result<(), Failure> {
        self.certificates(CertificateCommand::Remove { domain }).await
    }

    /// Remembers that there is no certificate, and why.
    ///
    /// # Errors
    /// When this node does not lead.
    pub async fn no_certificate(&self, domain: String, trouble: Trouble) -> Result<(), Failure> {
        self.certificates(CertificateCommand::Failed { domain, trouble }).await
    }

    async fn certificates(&self, command: CertificateCommand) -> Result<(), Failure> {
        match self.control.propose(Command::Certificates(command), "", None).await {
            Ok(_) => Ok(()),
            Err(ProposeFailure::Refused(failure)) => Err(failure),
            Err(ProposeFailure::NotLeader(_)) => {
                Err(Failure::new(Code::NoQuorum, "another node leads the control group now"))
            }
        }
    }
}
