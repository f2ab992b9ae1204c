//! The task that restores a whole cluster: first its configuration, then one operation for each
//! app. It can be interrupted anywhere, since the leader refuses to restore over an existing name.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use rung_api::{ChangeAnswer, DnsChange, StepState};
use rung_control_plane::queries::restore::paused_processes;
use rung_control_plane::reconcile::app_subject;
use rung_control_plane::state::command::CertificateCommand;
use rung_control_plane::state::operation::{OperationRecord, Work};
use rung_control_plane::state::restore::{self, RestoreTask};
use rung_control_plane::{Command, State};
use rung_host::Host;
use rung_host::cluster::control::ProposeFailure;
use rung_host::cluster::protocol::RestoreRequest;
use rung_host::machine::clock::now_ms;
use rung_proto::{Code, Failure, OperationId};
use rung_runtime::ChildSpec;
use tokio::time::{Instant, sleep};

use super::recovery::{JOURNAL_FILE, Journal, Recovery};
use super::{is_transient, selection, submit};
use crate::Backups;

const REQUESTED_BY: &str = "rungd --restore";
const CONCURRENT_APPS: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// How long a new node may take to report its platform and its PostgreSQL.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn spec(backups: &Backups, recovery: Arc<Recovery>) -> ChildSpec {
    let backups = backups.clone();
    let task = ChildSpec::task("cluster-restore", move |mut shutdown| {
        let (backups, recovery) = (backups.clone(), Arc::clone(&recovery));
        async move {
            tokio::select! {
                result = Box::pin(run(&backups, &recovery)) => Ok(result?),
                () = shutdown.requested() => Ok(()),
            }
        }
    });
    task.transient().never_give_up()
}

enum Outcome {
    Restored,
    /// Its data is back, or its name is in use, but it does not run as it did.
    Incomplete(Failure),
    /// Nothing of it is in the cluster.
    Failed(Failure),
}

async fn run(backups: &Backups, recovery: &Arc<Recovery>) -> Result<(), Failure> {
    let host = &backups.host;
    let mut journal: Journal = host.data.read_json(JOURNAL_FILE)?.unwrap_or_default();
    let mut names = selection::names(&recovery.catalog);
    names.retain(|name| match journal.is_finished {
        true => journal.failed.contains(name),
        false => !journal.settled.contains(name),
    });
    tracing::info!(from = journal.target, apps = names.len(), "restoring the cluster");
    recovery.notes.iter().for_each(|note| tracing::warn!("{note}"));
    if !journal.is_configured {
        configure(backups, recovery).await?;
        journal.is_configured = true;
        host.data.write_json(JOURNAL_FILE, &journal)?;
    }
    let restore = |name| restore_app(Arc::clone(host), Arc::clone(recovery), name);
    // Apps with attachments follow the others, whose stores may take long to fill.
    let attaches = |name: &String| {
        let app = recovery.catalog.apps.get(name);
        app.is_some_and(|app| app.active_links().any(|it| it.is_attached()))
    };
    let (later, first): (Vec<_>, Vec<_>) = names.into_iter().partition(attaches);
    let [first, later] = [first, later].map(|names| {
        // These may wait for each other, so all of them run at once.
        let limit = if names.first().is_some_and(attaches) { names.len() } else { CONCURRENT_APPS };
        stream::iter(Vec::from_iter(names.into_iter().map(restore))).buffer_unordered(limit)
    });
    let mut outcomes = first.chain(later);
    while let Some((app, outcome)) = outcomes.next().await {
        journal.failed.remove(&app);
        match &outcome {
            Outcome::Restored => tracing::info!(app, "restored"),
            Outcome::Incomplete(failure) => {
                tracing::error!(app, %failure, next = failure.next, "restored only in part");
                journal.incomplete.insert(app.clone());
            }
            Outcome::Failed(failure) => {
                tracing::error!(app, %failure, next = failure.next, "not restored");
            }
        }
        match outcome {
            Outcome::Failed(_) => journal.failed.insert(app),
            _ => journal.settled.insert(app),
        };
        host.data.write_json(JOURNAL_FILE, &journal)?;
    }
    journal.is_finished = true;
    host.data.write_json(JOURNAL_FILE, &journal)?;
    conclude(host, &journal, recovery.fallback.clone()).await;
    Ok(())
}

