//! What only the leader of the control group can do for others.

mod alerts;
mod apps;
mod attachments;
mod backups;
mod dns;
mod log_drains;
mod operators;
mod outside_stores;
mod passwords;
mod projects;
mod purges;
mod restores;
mod retry;

pub use backups::OpenedSecrets;
pub use purges::RetainedFiles;

use std::collections::BTreeMap;
use std::time::Duration;

use rung_api::{
    AlertChange, BackupChange, CertificateChange, Change, ChangeAnswer, ChangeRequest, Token,
    TokenCreated, TokenRequest,
};
use rung_control_plane::plans::Prepared;
use rung_control_plane::queries::bindings;
use rung_control_plane::state::command::DatabaseCommand;
use rung_control_plane::state::idempotency::{Decision, IdempotencyKey};
use rung_control_plane::state::sealed::Sealed;
use rung_control_plane::state::secrets::{
    ACME_PURPOSE, CA_PURPOSE, Hash, Secrets, certificate_purpose, token_id,
};
use rung_control_plane::state::{NodeRecord, PublicAddress, formats};
use rung_control_plane::{Answer, Command, State, plan as plan_change};
use rung_membership::Membership;
use rung_proto::format::OLDEST_LIVE;
use rung_proto::{Code, Failure, Incarnation, NodeId, Role, encoding};
use rung_transport::{CertificateAuthority, JoinToken, csr_public_key};

use crate::cluster::bundles::Bundles;
use crate::cluster::clocks::MAX_CLOCK_SKEW_MS;
use crate::cluster::control::{Control, ProposeFailure};
use crate::cluster::protocol::{
    AcmeAccount, Contact, Joiner, LeaderAnswer, LeaderReply, LeaderRequest, Welcome,
};
use crate::cluster::soft_state::SoftState;
use crate::cluster::{access, observe};
use crate::leader::scaling::Scaling;
use crate::machine::clock::now_ms;
use crate::machine::settings::check_name;

pub const TWO_NODES: &str = "two nodes have no majority if either is lost: writes and changes \
    then stop until it returns or you run `ctl recover --all`; add a third node";
const MAX_VERSION: usize = 64;
const MAX_TOKEN_TTL_S: u64 = 30 * 86_400;
const BARRIER: Duration = Duration::from_secs(5);

