//! Changes: sends one, streams the operation that it became, and tells how far
//! it was seen to come.

use rung_api::{Change, ChangeAnswer, ChangeRequest, DataGuard, Operation, OperationState};
use rung_proto::{Code, Failure, OperationId};

use crate::args::{ChangeOptions, MoveOptions};
use crate::client::Client;
use crate::deadline::Deadline;
use crate::output::{Exit, Screen, Trouble};
use crate::render::text::clean;
use crate::render::time;
use crate::submit::submit;
use crate::watch::Watch;

/// Makes a change, or plans it.
///
/// # Errors
/// A refusal, a failed operation, or an unknown outcome.
pub async fn run(
    screen: &Screen,
    client: &Client,
    change: Change,
    options: &ChangeOptions,
) -> Result<Exit, Trouble> {
    run_request(screen, client, request(change), options).await
}

/// Like [`run`], for a change that the leader refuses if it would leave data behind.
///
/// # Errors
/// As [`run`].
pub async fn run_move(
    screen: &Screen,
    client: &Client,
    change: Change,
    options: &MoveOptions,
) -> Result<Exit, Trouble> {
    let accepted = || Box::new(DataGuard { accept_data_loss: true, ..DataGuard::default() });
    let request =
        ChangeRequest { guard: options.accept_data_loss.then(accepted), ..request(change) };
    run_request(screen, client, request, &options.change).await
}

async fn run_request(
    screen: &Screen,
    client: &Client,
    request: ChangeRequest,
    options: &ChangeOptions,
) -> Result<Exit, Trouble> {
    let deadline = Deadline::start(options.patience);
    let request = ChangeRequest { dry_run: options.dry_run, if_index: options.if_index, ..request };
    let answer = send(screen, client, &request, deadline).await?;
    conclude(screen, client, answer, deadline).await
}

/// Like [`run`], for a change that is a single write. The node's plan has no steps, which would
/// read as "nothing to do", so `steps` (or the summary) is filled in.
///
/// # Errors
/// As [`run`].
pub async fn run_single_write(
    screen: &Screen,
    client: &Client,
    change: Change,
    options: &ChangeOptions,
    steps: Vec<String>,
) -> Result<Exit, Trouble> {
    let deadline = Deadline::start(options.patience);
    let (dry_run, if_index) = (options.dry_run, options.if_index);
    let request = ChangeRequest { dry_run, if_index, ..request(change) };
    let mut answer = send(screen, client, &request, deadline).await?;
    if let ChangeAnswer::Plan { summary, steps: planned, .. } = &mut answer
        && planned.is_empty()
    {
        *planned = if steps.is_empty() { vec![summary.clone()] } else { steps };
    }
    conclude(screen, client, answer, deadline).await
}

/// An unconditional request for a change.
pub fn request(change: Change) -> ChangeRequest {
    ChangeRequest {
        change,
        dry_run: false,
        if_index: None,
        requested_by: requested_by(),
        token_hash: None,
        source: None,
        adopt: None,
        guard: None,
    }
}

/// Submits a change, and waits for the response until Ctrl-C or the deadline.
///
/// # Errors
/// A refusal or an unknown outcome.
pub async fn send(
    screen: &Screen,
    client: &Client,
    request: &ChangeRequest,
    deadline: Deadline,
) -> Result<ChangeAnswer, Failure> {
    tokio::select! {
        answer = submit(screen, client, request) => answer,
        () = interrupted() => Err(given_up(request, "interrupted before the node responded")),
        () = deadline.reached() => {
            let waited = format!("no response within {} s", deadline.timeout.as_secs());
            Err(given_up(request, &waited))
        }
    }
}

/// Shows the response to a change, and follows the operation that it started.
///
/// # Errors
/// As [`follow`].
pub async fn conclude(
    screen: &Screen,
    client: &Client,
    answer: ChangeAnswer,
    deadline: Deadline,
) -> Result<Exit, Trouble> {
    match answer {
        ChangeAnswer::Nothing { index } => {
            let nothing = ChangeAnswer::Nothing { index };
            screen.show(&nothing, |_| Vec::new(), |_| format!("nothing to do (index {index})\n"));
            Ok(Exit::Done)
        }
        ChangeAnswer::Plan { .. } => Ok(show_plan(screen, &answer)),
        ChangeAnswer::Started { operation } => {
            screen.note(&format!("operation {}: {}", operation.id, clean(&operation.summary)));
            follow(screen, client, operation.id, Some(operation), deadline).await
        }
    }
}

