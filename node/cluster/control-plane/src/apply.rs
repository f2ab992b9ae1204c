//! What each command does to the state: the one place where it changes.
//!
//! [`Machine::apply`] is deterministic. It checks a command wholly before it
//! changes anything, so a refusal changes nothing.

use rung_api::{AuditEntry, Event};
use rung_proto::{Code, Failure};
use serde::{Deserialize, Serialize};

use crate::state::command::{Answer, Command, DatabaseCommand, Outcome, Proposal};
use crate::state::idempotency::Decision;
use crate::state::secrets::Secrets;
use crate::state::{Delta, PurgeRecord, State, Update, formats, words};

mod alerts;
mod apps;
mod backups;
mod certificates;
mod clock;
mod database_upgrades;
mod databases;
mod dns;
pub(crate) mod domains;
mod env;
mod import;
mod log_drains;
pub(crate) mod name_servers;
mod nodes;
mod operations;
mod operators;
mod passwords;
mod placement;
mod processes;
mod projects;
mod recovery;
mod redis_urls;
mod replay;
mod restores;
mod retained_env;
mod retention;
mod runs;
mod scheduler;
mod staging;
mod volumes;

/// Commands within commands that are followed.
const MAX_DEPTH: usize = 4;

/// The whole replicated control state.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Machine {
    pub state: State,
    pub secrets: Secrets,
}

/// One entry being applied to copies, which replace the originals if it succeeds.
struct Attempt<'a> {
    machine: &'a mut Machine,
    index: u64,
    proposal: &'a Proposal,
    updates: Vec<Update>,
}

impl Machine {
    /// Applies a committed entry. Returns what to tell the proposer, and what
    /// changed for those who follow.
    pub fn apply(&mut self, index: u64, proposal: &Proposal) -> (Outcome, Delta) {
        // Commands fail half way only rarely, and the state is small, so a copy
        // is the simplest undo that cannot be wrong.
        let previous = self.state.index;
        let before = self.clone();
        let mut attempt = Attempt { machine: self, index, proposal, updates: Vec::new() };
        let outcome = attempt.run();
        let updates = match outcome {
            Ok(_) => {
                if before.state.format >= replay::FORMER_ENV {
                    attempt.machine.secrets.retain_former_env(&before.secrets);
                }
                attempt.updates
            }
            Err(_) => {
                *self = before;
                Vec::new()
            }
        };
        self.state.index = index;
        (outcome, Delta { previous, index, updates })
    }
}

fn refuse<T>(code: Code, what: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::new(code, what))
}

