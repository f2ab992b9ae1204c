//! Deploys and rollbacks, which cancel an earlier change of the same app instead of waiting for it.

use std::time::Duration;

use rung_api::endpoints::{GetOperation, ListOperations};
use rung_api::{
    Change, ChangeAnswer, ChangeRequest, Operation, OperationState, StepState, markers,
};
use rung_proto::{Code, Failure, OperationId};

use crate::args::ChangeOptions;
use crate::client::Client;
use crate::deadline::Deadline;
use crate::mutation;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::clean;
use crate::watch::Watch;

/// Bounds how often two clients that deploy at once can cancel each other's operations.
const MAX_SUPERSEDED: usize = 3;
const MAX_CANCEL_ATTEMPTS: usize = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
const SUPERSEDED_KINDS: [&str; 4] = ["deploy", "rollback", "env", "restart"];

/// Like [`mutation::run`], for a deploy or a rollback of `app`.
///
/// # Errors
/// Also when the earlier operation cannot be canceled.
pub async fn run(
    screen: &Screen,
    client: &Client,
    app: &str,
    request: ChangeRequest,
    options: &ChangeOptions,
) -> Result<Exit, Trouble> {
    let undoes_last_deploy = matches!(request.change, Change::Rollback { release: None, .. });
    let (dry_run, if_index) = (options.dry_run, options.if_index);
    let request = ChangeRequest { dry_run, if_index, ..request };
    let deadline = Deadline::start(options.patience);
    let mut answer = mutation::send(screen, client, &request, deadline).await;
    if dry_run || if_index.is_some() {
        return mutation::conclude(screen, client, answer?, deadline).await;
    }
    for _ in 0..MAX_SUPERSEDED {
        let earlier = match &answer {
            Err(refusal) if refusal.code == Code::OperationRunning => markers::blocker(refusal),
            // These two are relative to the current release, which a running deploy will replace.
            Ok(ChangeAnswer::Nothing { .. }) => running_deploy(client, app).await?,
            Err(refusal) if refusal.code == Code::Precondition && undoes_last_deploy => {
                running_deploy(client, app).await?
            }
            _ => None,
        };
        let Some(id) = earlier else { break };
        let Some(ended) = cancel(screen, client, id, deadline).await? else { break };
        if undoes_last_deploy && ended.kind == "deploy" && ended.state != OperationState::Done {
            let advice = ended.failure.iter().map(|it| &it.next).filter(|it| !it.is_empty());
            advice.for_each(|it| screen.note(&format!("warning: {}", clean(it))));
            let line = format!("done: canceled operation {id}: {}\n", clean(&ended.summary));
            screen.show(&ended, |_| vec![id.to_string()], |_| line);
            return Ok(Exit::Done);
        }
        answer = mutation::send(screen, client, &request, deadline).await;
    }
    mutation::conclude(screen, client, answer?, deadline).await
}

async fn running_deploy(client: &Client, app: &str) -> Result<Option<OperationId>, Failure> {
    let operations = client.fetch(ListOperations).await?;
    let prefix = markers::deploy_of(app);
    let mut running = operations.iter().filter(|it| !it.state.is_finished());
    Ok(running.find(|it| it.kind == "deploy" && it.summary.starts_with(&prefix)).map(|it| it.id))
}

/// Cancels an operation and returns it once it has ended, or `None` if it is of another kind.
async fn cancel(
    screen: &Screen,
    client: &Client,
    id: OperationId,
    deadline: Deadline,
) -> Result<Option<Operation>, Trouble> {
    let mut why = String::new();
    for _ in 0..MAX_CANCEL_ATTEMPTS {
        // Read first, so that the operation is at least as recent as the index.
        let index = client.status().await?.cluster.index;
        let canceled = match client.fetch(GetOperation::new(id)).await {
            Ok(it) if !SUPERSEDED_KINDS.contains(&it.kind.as_str()) => return Ok(None),
            Ok(it) if it.state.is_finished() => return Ok(Some(it)),
            Ok(it) => match release_step(&it) {
                Some(StepState::Running) => return Err(release_is_running(&it).into()),
                release => {
                    let mut request = mutation::request(Change::CancelOperation { id });
                    // The release command must not start between this check and the cancellation.
                    request.if_index = (release == Some(StepState::Waiting)).then_some(index);
                    mutation::send(screen, client, &request, deadline).await.map(|_| it)
                }
            },
            Err(failure) => Err(failure),
        };
        match canceled {
            Ok(operation) => return wait(screen, client, operation, deadline).await.map(Some),
            // This node may lag behind the leader, or the operation may have just ended.
            Err(failure) if failure.code.exit_code() == 5 => why = failure.to_string(),
            Err(failure) => return Err(failure.into()),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Err(still_running(id, why).into())
}

async fn wait(
    screen: &Screen,
    client: &Client,
    operation: Operation,
    deadline: Deadline,
) -> Result<Operation, Trouble> {
    let id = operation.id;
    screen.note(&format!("canceling operation {id}: {}", clean(&operation.summary)));
    let ended = Watch::new(screen, client, id).wait_quietly(operation, deadline).await?;
    let why = "it was canceled, and is being rolled back";
    ended.ok_or_else(|| still_running(id, why.to_owned()).into())
}

fn release_step(operation: &Operation) -> Option<StepState> {
    operation.steps.iter().find(|step| step.name == markers::RELEASE_STEP).map(|step| step.state)
}

fn release_is_running(operation: &Operation) -> Failure {
    let id = operation.id;
    Failure::new(Code::OperationRunning, format!("operation {id} is running its release command"))
        .because(format!("{}; a migration is never interrupted automatically", operation.summary))
        .next(format!(
            "wait with `ctl op watch {id}`, or interrupt it with `ctl op cancel {id}`; then try again"
        ))
}

fn still_running(id: OperationId, why: String) -> Failure {
    Failure::new(Code::OperationRunning, format!("operation {id} is still changing the app"))
        .because(why)
        .next(format!("wait with `ctl op watch {id}`, then try again"))
}