/// SHA-256, by which tokens and keys are known.
pub fn hash(bytes: &[u8]) -> Hash {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[derive(Clone)]
pub struct LeaderRequests {
    pub control: Control,
    pub membership: Membership,
    pub soft: SoftState,
    pub bundles: Bundles,
    pub scaling: Scaling,
    pub certificate_lifetime: Duration,
    pub retained_files: RetainedFiles,
}

impl LeaderRequests {
    /// Serves a request if this node leads.
    pub async fn serve(&self, request: LeaderRequest) -> LeaderReply {
        let leads = self.control.group().is_some_and(|group| group.status().borrow().is_leader());
        if !leads {
            return LeaderReply::NotLeader { leader: self.control.leadership().leader };
        }
        match self.answer(request).await {
            Ok(answer) => LeaderReply::Answer(Box::new(answer)),
            Err(failure) => failure.into(),
        }
    }

    async fn answer(&self, request: LeaderRequest) -> Result<LeaderAnswer, ProposeFailure> {
        // A restarted node can lead before it has replayed its log, and so with old secrets.
        if self.control.published().is_replica_behind() {
            self.barrier().await?;
        }
        if matches!(
            request,
            LeaderRequest::Change(_)
                | LeaderRequest::KeyedChange { .. }
                | LeaderRequest::Restore(_)
                | LeaderRequest::Admit(_)
        ) {
            self.wait_for_live_format().await?;
        }
        match request {
            LeaderRequest::Change(request) => self.change(&request, None).await,
            LeaderRequest::KeyedChange { request, key, is_retry } => match is_retry {
                true => self.retry_change(&request, key).await,
                false => self.change(&request, Some(key)).await,
            },
            LeaderRequest::CreateToken(request) => self.create_token(request).await,
            LeaderRequest::RevokeToken { id, by } => self.revoke_token(id, &by).await,
            LeaderRequest::Tokens => Ok(LeaderAnswer::Tokens(self.tokens())),
            LeaderRequest::Admit(joiner) => self.admit(*joiner).await,
            LeaderRequest::Renew { node, csr } => {
                let welcome = self.renew(node, &csr)?;
                Ok(LeaderAnswer::Welcome(Box::new(welcome)))
            }
            LeaderRequest::CertifyServer { node, csr } => self.certify_server(node, &csr),
            LeaderRequest::Started {
                node,
                incarnation,
                mesh,
                admin,
                public,
                addresses,
                version,
                format,
            } => {
                formats::refuse_older(format, &version, &self.control.state())
                    .map_err(ProposeFailure::Refused)?;
                let addresses = Self::recordable(addresses);
                let update = Command::UpdateNode {
                    node,
                    incarnation,
                    mesh,
                    admin,
                    public,
                    addresses,
                    version,
                };
                self.control.propose(update, "", None).await?;
                Ok(LeaderAnswer::Index(self.control.state().index))
            }
            LeaderRequest::Members => self.members().await,
            LeaderRequest::Position => self.position().await,
            LeaderRequest::RecordAccess { token_hash, action } => {
                self.record_access(token_hash, action).await
            }
            LeaderRequest::Password { credential } => {
                let key = self.key().map_err(ProposeFailure::Refused)?;
                Ok(LeaderAnswer::Password(access::password(&key, &credential)))
            }
            LeaderRequest::Scaling => self
                .scaling
                .explain()
                .await
                .map(LeaderAnswer::Scaling)
                .map_err(ProposeFailure::Refused),
            LeaderRequest::BackupSecrets => {
                let (secrets, revision) = self.backup_secrets().map_err(ProposeFailure::Refused)?;
                Ok(LeaderAnswer::BackupSecrets { secrets, revision })
            }
            LeaderRequest::TsigSecrets => self.tsig_secrets().map_err(ProposeFailure::Refused),
            LeaderRequest::AlertEndpoints => {
                let endpoints = self.alert_endpoints().map_err(ProposeFailure::Refused)?;
                Ok(LeaderAnswer::AlertEndpoints(endpoints))
            }
            LeaderRequest::LogDrain { name } => {
                self.log_drain(&name).map_err(ProposeFailure::Refused)
            }
            LeaderRequest::RecordAlert(command) => self.record_alert(command).await,
            LeaderRequest::RecordEvent { kind, message, node, app } => {
                let note = Command::Note { kind, message, node: Some(node), app: Some(app) };
                self.control.propose(note, "", None).await?;
                Ok(LeaderAnswer::Index(self.control.state().index))
            }
            LeaderRequest::Restore(request) => self.restore(&request).await,
            LeaderRequest::StageRestore { database, command } => {
                self.change_database(database, DatabaseCommand::Staging(command)).await
            }
            LeaderRequest::RequireLogin { database, roles } => {
                self.change_database(database, DatabaseCommand::RequireLogin { roles }).await
            }
            LeaderRequest::SetImport { database, record } => {
                self.change_database(database, DatabaseCommand::SetImport(record)).await
            }
            LeaderRequest::RestoreSource { operation, key } => {
                self.restore_source(operation, &key).await
            }
            LeaderRequest::CertificateKey { domain } => {
                self.certificate_key(&domain).map_err(ProposeFailure::Refused)
            }
        }
    }

    /// Delays a request until the format of old data is raised, which is a leader's first change.
    async fn wait_for_live_format(&self) -> Result<(), ProposeFailure> {
        let mut state = self.control.watch_state();
        let raised = state.wait_for(|state| state.format >= OLDEST_LIVE);
        if tokio::time::timeout(BARRIER, raised).await.is_ok_and(|it| it.is_ok()) {
            return Ok(());
        }
        Err(ProposeFailure::Refused(
            Failure::new(Code::NoQuorum, "the cluster accepts no changes yet; nothing was changed")
                .because("no majority of the voters has confirmed the upgrade of its format")
                .next("start the other voters with this version, and try again"),
        ))
    }

    /// Waits until this node has applied everything that was ever confirmed.
    async fn barrier(&self) -> Result<rung_consensus::Group, ProposeFailure> {
        let Some(group) = self.control.group() else {
            return Err(ProposeFailure::NotLeader(None));
        };
        group.read_barrier(BARRIER).await.map_err(|error| match error {
            // Leadership is moving, so the caller retries at the next leader.
            rung_consensus::ReadError::NotLeader { .. } => ProposeFailure::NotLeader(None),
            error => ProposeFailure::Refused(
                Failure::new(Code::NoQuorum, "no quorum has confirmed the control state")
                    .because(error),
            ),
        })?;
        Ok(group)
    }

    async fn members(&self) -> Result<LeaderAnswer, ProposeFailure> {
        let status = self.barrier().await?.status().borrow().clone();
        let members = status.voters.union(&status.learners).copied().collect();
        Ok(LeaderAnswer::Members(members))
    }

    fn secrets(&self) -> Secrets {
        self.control.published().secrets.read().clone()
    }

    // Changes.

    /// Plans a change from the newest state and starts it from exactly that
    /// state. When another change comes between, it is planned again, unless the
    /// caller named the state that it must be planned from.
    async fn change(
        &self,
        request: &ChangeRequest,
        key: Option<IdempotencyKey>,
    ) -> Result<LeaderAnswer, ProposeFailure> {
        match request.if_index {
            Some(_) => self.plan_once(request, key).await,
            None => self.control.contention.retry(|| self.plan_once(request, key)).await,
        }
    }

    async fn plan_once(
        &self,
        request: &ChangeRequest,
        key: Option<IdempotencyKey>,
    ) -> Result<LeaderAnswer, ProposeFailure> {
        let refused = ProposeFailure::Refused;
        self.barrier().await?;
        let state = self.control.state();
        if let Some(expected) = request.if_index
            && expected != state.index
        {
            let failure =
                Failure::new(Code::IndexChanged, "the cluster state has changed in the meantime")
                    .because(format!("it is at index {}, not {expected}", state.index))
                    .next("review the current state and retry with the new index");
            return Err(ProposeFailure::Refused(failure));
        }
        self.authorize(request, &state).await.map_err(refused)?;
        let mut prepared = self.prepare(&request.change).await.map_err(refused)?;
        self.refuse_shared_stores(request, &prepared, &state).await.map_err(refused)?;
        prepared.adopt.clone_from(&request.adopt);
        prepared.guard = match (&request.guard, &request.change) {
            (Some(guard), _) => (**guard).clone(),
            (None, Change::Deploy { .. } | Change::DeployWithEnv { .. }) => {
                rung_api::DataGuard::unstated()
            }
            (None, _) => rung_api::DataGuard::default(),
        };
        let leadership = self.control.leadership();
        let view = observe::view(&state, &self.membership.view(), &self.soft, &leadership);
        let planned = plan_change(&request.change, prepared, &state, &view).map_err(refused)?;
        let Some(mut new) = planned else {
            return Ok(LeaderAnswer::Change(ChangeAnswer::Nothing { index: state.index }));
        };
        if let Some(source) = &request.source {
            rung_control_plane::plans::record_source(&mut new, source);
        }
        if request.dry_run {
            let mut steps = self.variable_changes(&request.change, &new).map_err(refused)?;
            steps.extend(new.steps.iter().map(|step| step.name.clone()));
            let plan = ChangeAnswer::Plan { index: state.index, summary: new.summary, steps };
            return Ok(LeaderAnswer::Change(plan));
        }
        let command = match key {
            Some(key) => Command::Decide { key, decision: Decision::Start(Box::new(new)) },
            None => Command::StartOperation(Box::new(new)),
        };
        let answer =
            self.control.propose(command, &request.requested_by, Some(state.index)).await?;
        let Answer::Operation(id) = answer else {
            return Err(internal("an operation was started and has no id"));
        };
        let state = self.control.state();
        let Some(record) = state.operations.get(&id) else {
            return Err(internal("a started operation is missing"));
        };
        Ok(LeaderAnswer::Change(ChangeAnswer::Started { operation: record.to_api() }))
    }

    /// Looks up and seals what the pure planner cannot.
    async fn prepare(&self, change: &Change) -> Result<Prepared, Failure> {
        match change {
            Change::Deploy { bundle } => self.prepare_deploy(*bundle, &BTreeMap::new()).await,
            Change::DeployWithEnv { bundle, set } => self.prepare_deploy(*bundle, set).await,
            Change::SetEnv { app, set, unset, .. } => {
                Ok(Prepared { env: self.seal_env(app, set, unset)?, ..Prepared::default() })
            }
            Change::Restart { app } | Change::SetRedisUrl { app, .. } => self.prepare_restart(app),
            Change::RemoveApp { app } | Change::RemoveAppAndData { app, .. } => {
                self.prepare_app_removal(app)
            }
            Change::RemoveDatabase { name, .. } => self.prepare_database_removal(name),
            Change::RotatePasswords { app } => self.prepare_rotation(app),
            Change::DatabaseRole { database, name, change } => {
                self.prepare_role(database, name, change)
            }
            Change::SetGeoDatabase { database: Some(database) } => self.prepare_geo(database).await,
            Change::Purge { purge } => self.retained_files.prepare(purge).await,
            Change::Secondary { change } => self.prepare_secondary(change),
            Change::SetLogDrain { name, settings: Some(settings), .. } => Ok(Prepared {
                secret: Some(self.seal_log_drain(name, settings)?),
                ..Prepared::default()
            }),
            Change::Alert { change: AlertChange::AddReceiver { name, endpoint, .. } } => {
                let secret = Some(self.seal_alert_endpoint(name, endpoint)?);
                Ok(Prepared { secret, ..Prepared::default() })
            }
            Change::Certificates { change } => {
                let secret = match change {
                    CertificateChange::Automatic { external, .. } => {
                        // Some CAs accept a binding only once, so only another binding replaces
                        // the account. The client ignores an account with another CA.
                        let kept = self
                            .account()
                            .ok()
                            .filter(|it| external.is_none() || it.external == *external);
                        let credentials = kept.and_then(|it| it.credentials);
                        let account = AcmeAccount { external: external.clone(), credentials };
                        Some(self.seal_account(&account)?)
                    }
                    CertificateChange::Manual => self.secrets().acme_account,
                    CertificateChange::Add { certificate, key } => {
                        let domain = certificate.names.first().cloned().unwrap_or_default();
                        Some(self.seal_certificate_key(&domain, &self.secret_of(certificate, key))?)
                    }
                    _ => None,
                };
                Ok(Prepared { secret, ..Prepared::default() })
            }
            Change::Backup { change: BackupChange::Setup(setup) } => {
                let secret = Some(self.seal_backup_secrets(&setup.secrets)?);
                Ok(Prepared { secret, ..Prepared::default() })
            }
            _ => {
                let verifiers = self.verifiers(bindings::created_by(change)?)?;
                Ok(Prepared { verifiers, ..Prepared::default() })
            }
        }
    }

    fn key(&self) -> Result<rung_control_plane::state::sealed::ClusterKey, Failure> {
        self.control.cluster_key().ok_or_else(|| {
            Failure::new(Code::Internal, "this voter does not have the cluster key")
                .next("`ctl move control` to another node, and report this")
        })
    }

    // Certificates of apps' domains.

    /// What is sealed for a certificate: its key, and for a customer's domain also its chain.
    pub(crate) fn secret_of(&self, certificate: &rung_api::IssuedCertificate, key: &str) -> String {
        match self.control.state().seals_chain(certificate) {
            true => format!("{key}\n{}", certificate.chain),
            false => key.to_owned(),
        }
    }

    /// Seals the key of a certificate for the log.
    ///
    /// # Errors
    /// When this node does not vote.
    pub fn seal_certificate_key(&self, domain: &str, key: &str) -> Result<Sealed, Failure> {
        Ok(self.key()?.seal(&certificate_purpose(domain), key.as_bytes()))
    }

    /// Seals what the cluster knows of its account with a certificate authority.
    ///
    /// # Errors
    /// When this node does not vote.
    pub fn seal_account(&self, account: &AcmeAccount) -> Result<Sealed, Failure> {
        Ok(self.key()?.seal(ACME_PURPOSE, &encoding::encode(account)))
    }

    /// The cluster's account with a certificate authority.
    ///
    /// # Errors
    /// When this node does not vote, or there is none.
    pub fn account(&self) -> Result<AcmeAccount, Failure> {
        let unreadable = |why: &dyn std::fmt::Display| {
            Failure::new(Code::Internal, "the ACME account cannot be read")
                .because(why)
                .next("`ctl cert auto` creates a new account")
        };
        let sealed = self.secrets().acme_account;
        let sealed = sealed.ok_or_else(|| unreadable(&"no account is stored"))?;
        let opened = self.key()?.open(ACME_PURPOSE, &sealed).map_err(|error| unreadable(&error))?;
        encoding::decode(&opened).map_err(|error| unreadable(&error))
    }

    fn certificate_key(&self, domain: &str) -> Result<LeaderAnswer, Failure> {
        let version = self.control.state().certificates.get(domain).map(|record| record.version);
        let sealed = self.secrets().certificate_keys.get(domain).cloned();
        let (Some(version), Some(sealed)) = (version, sealed) else {
            let what = format!("there is no certificate for {domain}");
            return Err(Failure::new(Code::NotFound, what));
        };
        let wrong = |why: String| {
            Failure::new(Code::Internal, "the key of a certificate cannot be read").because(why)
        };
        let opened = self.key()?.open(&certificate_purpose(domain), &sealed);
        let key = opened.map_err(|error| wrong(error.to_string()))?;
        let key = String::from_utf8(key).map_err(|error| wrong(error.to_string()))?;
        Ok(LeaderAnswer::CertificateKey { key, version })
    }

    // Tokens.

    async fn create_token(&self, request: TokenRequest) -> Result<LeaderAnswer, ProposeFailure> {
        if request.uses == 0 || request.ttl_s == 0 || request.ttl_s > MAX_TOKEN_TTL_S {
            return Err(ProposeFailure::Refused(Failure::new(
                Code::Usage,
                "a token must allow at least one use and be valid for at most 30 days",
            )));
        }
        let authority = self.authority()?;
        let token = JoinToken::random(authority.hash());
        let secret_hash = hash(&token.secret);
        let expires_ms = now_ms() + request.ttl_s * 1000;
        let command = Command::CreateToken { hash: secret_hash, expires_ms, uses: request.uses };
        self.control.propose(command, &request.requested_by, None).await?;
        Ok(LeaderAnswer::TokenCreated(TokenCreated {
            id: token_id(&secret_hash),
            token: token.to_string(),
            expires_ms,
        }))
    }

    async fn revoke_token(&self, id: String, by: &str) -> Result<LeaderAnswer, ProposeFailure> {
        let known = self.tokens().into_iter().find(|token| token.id == id);
        self.control.propose(Command::RevokeToken { id: id.clone() }, by, None).await?;
        let gone = Token { id, created_by: String::new(), expires_ms: 0, uses_left: 0 };
        Ok(LeaderAnswer::Token(known.unwrap_or(gone)))
    }

    fn tokens(&self) -> Vec<Token> {
        let secrets = self.secrets();
        let describe =
            |(hash, record): (&Hash, &rung_control_plane::state::secrets::TokenRecord)| Token {
                id: token_id(hash),
                created_by: record.created_by.clone(),
                expires_ms: record.expires_ms,
                uses_left: record.uses_left,
            };
        secrets.tokens.iter().map(describe).collect()
    }

    // Joining.

    fn authority(&self) -> Result<CertificateAuthority, ProposeFailure> {
        let sealed = self.secrets().ca_key;
        let sealed =
            sealed.ok_or_else(|| internal("the control state has no certificate authority"))?;
        let key = self.key().map_err(ProposeFailure::Refused)?;
        let bytes = key.open(CA_PURPOSE, &sealed).map_err(|error| internal(&error.to_string()))?;
        CertificateAuthority::from_secret_bytes(&bytes)
            .map_err(|error| internal(&error.to_string()))
    }

    /// The public addresses to record for a node: one for each IP version.
    fn recordable(mut addresses: Vec<PublicAddress>) -> Vec<PublicAddress> {
        addresses.truncate(2);
        addresses
    }

    async fn admit(&self, joiner: Joiner) -> Result<LeaderAnswer, ProposeFailure> {
        check_clock(joiner.now_ms).map_err(ProposeFailure::Refused)?;
        for (what, name) in [("name", &joiner.name), ("data center", &joiner.dc)] {
            check_name(what, name).map_err(ProposeFailure::Refused)?;
        }
        if joiner.version.len() > MAX_VERSION {
            let failure =
                Failure::new(Code::Usage, "the joining node's version string is too long");
            return Err(ProposeFailure::Refused(failure));
        }
        formats::refuse_older(joiner.format, &joiner.version, &self.control.state())
            .map_err(ProposeFailure::Refused)?;
        let key = csr_public_key(&joiner.csr).map_err(|error| {
            let failure = Failure::new(Code::IdentityRefused, "the join request is invalid");
            ProposeFailure::Refused(failure.because(error))
        })?;
        let record = NodeRecord {
            id: joiner.node,
            name: joiner.name.clone(),
            dc: joiner.dc.clone(),
            mesh: joiner.mesh,
            admin: joiner.admin,
            public: joiner.public,
            addresses: Self::recordable(joiner.addresses.clone()),
            pins: joiner.pins.clone(),
            cordoned: false,
            draining: false,
            incarnation: Incarnation(0),
            version: joiner.version.clone(),
            joined: 0,
        };
        let command = Command::AdmitNode {
            token: hash(&joiner.secret),
            key: hash(&key),
            node: Box::new(record),
        };
        let Answer::Admitted(node) = self.control.propose(command, "", None).await? else {
            return Err(internal("a node was admitted without an id"));
        };
        tracing::info!(name = joiner.name, %node, "admitted a node");
        if self.control.state().nodes.len() == 2 {
            tracing::warn!("{TWO_NODES}");
        }
        let welcome = self.sign(node, &joiner.csr)?;
        Ok(LeaderAnswer::Welcome(Box::new(welcome)))
    }

    /// Signs this node's own certificate, which every voter can, whoever leads.
    ///
    /// # Errors
    /// When the node does not vote, or was removed.
    pub fn renew_own(&self, node: NodeId, csr: &[u8]) -> Result<Welcome, Failure> {
        self.renew(node, csr).map_err(|failure| match failure {
            ProposeFailure::Refused(failure) => failure,
            ProposeFailure::NotLeader(_) => Failure::new(
                Code::Internal,
                "a local certificate renewal unexpectedly required the leader",
            ),
        })
    }

    fn renew(&self, node: NodeId, csr: &[u8]) -> Result<Welcome, ProposeFailure> {
        let refuse = |what: &str| {
            ProposeFailure::Refused(
                Failure::new(Code::IdentityRefused, what)
                    .next("join as a new node with an empty data directory and a new token"),
            )
        };
        let key = csr_public_key(csr).map_err(|_| refuse("the renewal request is invalid"))?;
        let known = self.secrets().node_keys.get(&node).copied();
        match known {
            Some(known) if known == hash(&key) => self.sign(node, csr),
            Some(_) => Err(refuse("this is not the key that the node joined with")),
            None => Err(refuse("the cluster does not know this node; it may have been removed")),
        }
    }

    fn sign(&self, node: NodeId, csr: &[u8]) -> Result<Welcome, ProposeFailure> {
        let state = self.control.state();
        let record = state.nodes.get(&node);
        let record = record.ok_or_else(|| {
            let failure =
                Failure::new(Code::IdentityRefused, "the node was removed in the meantime");
            ProposeFailure::Refused(failure)
        })?;
        let authority = self.authority()?;
        let certificate = authority
            .sign(csr, node, &record.dc, self.certificate_lifetime, now_ms())
            .map_err(|error| internal(&error.to_string()))?;
        Ok(Welcome {
            cluster: state.cluster.id,
            cluster_name: state.cluster.name.clone(),
            node,
            certificate,
            ca_certificate: authority.certificate_der().to_vec(),
            peers: self.contacts(&state),
        })
    }

    /// A certificate for the addresses at which clients of SQL find a node.
    fn certify_server(&self, node: NodeId, csr: &[u8]) -> Result<LeaderAnswer, ProposeFailure> {
        let state = self.control.state();
        let record = state.nodes.get(&node);
        let record = record.ok_or_else(|| {
            let failure =
                Failure::new(Code::IdentityRefused, "the node was removed in the meantime");
            ProposeFailure::Refused(failure)
        })?;
        let names = access::server_names(record);
        let certificate = self
            .authority()?
            .sign_server(csr, &names, self.certificate_lifetime, now_ms())
            .map_err(|error| internal(&error.to_string()))?;
        Ok(LeaderAnswer::ServerCertificate(certificate.into()))
    }

    /// Nodes to begin with, those first that can say the most.
    fn contacts(&self, state: &State) -> Vec<Contact> {
        let view = self.membership.view();
        let voters = self.control.leadership().voters;
        let mut alive: Vec<_> = view.active().collect();
        alive.sort_by_key(|member| {
            (!voters.contains(&member.node), !state.owns(member.node, Role::Lb), member.node)
        });
        let contact = |member: &&rung_membership::Member| Contact {
            node: member.node,
            mesh: member.address,
            incarnation: member.incarnation,
        };
        alive.iter().take(16).map(contact).collect()
    }
}

fn internal(what: &str) -> ProposeFailure {
    ProposeFailure::Refused(Failure::new(Code::Internal, what))
}

/// Refuses a joiner whose clock would make certificates and tokens meaningless.
///
/// # Errors
/// When the clocks differ by more than [`MAX_CLOCK_SKEW_MS`].
pub fn check_clock(theirs_ms: u64) -> Result<(), Failure> {
    let ours = now_ms();
    if ours.abs_diff(theirs_ms) <= MAX_CLOCK_SKEW_MS {
        return Ok(());
    }
    let direction = if theirs_ms > ours { "ahead of" } else { "behind" };
    Err(Failure::new(Code::ClockSkew, "the clocks differ too much")
        .because(format!(
            "the joining machine is {} s {direction} the cluster",
            ours.abs_diff(theirs_ms) / 1000
        ))
        .next("set the clock, for example with chrony, then join again"))
}
