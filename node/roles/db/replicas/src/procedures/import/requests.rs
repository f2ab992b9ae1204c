//! The requests of `ctl db import`, through any node.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rung_api::Severity;
use rung_api::import::{
    EXCLUSION_FORMAT, ImportOptions, ImportPhase as Phase, ImportPlan, ImportProgress,
    ImportRequest, ImportStatus,
};
use rung_control_plane::queries::databases::postgres::upgrade::group;
use rung_control_plane::state::formats::not_yet;
use rung_control_plane::state::import::ImportRecord;
use rung_control_plane::state::logins::check_import;
use rung_control_plane::state::{DatabaseRecord, StoreKind};
use rung_host::cluster::protocol::service::POSTGRES;
use rung_host::{Host, finding};
use rung_postgres::import::{ImportError, Target, cleanup_statements};
use rung_postgres::roles::summary;
use rung_proto::{Code, Failure, encoding};
use rung_transport::Lane;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{advance, commit, key, password, service};
use crate::copies::backup::{failed, local_replica};
use crate::member::handle::Replicas;
use crate::member::thread::on_own_thread;

const PLAN_TIMEOUT: Duration = Duration::from_secs(60);
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_PASSWORD_BYTES: usize = 4 << 10;
const MAX_CA_BYTES: usize = 32 << 10;

/// A request to the primary's node for a plan, or otherwise for the progress.
#[derive(Serialize, Deserialize)]
pub(crate) struct Call {
    import_into: String,
    plan: Option<ImportRequest>,
}

pub(crate) async fn serve(replicas: &Replicas, Call { import_into, plan }: Call) -> Bytes {
    Bytes::from(match plan {
        Some(request) => encoding::encode(&plan_here(replicas, import_into, request).await),
        None => {
            let progress = replicas.imports.borrow().get(&import_into).cloned();
            let running = progress.filter(|it| it.has_changed().is_ok());
            encoding::encode(&running.map(|it| it.borrow().clone()))
        }
    })
}

async fn call_primary<T: DeserializeOwned>(
    replicas: &Replicas,
    database: &str,
    plan: Option<ImportRequest>,
) -> Result<T, Failure> {
    let (host, what) = (&replicas.host, format!("the primary of {database} does not respond"));
    let node =
        group(database, &host.control.state()).and_then(|it| host.view().serving_primary(it));
    let node = node.ok_or_else(|| failed(&what, "there is none"))?;
    let limit = if plan.is_some() { PLAN_TIMEOUT } else { PROGRESS_TIMEOUT };
    let call = Call { import_into: database.to_owned(), plan };
    let response = if node == host.id {
        serve(replicas, call).await
    } else {
        let call =
            host.mesh.call(node, Lane::Calls, POSTGRES, encoding::encode(&call).into(), limit);
        call.await.map_err(|error| failed(&what, error))?
    };
    encoding::decode(&response).map_err(|error| failed(&what, error))
}

fn current(host: &Host, database: &str) -> Result<ImportRecord, Failure> {
    let state = host.control.state();
    state.database(database).and_then(|it| it.postgres.import.as_deref()).cloned().ok_or_else(
        || {
            Failure::new(Code::NotFound, format!("{database} has no import"))
                .next(format!("`ctl db import {database} --from URL` starts one"))
        },
    )
}

fn describe(record: ImportRecord, progress: Option<ImportProgress>) -> ImportStatus {
    let (writable, active) = (record.is_writable(), record.is_active());
    let ImportRecord { options, phase, step, has_slot, problem, failure, warnings, undo, .. } =
        record;
    let (cleanup, source) = (has_slot.then(|| cleanup_statements(&options.slot())), options.source);
    ImportStatus {
        source,
        phase,
        step,
        writable,
        active,
        progress,
        problem,
        failure,
        warnings,
        undo,
        cleanup,
    }
}

/// The state of a database's last import.
pub fn status<'a>(
    replicas: &'a Replicas,
    database: &'a str,
) -> BoxFuture<'a, Result<ImportStatus, Failure>> {
    Box::pin(async move {
        let record = current(&replicas.host, database)?;
        Ok(describe(record, call_primary(replicas, database, None).await.unwrap_or(None)))
    })
}

/// Checks a request, and lists its changes of the source. The database need not exist yet.
pub fn plan<'a>(
    replicas: &'a Replicas,
    database: &'a str,
    request: ImportRequest,
) -> BoxFuture<'a, Result<ImportPlan, Failure>> {
    Box::pin(async move {
        let state = replicas.host.control.state();
        if let ImportRequest::Start { .. } = request {
            match state.database(database) {
                Some(record) => check_target(record)?,
                None => return plan_here(replicas, database.to_owned(), request).await,
            }
        } else {
            let record = current(&replicas.host, database)?;
            let next = transition(&record, &request)?;
            if next.step == record.step || next.password.is_none() {
                return Ok(ImportPlan::default());
            }
            if next.phase == Phase::Canceling {
                let ImportStatus { undo, cleanup, .. } = describe(next, None);
                let changes = undo.into_iter().chain(cleanup).collect();
                return Ok(ImportPlan { changes, ..ImportPlan::default() });
            }
        }
        call_primary(replicas, database, Some(request)).await?
    })
}

fn check_target(database: &DatabaseRecord) -> Result<(), Failure> {
    if database.kind != StoreKind::Postgres || database.postgres.citus.is_some() {
        let what = format!("{} is not an unsharded database on PostgreSQL", database.name);
        return Err(Failure::new(Code::Precondition, what).next("import under an unused name"));
    }
    match &database.postgres.import {
        Some(import) if import.is_active() => Err(database.unfinished_import()),
        _ => Ok(()),
    }
}

