//! `ctl run`: creates a console, attaches to it, and exits as its command did.

mod local;
mod session;
mod terminal;

use std::pin::pin;
use std::time::Duration;

use rung_api::endpoints::GetOperation;
use rung_api::{Change, ChangeAnswer};
use rung_proto::run::{RunOutcome, RunResult};
use rung_proto::{Code, Failure, OperationId};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::session::{End, Session};
use self::terminal::Signals;
use crate::args::RunArguments;
use crate::client::Client;
use crate::output::{Exit, Screen, Trouble};
use crate::submit::submit;
use crate::{attach, mutation};

/// How long a console may wait for a node. Its operation normally fails before that.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long the local node may be unreachable, or may not know the operation.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an interrupted `ctl` tries to clean up.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SIGKILL: i32 = 9;
const SIGPIPE: i32 = 13;

pub async fn run(
    screen: &Screen,
    client: &Client,
    arguments: RunArguments,
) -> Result<Exit, Trouble> {
    let RunArguments { app, argv, no_tty, local } = arguments;
    let (app, service) = match app.split_once('/') {
        Some((app, service)) => (app.to_owned(), Some(service.to_owned())),
        None => (app, None),
    };
    if local {
        return Box::pin(local::run(screen, client, &app, &argv)).await;
    }
    let program = argv.first().cloned().unwrap_or_default();
    let mut session = Session::new(argv, !no_tty && terminal::is_interactive())?;
    let mut signals = Signals::catch()
        .map_err(|error| Trouble::internal("signals cannot be forwarded", error))?;
    let request = mutation::request(Change::Run { app, program, service });
    let mut submitted = pin!(submit(screen, client, &request));
    let answer = tokio::select! {
        answer = &mut submitted => answer?,
        signal = signals.next() => {
            if let Ok(Ok(ChangeAnswer::Started { operation })) =
                timeout(CANCEL_TIMEOUT, submitted).await
            {
                cancel(screen, client, operation.id).await;
            }
            return Ok(killed_by(signal));
        }
    };
    let ChangeAnswer::Started { operation } = answer else {
        return Err(Trouble::internal("the command was not started", "no operation was created"));
    };
    attach_and_relay(screen, client, operation.id, &mut session, &mut signals).await
}

async fn attach_and_relay(
    screen: &Screen,
    client: &Client,
    id: OperationId,
    session: &mut Session,
    signals: &mut Signals,
) -> Result<Exit, Trouble> {
    let deadline = Instant::now() + ATTACH_TIMEOUT;
    let not_attached = loop {
        let connection = tokio::select! {
            connection = connect(client, id) => match connection {
                Ok(connection) => connection,
                Err(trouble) => break Err(trouble),
            },
            signal = signals.next() => break Ok(killed_by(signal)),
            () = sleep_until(deadline) => {
                let failure = Failure::new(Code::Unreachable, "the command was not started")
                    .because(format!("no node started it within {} s", ATTACH_TIMEOUT.as_secs()));
                break Err(failure.next("see `ctl doctor`").into());
            }
        };
        match session.relay(connection, signals).await? {
            End::Finished(result) => return exit_of(result),
            End::OutputClosed => return Ok(killed_by(SIGPIPE)),
            End::Refused(failure) if attach::may_retry(&failure) => sleep(POLL_INTERVAL).await,
            End::Refused(failure) => break Err(failure.into()),
            End::Disconnected(failure) => return Err(unknown_outcome(&failure.what).into()),
        }
    };
    cancel(screen, client, id).await;
    not_attached
}

/// Waits until the operation has a run that is on a node, and connects to it.
async fn connect(
    client: &Client,
    id: OperationId,
) -> Result<impl AsyncRead + AsyncWrite + Unpin + use<>, Trouble> {
    let mut last_seen = Instant::now();
    loop {
        match client.fetch(GetOperation::new(id)).await {
            Ok(operation) if operation.state.is_finished() => {
                let ended = || Failure::new(Code::AppFailed, "the command was not started");
                let failure = operation.failure.unwrap_or_else(ended);
                return Err(Trouble { failure, exit: Exit::Failed.code() });
            }
            Ok(operation) => {
                last_seen = Instant::now();
                if let Some(run) = operation.steps.iter().find_map(|step| step.run) {
                    match attach::connect(client, run).await {
                        Err(failure) if attach::may_retry(&failure) => {}
                        connection => return Ok(connection?),
                    }
                }
            }
            Err(failure)
                if attach::may_retry(&failure) && last_seen.elapsed() < ABSENCE_TIMEOUT => {}
            Err(failure) => return Err(failure.into()),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A failure is harmless, since a console without a client never starts.
async fn cancel(screen: &Screen, client: &Client, id: OperationId) {
    let request = mutation::request(Change::CancelOperation { id });
    let _ = timeout(CANCEL_TIMEOUT, submit(screen, client, &request)).await;
}

/// The exit code that a shell reports for a process that a signal killed.
fn killed_by(signal: i32) -> Exit {
    Exit::Command(u8::try_from(signal.saturating_add(128)).unwrap_or(u8::MAX))
}

fn exit_of(result: RunResult) -> Result<Exit, Trouble> {
    let remedy = result.node_memory_remedy();
    let RunResult { outcome, detail, .. } = result;
    let failure = Failure::new(Code::AppFailed, format!("the command {outcome}")).because(detail);
    match outcome {
        RunOutcome::Exited { code } => Ok(Exit::Command(u8::try_from(code).unwrap_or(u8::MAX))),
        RunOutcome::Signaled { signal } => Ok(killed_by(signal)),
        RunOutcome::OutOfMemory => {
            let failure = failure
                .next(remedy.unwrap_or("raise `memory` under [run] in rung.toml, and deploy"));
            Err(Trouble { failure, exit: killed_by(SIGKILL).code() })
        }
        RunOutcome::TimedOut => {
            Err(failure.next("raise `timeout` under [run] in rung.toml, and deploy").into())
        }
        RunOutcome::Canceled | RunOutcome::Failed => Err(failure.into()),
        RunOutcome::Lost => Err(unknown_outcome(&failure.what).into()),
    }
}

fn unknown_outcome(why: &str) -> Failure {
    Failure::new(Code::OutcomeUnknown, "it is not known whether the command finished")
        .because(why)
        .next("the command is not retried; check its effects before you run it again")
}