impl Attempt<'_> {
    fn put(&mut self, update: Update) {
        self.machine.state.put(update.clone());
        self.updates.push(update);
    }

    fn next_id(&mut self) -> u64 {
        let id = self.machine.state.next_id;
        self.put(Update::NextId(id + 1));
        id
    }

    fn run(&mut self) -> Outcome {
        let current = self.machine.state.index;
        if let Some(expected) = self.proposal.if_index
            && expected != current
        {
            return Err(Failure::new(Code::IndexChanged, "the cluster state has changed")
                .because(format!("it is at index {current}, not {expected}"))
                .next("review the current state, and retry with the new index"));
        }
        if self.proposal.command.format() > self.machine.state.format {
            return Err(formats::not_yet(&describe(&self.proposal.command), &[]));
        }
        if self.machine.state.is_repeated_access(self.proposal) {
            return Ok(Answer::Done);
        }
        let answer = self.command(&self.proposal.command.clone(), 0)?;
        self.advance_zone_serial();
        self.number_name_servers();
        if !self.proposal.by.is_empty() {
            let entry = AuditEntry {
                index: self.index,
                at_ms: self.proposal.at_ms,
                by: self.proposal.by.clone(),
                action: describe(&self.proposal.command),
            };
            self.put(Update::Audit(entry));
        }
        Ok(answer)
    }

    fn command(&mut self, command: &Command, depth: usize) -> Outcome {
        if depth > MAX_DEPTH {
            return refuse(Code::Usage, "commands are nested too deeply");
        }
        match command {
            Command::CreateCluster { cluster, first, key, ca_key, format } => {
                if !self.machine.state.nodes.is_empty() {
                    return refuse(Code::AlreadyExists, "the cluster already exists");
                }
                self.enter_format(*format);
                self.put(Update::Cluster(cluster.clone()));
                self.machine.secrets.ca_key = Some(ca_key.clone());
                self.admit(first, *key)?;
            }
            Command::SetFormat { format } => self.raise_format(*format),
            Command::AdmitNode { token, key, node } => {
                return self.admit_by_token(*token, *key, node);
            }
            Command::UpdateNode { node, incarnation, mesh, admin, public, addresses, version } => {
                let mut record = self.node(*node)?;
                if *incarnation < record.incarnation {
                    return refuse(
                        Code::Precondition,
                        "a newer incarnation of this node is already registered",
                    );
                }
                record.incarnation = *incarnation;
                (record.mesh, record.admin, record.public) = (*mesh, *admin, *public);
                record.addresses.clone_from(addresses);
                record.version.clone_from(version);
                self.put_node(record);
            }
            Command::SetPin { node, role, pin } => {
                let mut record = self.node(*node)?;
                match pin {
                    Some(pin) => record.pins.insert(*role, *pin),
                    None => record.pins.remove(role),
                };
                self.put_node(record);
            }
            Command::SetCordoned { node, on } => {
                let mut record = self.node(*node)?;
                record.cordoned = *on;
                self.put_node(record);
            }
            Command::SetDraining { node, on } => {
                let mut record = self.node(*node)?;
                record.draining = *on;
                self.put_node(record);
            }
            Command::RemoveNode { node } => self.remove_node(*node)?,
            Command::SetRoleWant { role, want } => {
                let mut record = self.machine.state.role(*role);
                record.want = *want;
                self.put(Update::Role(*role, record));
            }
            Command::AssignRole { role, node } => self.assign(*role, *node)?,
            Command::ReleaseRole { role, node } => {
                let mut record = self.machine.state.role(*role);
                if record.owners.remove(node).is_some() {
                    self.put(Update::Role(*role, record));
                }
            }
            Command::ConfirmNameServers => self.adopt_name_servers(),
            Command::CorrectClock { ahead_ms } => self.correct_clock(*ahead_ms),
            Command::CreateToken { hash, expires_ms, uses } => {
                self.create_token(*hash, *expires_ms, *uses)?;
            }
            Command::RevokeToken { id } => self.revoke_token(id)?,
            Command::PutOperator(operator) => self.put_operator(operator)?,
            Command::RemoveOperator { name } => self.put(Update::Operator(name.clone(), None)),
            Command::SetShares { shares } => self.put(Update::Shares(shares.clone())),
            Command::SetNear { dc, networks } => {
                let networks = (!networks.is_empty()).then(|| Box::new(networks.clone()));
                self.put(Update::Near(dc.clone(), networks))
            }
            Command::Scheduler(command) => self.scheduler(command),
            Command::Placement(command) => self.placement(command)?,
            Command::Volume { app, change } => self.volume(app, *change)?,
            Command::Geo(command) => self.geo(command),
            Command::Secondary(command) => self.secondary(command)?,
            Command::Alert(command) => self.alert(command)?,
            Command::PutLogDrain { name, apps, no_requests, settings } => {
                self.put_log_drain(name, apps, *no_requests, settings);
            }
            Command::RemoveLogDrain { name } => self.remove_log_drain(name),
            Command::LimitCaches { node, bytes } => {
                let mut limits = self.machine.state.cache_limits.clone();
                limits.set(*node, *bytes);
                self.put(Update::CacheLimits(limits));
            }
            Command::PutRelease { .. }
            | Command::SetTarget { .. }
            | Command::SetCurrent { .. }
            | Command::SetReleaseSource { .. }
            | Command::DropRelease { .. }
            | Command::SetWebWant { .. }
            | Command::SetScale { .. }
            | Command::SetWant { .. }
            | Command::SetEnv { .. }
            | Command::SaveEnv { .. }
            | Command::RestoreEnv { .. }
            | Command::DiscardSavedEnv { .. }
            | Command::StageEnv { .. }
            | Command::CreateApp { .. }
            | Command::ResetApp { .. }
            | Command::SetDiscoveredQueues { .. }
            | Command::SetVerifier { .. }
            | Command::SetMaintenance { .. }
            | Command::SetPageResult { .. }
            | Command::SetBlocked { .. }
            | Command::SetDomains { .. }
            | Command::WithdrawFile { .. }
            | Command::StartRemoval { .. }
            | Command::RemoveApp { .. } => self.app_command(command)?,
            Command::Database { database, change } => self.database(database, change)?,
            Command::PlaceInstance { app, release, env_version, node, process } => {
                self.place(app, process.as_ref(), (*release, *env_version), *node)?;
            }
            Command::ReplaceVerifiers { app, verifiers } => {
                self.replace_verifiers(app, verifiers)?
            }
            Command::SetBareUrl { app, role, on } => self.set_bare_url(app, *role, *on),
            Command::OrphanStores { app } => self.orphan_stores(app),
            Command::DrainInstance { id } => self.drain_instance(*id, false),
            Command::RetireInstance { id } => self.drain_instance(*id, true),
            Command::RemoveInstance { id } => {
                if self.machine.state.instances.contains_key(id) {
                    self.put(Update::Instance(*id, None));
                }
            }
            Command::Run(command) => self.run_command(command)?,
            Command::CancelOperation { id } => self.cancel_operation(*id),
            Command::Dns { domain, change } => self.change_records(domain, change)?,
            Command::Purge(purge) => {
                let record = PurgeRecord { index: self.index, purge: purge.clone() };
                self.put(Update::Purge(record));
            }
            Command::Certificates(command) => self.certificates(command)?,
            Command::Backup(command) => self.backup(command)?,
            Command::BeginGeneration { generation, node } => {
                self.begin_generation(*generation, *node);
            }
            Command::StartOperation(new) => {
                return self.start_operation(new, depth).map(Answer::Operation);
            }
            Command::Decide { key, decision } => return self.decide(*key, decision, depth),
            Command::AdvanceOperation { id, update } => self.advance(*id, update, depth)?,
            Command::Note { kind, message, node, app } => {
                self.event(kind, message.clone(), node.clone(), app.clone());
            }
            Command::All(commands) => {
                for command in commands {
                    self.command(command, depth + 1)?;
                }
            }
        }
        Ok(Answer::Done)
    }

    fn event(&mut self, kind: &str, message: String, node: Option<String>, app: Option<String>) {
        let event = Event {
            index: self.index,
            at_ms: self.proposal.at_ms,
            kind: kind.to_owned(),
            message,
            node,
            app,
        };
        self.put(Update::Event(event));
    }
}