async fn plan_here(
    replicas: &Replicas,
    database: String,
    request: ImportRequest,
) -> Result<ImportPlan, Failure> {
    let replicas = replicas.clone();
    on_own_thread(Box::pin(async move {
        if let ImportRequest::Start { options, password } = request {
            return plan_start(&replicas, &database, &options, &password).await;
        }
        let record = current(&replicas.host, &database)?;
        let password = password(&replicas.host, &record).await?;
        let home = local_replica(&replicas, &database)?.home;
        let (service, _scratch) =
            service(&replicas, Some(&home), &record.options, &password).await?;
        let plan = async {
            let target = Target::connect(&home, &database).await?;
            let mut source = service.connect().await?;
            source.slot().await?;
            target.check_schema(&mut source).await?;
            source.check_writers().await?;
            source.plan_finish().await
        };
        Ok(plan.await?)
    }))
    .await
}

async fn plan_start(
    replicas: &Replicas,
    database: &str,
    options: &ImportOptions,
    password: &str,
) -> Result<ImportPlan, Failure> {
    if password.len() > MAX_PASSWORD_BYTES || password.contains(['\n', '\r', '\0']) {
        return Err(Failure::new(Code::Usage, "the password must be one line of at most 4 KiB"));
    }
    if options.ca.as_ref().is_some_and(|it| it.len() > MAX_CA_BYTES) {
        return Err(Failure::new(Code::Usage, "the file of --ca exceeds 32 KiB")
            .next("keep only the certificate authority of the source"));
    }
    if !options.excluded_schemas.is_empty()
        && replicas.host.control.state().format < EXCLUSION_FORMAT
    {
        return Err(not_yet("--exclude-schema", &[]));
    }
    let home = local_replica(replicas, database).ok().map(|member| member.home);
    let (service, _scratch) = service(replicas, home.as_ref(), options, password).await?;
    let mut source = service.connect().await?;
    let (mut plan, restricted) = (source.check(options).await?, source.restricted_roles().await?);
    if !restricted.is_empty() {
        check_import(database, &summary(&restricted), &replicas.host.control.state())?;
    }
    Box::pin(source.predict_load(options, database, home.as_ref(), &mut plan)).await?;
    if let Some(home) = home.filter(|_| !options.replace) {
        let is_empty = async { Target::connect(&home, database).await?.is_empty().await };
        if !is_empty.await.map_err(ImportError::Target)? {
            let (message, next) =
                (format!("{database} is not empty"), "--replace deletes its contents");
            plan.findings.push(finding(Severity::Problem, "target", message, next));
        }
    }
    let has_switched =
        current(&replicas.host, database).is_ok_and(|it| it.phase == Phase::Finished);
    if has_switched && source.is_fenced().await? {
        let message = format!("the source is fenced and stale, because {database} has taken over");
        let next = "import under another name; to discard all writes since the switch, first lift \
            the fence with the SQL from --status";
        plan.findings.push(finding(Severity::Problem, "target", message, next));
    }
    Ok(plan)
}

/// The record after a finish or a cancel. Repeating one changes nothing.
fn transition(record: &ImportRecord, request: &ImportRequest) -> Result<ImportRecord, Failure> {
    let refuse = |next| {
        Err(Failure::new(Code::Precondition, format!("the import is {}", record.phase)).next(next))
    };
    let &ImportRequest::Cancel { open, force } = request else {
        return match record.phase {
            Phase::Following => {
                Ok(ImportRecord { failure: None, ..advance(record, Phase::Preparing) })
            }
            Phase::Copying | Phase::Unfencing => refuse("wait until --status shows `following`"),
            Phase::Canceling | Phase::Canceled => {
                refuse("start it again with --from and --replace")
            }
            _ => Ok(record.clone()),
        };
    };
    let password = record.password.clone().filter(|_| !force);
    match record.phase {
        Phase::Finished if force && record.is_active() => {
            Ok(ImportRecord { password, ..advance(record, Phase::Finished) })
        }
        Phase::Opening | Phase::Finished => refuse("the copy has taken over; see --status"),
        Phase::Canceled if record.open || !open => Ok(record.clone()),
        _ => Ok(ImportRecord { password, open, ..advance(record, Phase::Canceling) }),
    }
}

/// Records a request. The primary's node then carries it out.
pub fn submit<'a>(
    replicas: &'a Replicas,
    database: &'a str,
    request: ImportRequest,
) -> BoxFuture<'a, Result<ImportStatus, Failure>> {
    Box::pin(async move {
        let (host, old) = (&replicas.host, current(&replicas.host, database));
        let new = if let ImportRequest::Start { options, password } = request.clone() {
            let findings = plan(replicas, database, request).await?.findings;
            if let Some(problem) = findings.into_iter().find(|it| it.severity == Severity::Problem)
            {
                return Err(Failure::new(Code::Precondition, problem.message).next(problem.next));
            }
            let groups = host.control.state().database(database).map(DatabaseRecord::groups);
            let first = ImportRecord {
                password: Some(
                    key(host, &options).await?.seal(&options.source, password.as_bytes()),
                ),
                groups: groups.unwrap_or_default(),
                step: old.map_or(0, |it| it.step),
                has_slot: !options.plain,
                options,
                ..ImportRecord::default()
            };
            advance(&first, Phase::Copying)
        } else {
            let old = old?;
            match transition(&old, &request)? {
                new if new.step == old.step => return Ok(describe(old, None)),
                new => new,
            }
        };
        commit(host, database, new.clone()).await?;
        Ok(describe(new, None))
    })
}