async fn conclude(host: &Host, journal: &Journal, fallback: Option<String>) {
    let mut problems = Vec::from_iter(fallback);
    if !journal.failed.is_empty() {
        let names = Vec::from_iter(journal.failed.iter().cloned()).join(", ");
        problems.push(format!(
            "{names} could not be restored (the same command tries again, also with another --at)"
        ));
    }
    if !journal.incomplete.is_empty() {
        let names = Vec::from_iter(journal.incomplete.iter().cloned()).join(", ");
        problems.push(format!("{names} came back only in part or did not start (see `ctl op ls`)"));
    }
    let mut result = match problems.is_empty() {
        true => "the restore is complete".to_owned(),
        false => format!("the restore has ended with errors: {}", problems.join("; ")),
    };
    for app in host.control.state().apps.values().filter(|it| it.paused) {
        let project = app.manifest().filter(|it| it.project.is_some());
        let paused = project.and_then(|_| paused_processes(project));
        result.extend(paused.map(|it| format!("; the {it} of {} are paused", app.name)));
    }
    let message = format!(
        "{result}. Next: make sure that the old cluster is off and run `ctl backup resume` to \
         start workers and cron jobs; run `ctl backup setup` with a new prefix, since this cluster \
         has no backups; add nodes with `ctl token create`"
    );
    let kind = "cluster-restored".to_owned();
    let note = Command::Note { kind, message: message.clone(), node: None, app: None };
    // The event only repeats the log.
    let _ = host.control.propose(note, "", None).await;
    match problems.is_empty() {
        true => tracing::info!("{message}"),
        false => tracing::error!("{message}"),
    }
}

/// Restores the DNS records and certificates. The certificate authority comes last and the apps
/// after it, so that no certificate is ordered that the backup has.
async fn configure(backups: &Backups, recovery: &Recovery) -> Result<(), Failure> {
    let (host, catalog) = (&backups.host, &recovery.catalog);
    let (requests, state) = (&host.leader_requests, confirmed_state(host).await);
    let mut commands = Vec::new();
    for (domain, records) in catalog.domains.clone() {
        if !state.domains.contains_key(&domain) {
            commands.push(Command::Dns { domain, change: DnsChange::Import(records) });
        }
    }
    let near = catalog.near.clone().into_iter();
    commands.extend(near.map(|(dc, networks)| Command::SetNear { dc, networks }));
    commands.extend(super::dns::commands(backups, recovery).await?);
    commands.extend(super::alerts::commands(host, catalog)?);
    // The most recently installed certificate is served, so their order must survive.
    let mut certificates: Vec<_> = catalog.certificates.clone().into_iter().collect();
    certificates.sort_by_key(|(_, record)| record.version);
    for (domain, record) in certificates {
        let key = catalog.secrets.certificate_keys.get(&domain);
        let (Some(certificate), Some(key)) = (record.issued, key) else { continue };
        if !state.certificates.contains_key(&domain) {
            let (key, given) = (requests.seal_certificate_key(&domain, key)?, record.given);
            let put = CertificateCommand::Put { domain, certificate, key, given };
            commands.push(Command::Certificates(put));
        }
    }
    let operators = catalog.operators.values().cloned();
    commands.extend(operators.map(|operator| Command::PutOperator(Box::new(operator))));
    if catalog.authority.is_some() && state.authority.is_none() {
        let account =
            requests.seal_account(&catalog.secrets.acme_account.clone().unwrap_or_default())?;
        let (authority, account) = (catalog.authority.clone(), Some(account));
        commands
            .push(Command::Certificates(CertificateCommand::SetAuthority { authority, account }));
    }
    // One entry each: a certificate's version is the index of its entry.
    for command in commands {
        host.control.propose(command, REQUESTED_BY, None).await.map_err(|error| match error {
            ProposeFailure::Refused(failure) => failure,
            ProposeFailure::NotLeader(_) => {
                Failure::new(Code::NoQuorum, "this node is not the leader")
            }
        })?;
    }
    let (domains, certificates) = (catalog.domains.len(), catalog.certificates.len());
    tracing::info!(domains, certificates, "restored the DNS records and certificates");
    Ok(())
}

async fn confirmed_state(host: &Host) -> Arc<State> {
    loop {
        match host.leader_requests.export().await {
            Ok((state, _)) if host.leads() => return state,
            _ => sleep(RETRY_DELAY).await,
        }
    }
}

