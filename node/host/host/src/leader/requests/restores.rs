//! Starts restores, and authorizes the nodes that carry out their steps.

use rung_api::ChangeAnswer;
use rung_bundle::manifest::SharedStores;
use rung_control_plane::plans::{DatabaseCredentials, Prepared, Verifiers, no_backups};
use rung_control_plane::queries::bindings;
use rung_control_plane::queries::passwords::{self, orphaned_roles};
use rung_control_plane::queries::restore::variables;
use rung_control_plane::state::StoreKind;
use rung_control_plane::state::command::{DatabaseCommand, Environment};
use rung_control_plane::state::restore::ForeignTarget;
use rung_control_plane::state::secrets::{BACKUP_PURPOSE, env_purpose};
use rung_control_plane::{Answer, Command, State};
use rung_proto::{Failure, OperationId, encoding};

use super::{LeaderRequests, internal};
use crate::cluster::control::ProposeFailure;
use crate::cluster::observe;
use crate::cluster::protocol::{BackupSource, LeaderAnswer, RestoreRequest};

impl LeaderRequests {
    /// Plans a restore from the newest state, again if another change comes between.
    pub(super) async fn restore(
        &self,
        request: &RestoreRequest,
    ) -> Result<LeaderAnswer, ProposeFailure> {
        self.control.contention.retry(|| self.restore_once(request)).await.map(LeaderAnswer::Change)
    }

    async fn restore_once(&self, request: &RestoreRequest) -> Result<ChangeAnswer, ProposeFailure> {
        self.barrier().await?;
        let state = self.control.state();
        let refused = ProposeFailure::Refused;
        let (variables, note) = self.restored_variables(request, &state).map_err(refused)?;
        let (source, mut prepared) = self.prepare_restore(request, &variables).map_err(refused)?;
        prepared.shared_stores =
            self.shared_by_copy(request, &variables, &state).await.map_err(refused)?;
        let leadership = self.control.leadership();
        let view = observe::view(&state, &self.membership.view(), &self.soft, &leadership);
        let new =
            rung_control_plane::plans::restore(&request.restore, source, prepared, &state, &view);
        let mut new = new.map_err(refused)?;
        new.result.extend(note.iter().map(|note| format!("; {note}")));
        if request.dry_run {
            let steps = new.steps.into_iter().map(|step| step.name).chain(note).collect();
            return Ok(ChangeAnswer::Plan { index: state.index, summary: new.summary, steps });
        }
        let start = Command::StartOperation(Box::new(new));
        let answer = self.control.propose(start, &request.requested_by, Some(state.index)).await?;
        let Answer::Operation(id) = answer else {
            return Err(internal("an operation was started and has no id"));
        };
        let operation = self.control.state().operations.get(&id).map(|record| record.to_api());
        let operation = operation.ok_or_else(|| internal("a started operation is missing"))?;
        Ok(ChangeAnswer::Started { operation })
    }

    /// The current values are those of the app that is replaced, or else those of the original.
    fn restored_variables(
        &self,
        request: &RestoreRequest,
        state: &State,
    ) -> Result<(Environment, Option<String>), Failure> {
        let RestoreRequest { restore, variables: saved, choice, .. } = request;
        let is_refused = state.has_app_or_store(&restore.name) && !restore.accept_data_loss;
        let is_decided = is_refused || restore.only_lost || request.source.is_some();
        let Some(saved_app) = restore.app.as_ref().filter(|_| !is_decided) else {
            return Ok((saved.0.clone(), None));
        };
        let deployed = |name| state.apps.get(name).filter(|app| app.current.is_some());
        let (mut chosen, note) = match deployed(&restore.name).or(deployed(&restore.original)) {
            Some(app) => {
                let (_, current) = self.variables(&app.name, false)?;
                variables::choose((saved_app, &saved.0), (app, &current), *choice)?
            }
            None => (saved.0.clone(), None),
        };
        if deployed(&restore.name).is_none() {
            // `ctl env set` has stored these for the name's first release.
            chosen.extend(self.variables(&restore.name, false)?.1);
        }
        Ok((chosen, note))
    }

