//! The steps of a run: prepare, wait for the leader, start the process, and wait for its end.

use std::os::unix::process::ExitStatusExt;
use std::pin::Pin;
use std::process::ExitStatus;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{future, io};

use futures_util::future::join_all;
use rung_proto::run::{RunKind, RunOutcome, RunPhase, RunResult};
use rustix::process::Signal;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::process::Child;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::attach::{Client, ClientSlot};
use super::slots::Slot;
use crate::cause::LastWords;
use crate::family::Family;
use crate::instance::{Goal, InstanceSpec, off_thread};
use crate::launch::{self, LAST_WORDS, Launch, Process, run_capture};
use crate::logs::{self, Source};
use crate::program::Program;
use crate::role::Shared;
use crate::terminal::Terminal;

/// How long a console waits for its client.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(60);

/// A run that has started.
pub(super) struct Execution {
    pub launch: Launch,
    slot: Arc<Slot>,
    goal: watch::Receiver<Goal>,
    timeout: Duration,
    deadline: Instant,
}

/// `Err` ends the run early.
pub(super) type Step<T> = Result<T, RunResult>;

pub(super) fn failed(why: impl std::fmt::Display) -> RunResult {
    RunResult::new(RunOutcome::Failed, why)
}

pub(super) async fn execute(
    shared: Arc<Shared>,
    spec: Arc<InstanceSpec>,
    slot: Arc<Slot>,
    goal: watch::Receiver<Goal>,
) -> RunResult {
    let is_build = spec.is_build();
    let prepared = async {
        let turn = if is_build { Some(shared.builder.turn(&spec.app).await) } else { None };
        let launch = prepare(&shared, &spec).await?;
        let client = match &slot.client {
            Some(client) => Some(wait_for_client(client).await?),
            None => None,
        };
        shared.runs.set_phase(&slot, RunPhase::Ready);
        reached(goal.clone(), Goal::Run).await;
        Ok((turn, launch, client))
    };
    let prepared: Step<_> = tokio::select! {
        biased;
        () = reached(goal.clone(), Goal::Retire) => Err(RunResult::new(RunOutcome::Canceled, "")),
        prepared = prepared => prepared,
    };
    let (_turn, launch, client) = match prepared {
        Ok(prepared) => prepared,
        Err(result) => return result,
    };
    shared.runs.set_phase(&slot, RunPhase::Running);
    let timeout = Duration::from_millis(spec.run_limits().map_or(0, |limits| limits.timeout_ms));
    let execution = Execution { launch, slot, goal, timeout, deadline: Instant::now() + timeout };
    execution.run(client).await
}

/// Resolves once the goal is at least `wanted`, or its sender is gone.
async fn reached(mut goal: watch::Receiver<Goal>, wanted: Goal) {
    drop(goal.wait_for(|goal| *goal >= wanted).await);
}

async fn prepare(shared: &Arc<Shared>, spec: &Arc<InstanceSpec>) -> Step<Launch> {
    let (shared, spec) = (Arc::clone(shared), Arc::clone(spec));
    let (logs_of, app) = (Arc::clone(&shared), spec.app.clone());
    let log = tokio::task::spawn_blocking(move || logs_of.logs.open(&app)).await.map_err(failed)?;
    let log = log.map_err(|error| failed(format!("its log cannot be opened: {error}")))?;
    let layer_dirs = launch::prepare(&shared, &spec).await.map_err(failed)?;
    let launch = Launch { shared, spec, layer_dirs, log, last: LastWords::default() };
    launch.check_packages().await.map_err(failed)?;
    launch.make_folders().await.map_err(failed)?;
    Ok(launch)
}

async fn wait_for_client(slot: &ClientSlot) -> Step<Client> {
    let client = timeout(ATTACH_TIMEOUT, slot.take()).await.ok().flatten();
    client.ok_or_else(|| failed("no client attached to it; run the command again"))
}

impl Execution {
    async fn run(&self, client: Option<Client>) -> RunResult {
        let spec = &self.launch.spec;
        let kind = spec.run_kind().map(ToString::to_string).unwrap_or_default();
        self.launch.note(format!("starting {kind} in release {}", spec.release)).await;
        let layers = match (client, spec.task()) {
            (Some(client), _) => self.console(client).await.map(|()| Vec::new()),
            (None, _) if spec.run_kind() == Some(&RunKind::Release) => {
                Box::pin(super::release::run(self)).await.map(|()| Vec::new())
            }
            (None, Some(task)) => {
                let process = Process { command: task.command.clone(), ..Process::default() };
                self.logged(process).await.map(|()| Vec::new())
            }
            (None, None) => self.launch.shared.builder.build(self).await,
        };
        let success =
            |layers| RunResult { layers, ..RunResult::new(RunOutcome::Exited { code: 0 }, "") };
        let result = layers.map_or_else(|result| result, success);
        let cause = result.detail.lines().next().filter(|_| result.outcome == RunOutcome::Failed);
        let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
        self.launch.note(format!("{kind} {}{cause}", result.outcome)).await;
        result
    }