/// A damaged bundle must not cost the data: the app is then restored with only its current
/// release, and failing that without any.
async fn restore_app(host: Arc<Host>, recovery: Arc<Recovery>, name: String) -> (String, Outcome) {
    let Recovery { source, catalog, bundles, journal, points, .. } = &*recovery;
    let mut request = RestoreRequest {
        source: Some(source.clone()),
        requested_by: REQUESTED_BY.to_owned(),
        ..selection::request(catalog, &name, journal.at_ms, bundles)
    };
    let choice = points.get(&name).cloned().unwrap_or_default();
    match &choice.note {
        Some(note) if choice.points.is_empty() => tracing::warn!(app = name, "{note}"),
        Some(note) => tracing::info!(app = name, "{note}"),
        None => {}
    }
    (request.restore.points, request.restore.notes) = (choice.points, Vec::from_iter(choice.note));
    request.restore.missing.clone_from(&choice.missing);
    let (started_ms, mut lost_release) = (now_ms(), None);
    let outcome = loop {
        let operation = match start(&host, &request).await {
            Ok(id) => follow(&host, id).await,
            Err(failure) if failure.code == Code::DataLoss => {
                let failure =
                    Failure::new(Code::AlreadyExists, "the name already exists in the cluster");
                break Outcome::Incomplete(failure);
            }
            Err(failure) => break Outcome::Failed(failure),
        };
        let Some(failure) = operation.failure.clone() else {
            break lost_release.map_or(Outcome::Restored, Outcome::Incomplete);
        };
        if operation.has_restored_app() {
            break Outcome::Incomplete(failure);
        }
        // A step may have run out of time while the node was down.
        if operation.created_ms < started_ms {
            continue;
        }
        if !has_failed_to_fetch(&operation) || is_transient(&failure) || lost_release.is_some() {
            break Outcome::Failed(failure);
        }
        request.restore.missing.truncate(choice.missing.len());
        request.restore.missing.push(format!("its releases: {}", failure.what));
        if request.restore.app.as_ref().is_some_and(|app| app.releases.len() > 1) {
            selection::keep_current_release(&mut request.restore);
        } else {
            selection::drop_releases(&mut request.restore);
            lost_release =
                Some(failure.next("its data and variables were restored; deploy it again"));
        }
    };
    (name, outcome)
}

fn has_failed_to_fetch(operation: &OperationRecord) -> bool {
    let mut failed = operation.steps.iter().filter(|step| step.state == StepState::Failed);
    failed.any(
        |it| matches!(&it.work, Work::Restore(job) if matches!(job.task, RestoreTask::Bundles(_))),
    )
}

/// Starts the operation, or finds the one that an earlier run of this task has started.
async fn start(host: &Host, request: &RestoreRequest) -> Result<OperationId, Failure> {
    let (subject, deadline) =
        (app_subject(&request.restore.name), Instant::now() + CANDIDATE_TIMEOUT);
    loop {
        let failure = match submit(host, request.clone()).await {
            Ok(ChangeAnswer::Started { operation }) => return Ok(operation.id),
            Ok(_) => return Err(super::unexpected_answer()),
            Err(failure) => failure,
        };
        let state = host.control.state();
        let is_earlier =
            |it: &&OperationRecord| it.kind == restore::OPERATION && it.subjects.contains(&subject);
        match (failure.code, state.operations.values().rfind(is_earlier)) {
            (Code::OperationRunning, Some(earlier)) if !earlier.state.is_finished() => {
                return Ok(earlier.id);
            }
            (Code::DataLoss, Some(earlier))
                if earlier.failure.is_none() || earlier.has_restored_app() =>
            {
                return Ok(earlier.id);
            }
            (Code::OperationRunning, _) => {}
            (Code::NoCandidate, _) if Instant::now() < deadline => {}
            _ if is_transient(&failure) => {}
            _ => return Err(failure),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Logs the steps of an operation until it has ended.
async fn follow(host: &Host, id: OperationId) -> OperationRecord {
    let (mut states, mut logged) = (host.control.watch_state(), String::new());
    loop {
        let record = states.borrow_and_update().operations.get(&id).cloned();
        if let Some(record) = record {
            let Some((_, step)) = record.current_step() else { return record };
            if step.name != logged {
                tracing::info!(operation = %id, "{}: {}", record.summary, step.name);
                logged.clone_from(&step.name);
            }
        }
        if states.changed().await.is_err() {
            // The node is stopping.
            std::future::pending::<()>().await;
        }
    }
}