/// Streams an operation to its end, across restarts of the node.
///
/// # Errors
/// When the operation fails, or when nothing is heard of it for too long.
pub async fn follow(
    screen: &Screen,
    client: &Client,
    id: OperationId,
    first: Option<Operation>,
    deadline: Deadline,
) -> Result<Exit, Trouble> {
    let mut watch = Watch::new(screen, client, id);
    match watch.wait(first, deadline).await? {
        Some(mut operation) => {
            if let Some(failure) = operation.failure.as_mut().filter(|_| !screen.is_json()) {
                let is_new = |line: &&str| !watch.shown.contains(&clean(line.trim()));
                failure.why = Vec::from_iter(failure.why.lines().filter(is_new)).join("\n");
            }
            finish(screen, &operation)
        }
        None => {
            screen.note(&format!("operation {id} is still running; follow it with"));
            screen.note(&format!("  ctl op watch {id}"));
            if let (true, Some(last)) = (screen.is_json(), &watch.last) {
                screen.json(last);
            }
            Ok(Exit::NotConverged)
        }
    }
}

/// Shows a finished operation.
///
/// # Errors
/// When it has failed.
pub fn finish(screen: &Screen, operation: &Operation) -> Result<Exit, Trouble> {
    let id = operation.id;
    if operation.state == OperationState::Done {
        screen.show(
            operation,
            |operation| vec![operation.id.to_string()],
            |operation| {
                let result = operation.result.as_ref().unwrap_or(&operation.summary);
                let took = operation
                    .finished_ms
                    .map(|end| time::took(end.saturating_sub(operation.created_ms)));
                let took = took.map_or_else(String::new, |took| format!(" ({took})"));
                format!("done: {}{took}\n", clean(result))
            },
        );
        return Ok(Exit::Done);
    }
    if screen.is_json() {
        screen.json(operation);
    }
    let failure = operation.failure.clone().unwrap_or_else(|| {
        let code = match operation.state {
            OperationState::RolledBack => Code::AppFailed,
            _ => Code::Internal,
        };
        Failure::new(code, format!("operation {id} failed"))
            .next(format!("see its steps with `ctl op show {id}`"))
    });
    Err(Trouble { failure, exit: Exit::Failed.code() })
}

fn show_plan(screen: &Screen, answer: &ChangeAnswer) -> Exit {
    let ChangeAnswer::Plan { index, summary, steps } = answer else { return Exit::Done };
    screen.show(
        answer,
        |_| vec![index.to_string()],
        |_| {
            let mut out = format!("plan: {}\n", clean(summary));
            for (number, step) in steps.iter().enumerate() {
                out.push_str(&format!("  {}. {}\n", number + 1, clean(step)));
            }
            if steps.is_empty() {
                out.push_str("  nothing to do\n");
            }
            out.push_str(&format!(
                "planned at index {index}; add --if-index {index} to apply exactly this plan\n"
            ));
            out
        },
    );
    if steps.is_empty() { Exit::Done } else { Exit::PlanHasChanges }
}

fn given_up(request: &ChangeRequest, why: &str) -> Failure {
    if request.dry_run {
        return Failure::new(Code::Unreachable, "the dry run did not complete")
            .because(why)
            .next("nothing was changed; try again");
    }
    Failure::new(Code::OutcomeUnknown, "it is not known whether the change was made")
        .because(why)
        .next("see `ctl op ls` and `ctl status` before you try again")
}

/// The person at the keyboard; the node adds what the socket proves.
pub fn requested_by() -> String {
    ["SUDO_USER", "USER", "LOGNAME"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|user| !user.is_empty()))
        .unwrap_or_default()
}

/// Returns at Ctrl-C, or never where signals cannot be caught.
pub async fn interrupted() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}