    fn prepare_restore(
        &self,
        request: &RestoreRequest,
        variables: &Environment,
    ) -> Result<(Option<ForeignTarget>, Prepared), Failure> {
        let RestoreRequest { restore, source, .. } = request;
        let seal = |source: &BackupSource| {
            let secrets = self.seal_backup_secrets(&source.secrets)?;
            Ok::<_, Failure>(ForeignTarget { target: source.target.clone(), secrets })
        };
        let releases = restore.app.iter().flat_map(|app| app.releases.values());
        let (own, further): (Vec<_>, Vec<_>) =
            restore.stores.iter().partition(|it| it.further.is_none());
        let mut roles: Vec<_> = own.iter().map(|store| store.kind.role()).collect();
        roles.extend(releases.flat_map(|release| bindings::requested_by(&release.manifest)));
        // A volume has no password.
        roles.retain(|role| *role != rung_proto::Role::Web);
        roles.sort_unstable();
        roles.dedup();
        let (state, none) = (self.control.state(), Environment::new());
        // Older voters cannot derive an earlier password, and the stores that a removed app has left
        // get new ones.
        let is_renewed = state.format < SharedStores::FORMAT
            || restore.app.is_some() && !orphaned_roles(&state, &restore.name).is_empty();
        let earlier = if is_renewed { &none } else { &request.passwords.0 };
        let verifier = |role, owner: &str| {
            let name = bindings::credential_name(role, owner);
            let existing = passwords::verifier(&state, role, owner).map(str::to_owned);
            existing.map_or_else(|| self.verifier_of(&name, None, earlier.get(&name)), Ok)
        };
        let verifiers = roles.into_iter().map(|role| Ok((role, verifier(role, &restore.name)?)));
        let mut verifiers = verifiers.collect::<Result<Verifiers, Failure>>()?;
        if restore.app.is_some() {
            verifiers.extend(self.new_verifiers(&restore.name, orphaned_roles)?);
        }
        let sealed = self.key()?.seal(&env_purpose(&restore.name), &encoding::encode(variables));
        let env = Some((sealed, variables.keys().cloned().collect()));
        let mut prepared = Prepared { env, verifiers, ..Prepared::default() };
        if let Some(store) = own.into_iter().find(|it| it.kind == StoreKind::Postgres) {
            prepared.logins = self.restored_logins(restore, store, earlier)?;
        }
        for store in further {
            let name = store.owner(&restore.name);
            let verifier = match state.database(&name).filter(|it| it.password.is_orphaned) {
                Some(old) => self.successor(&name, Some(&old.verifier))?,
                None => verifier(rung_proto::Role::Db, &name)?,
            };
            let logins = self.restored_logins(restore, store, earlier)?;
            prepared
                .databases
                .insert(name, DatabaseCredentials { verifier: Some(verifier), logins });
        }
        Ok((source.as_ref().map(seal).transpose()?, prepared))
    }

    /// Commits a step of a physical restore, and returns an index that includes it.
    pub(super) async fn change_database(
        &self,
        database: String,
        change: DatabaseCommand,
    ) -> Result<LeaderAnswer, ProposeFailure> {
        self.control.propose(Command::Database { database, change }, "", None).await?;
        Ok(LeaderAnswer::Index(self.control.state().index))
    }

    /// The target for a job, if a quorum confirms that the job is still wanted. A node's own
    /// state may be stale, and a repeated restore would replace newer data.
    pub(super) async fn restore_source(
        &self,
        operation: OperationId,
        key: &str,
    ) -> Result<LeaderAnswer, ProposeFailure> {
        self.barrier().await?;
        let state = self.control.state();
        let job = state.operations.get(&operation).and_then(|record| record.restore_job());
        let Some(job) = job.filter(|job| job.task.key() == key) else {
            return Ok(LeaderAnswer::RestoreSource(None));
        };
        let source = match (&job.source, &state.backup) {
            (Some(ForeignTarget { target, secrets }), _) => self
                .open_encoded(BACKUP_PURPOSE, secrets)
                .map(|secrets| BackupSource { target: target.clone(), secrets }),
            (None, Some(own)) => self
                .backup_secrets()
                .map(|(secrets, _)| BackupSource { target: own.target.clone(), secrets }),
            (None, None) => Err(no_backups()),
        };
        Ok(LeaderAnswer::RestoreSource(Some(source.map_err(ProposeFailure::Refused)?)))
    }
}