    /// Shows text to attached clients.
    pub fn report(&self, text: &str) {
        self.slot.append(text.as_bytes());
    }

    /// Runs a process whose output goes to the app's log and to attached clients.
    pub async fn logged(&self, process: Process) -> Step<()> {
        let (family, child) = self.launch.spawn(process).await.map_err(failed)?;
        self.finish_logged(family, child).await
    }

    /// Logs the streams that the caller has not taken, and waits for the process.
    pub async fn finish_logged(&self, family: Arc<Family>, mut child: Child) -> Step<()> {
        let stdout = child.stdout.take().map(|pipe| self.capture(pipe, Source::Stdout));
        let stderr = child.stderr.take().map(|pipe| self.capture(pipe, Source::Stderr));
        let ended = self.wait(family, child, future::pending()).await;
        let _ = timeout(LAST_WORDS, join_all(stdout.into_iter().chain(stderr))).await;
        ended.map_err(|result| {
            // The leader recognizes a cancellation by its empty detail.
            if result.outcome == RunOutcome::Canceled {
                return result;
            }
            let detail = format!("{}{}", result.detail, self.launch.last.text());
            match detail.starts_with('\n') {
                true => RunResult::new(result.outcome, format!("its output ended with:{detail}")),
                false => {
                    RunResult::new(result.outcome, detail.strip_prefix(": ").unwrap_or(&detail))
                }
            }
        })
    }

    fn capture(
        &self,
        pipe: impl AsyncRead + Send + Unpin + 'static,
        source: Source,
    ) -> oneshot::Receiver<()> {
        let Launch { shared, spec, log, last, .. } = &self.launch;
        let pipe = Tee { pipe, slot: Arc::clone(&self.slot) };
        run_capture(
            shared,
            logs::capture(
                pipe,
                source,
                (spec.id, spec.log_prefix()),
                Arc::clone(log),
                last.clone(),
            ),
        )
    }

    /// The output of a console is not logged: it is often a dump or a secret.
    async fn console(&self, client: Client) -> Step<()> {
        let Client { console, started, gone } = client;
        if started.is_closed() {
            return Err(RunResult::new(RunOutcome::Canceled, "its client disconnected"));
        }
        let mut process =
            Process { program: Some(Program::Console(console.argv)), ..Process::default() };
        let mut terminal = None;
        if let Some((term, size)) = console.terminal {
            let opened = Terminal::open(size);
            let (master, path) =
                opened.map_err(|error| failed(format!("cannot open a terminal: {error}")))?;
            (terminal, process.terminal) = (Some(master), Some((path, term)));
        }
        let (family, mut child) = self.launch.spawn(process).await.map_err(failed)?;
        let _ = started.send(super::attach::Streams::of(&family, &mut child, terminal));
        self.wait(family, child, async { drop(gone.await) }).await
    }

    /// Waits for the first process, and kills all that it leaves. A cancellation, the timeout and
    /// `hung_up` stop it with a signal, and with SIGKILL after the grace period.
    async fn wait(
        &self,
        family: Arc<Family>,
        mut child: Child,
        hung_up: impl Future<Output = ()>,
    ) -> Step<()> {
        let send = |signal| {
            let family = Arc::clone(&family);
            off_thread(move || family.signal(signal))
        };
        let canceled = |why| RunResult::new(RunOutcome::Canceled, why);
        let (result, signal) = tokio::select! {
            biased;
            status = child.wait() => (exit_result(status), None),
            () = reached(self.goal.clone(), Goal::Retire) => (Err(canceled("")), Some(Signal::TERM)),
            () = hung_up => (Err(canceled("its client disconnected")), Some(Signal::HUP)),
            () = sleep_until(self.deadline) => {
                let why = format!("timeout is {}", rung_duration::format(self.timeout));
                (Err(RunResult::new(RunOutcome::TimedOut, why)), Some(Signal::TERM))
            }
        };
        if let Some(signal) = signal {
            send(signal).await;
            let _ = timeout(self.launch.shared.config.policy.term_grace, child.wait()).await;
        }
        let oom = self.launch.report_oom_kills(&family).await;
        send(Signal::KILL).await;
        family.gone().await;
        match oom {
            // A shell or a build tool turns the kill of its child into an exit status.
            Some(warning) if signal.is_none() && result.is_err() => {
                Err(RunResult::new(RunOutcome::OutOfMemory, warning))
            }
            _ => result,
        }
    }
}

fn exit_result(status: io::Result<ExitStatus>) -> Step<()> {
    let status = status.map_err(|error| RunResult::new(RunOutcome::Lost, error))?;
    let outcome = match status.code() {
        Some(0) => return Ok(()),
        Some(code) => RunOutcome::Exited { code },
        None => RunOutcome::Signaled { signal: status.signal().unwrap_or_default() },
    };
    Err(RunResult::new(outcome, ""))
}

/// Copies what is read into the run's slot.
struct Tee<R> {
    pipe: R,
    slot: Arc<Slot>,
}

impl<R: AsyncRead + Unpin> AsyncRead for Tee<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.pipe).poll_read(cx, buffer))?;
        self.slot.append(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}