/// What a command is called in the audit log. Secrets never show.
fn describe(command: &Command) -> String {
    match command {
        Command::StartOperation(new) | Command::Decide { decision: Decision::Start(new), .. } => {
            new.summary.clone()
        }
        Command::AdmitNode { node, .. } => format!("admit {}", node.name),
        Command::CreateToken { uses, .. } => {
            format!("create a token for {}", words::count(u64::from(*uses), "node"))
        }
        Command::Note { kind, message, .. } if kind == crate::state::ACCESS_NOTE => message.clone(),
        Command::RevokeToken { id } => format!("revoke token {id}"),
        Command::Database { database, change: DatabaseCommand::Create { .. }, .. } => {
            format!("create the database {database}")
        }
        Command::Database { database, change: DatabaseCommand::Remove } => {
            format!("remove the database {database}")
        }
        Command::Dns { domain, .. } => format!("change records of {domain}"),
        Command::BeginGeneration { generation, .. } => {
            format!("begin generation {generation} of the cluster, accepting a loss of data")
        }
        Command::CreateCluster { cluster, .. } => format!("create the cluster {}", cluster.name),
        other => {
            let text = format!("{other:?}");
            text.split([' ', '(', '{']).next().unwrap_or_default().to_owned()
        }
    }
}

#[cfg(test)]
mod tests;
