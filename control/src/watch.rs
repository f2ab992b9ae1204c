//! Follows one operation, and prints its steps and the output of their runs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rung_api::endpoints::{Endpoint, GetOperation};
use rung_api::{Operation, Step, StepState};
use rung_proto::{Code, Failure, OperationId};
use tokio::sync::watch;

use crate::client::{Client, Lines};
use crate::deadline::Deadline;
use crate::mutation::interrupted;
use crate::output::{Screen, Trouble};
use crate::progress::{Progress, Style};
use crate::run_output::RunOutput;

/// How long a node may be away, for example to start again, before we give up
/// on an operation that it was asked about.
const ABSENCE: Duration = Duration::from_secs(30);
/// An upgrade restarts the node, and may need its health timeout to restore the previous binary.
const UPGRADE_ABSENCE: Duration = Duration::from_secs(3600);
const RETRY: Duration = Duration::from_millis(500);

/// The kind of the operation of `ctl run`. Only its own client may attach to a console.
const CONSOLE_KIND: &str = "run";

/// The watching of one operation.
pub struct Watch<'a> {
    screen: &'a Screen,
    client: &'a Client,
    id: OperationId,
    progress: Progress,
    /// By the index of the step.
    outputs: BTreeMap<usize, RunOutput>,
    /// Whether the current step has a run.
    in_run: watch::Sender<bool>,
    is_quiet: bool,
    /// The last lines of output that were printed.
    pub shown: Vec<String>,
    pub last: Option<Operation>,
}

impl<'a> Watch<'a> {
    pub fn new(screen: &'a Screen, client: &'a Client, id: OperationId) -> Self {
        let (progress, outputs, in_run) = Default::default();
        Self {
            screen,
            client,
            id,
            progress,
            outputs,
            in_run,
            is_quiet: false,
            shown: Vec::new(),
            last: None,
        }
    }

    /// Returns the finished operation, or `None` after Ctrl-C or at the deadline.
    ///
    /// # Errors
    /// When the operation does not exist, or the node is unreachable for too long.
    pub async fn wait(
        &mut self,
        first: Option<Operation>,
        deadline: Deadline,
    ) -> Result<Option<Operation>, Trouble> {
        let in_run = self.in_run.subscribe();
        self.last.clone_from(&first);
        let watched = async {
            if let Some(first) = first {
                self.see(first).await;
            }
            self.watch_to_end().await
        };
        tokio::select! {
            biased;
            ended = watched => ended.map(Some),
            () = interrupted() => Ok(None),
            () = deadline.reached_outside_runs(in_run) => Ok(None),
        }
    }

    /// Like [`Watch::wait`], but prints neither steps nor output.
    ///
    /// # Errors
    /// As [`Watch::wait`].
    pub async fn wait_quietly(
        mut self,
        first: Operation,
        deadline: Deadline,
    ) -> Result<Option<Operation>, Trouble> {
        self.is_quiet = true;
        self.wait(Some(first), deadline).await
    }

    async fn see(&mut self, operation: Operation) {
        if !self.is_quiet {
            self.print(&operation).await;
        }
        self.last = Some(operation);
    }

    async fn print(&mut self, operation: &Operation) {
        let style =
            Style { marks: self.screen.error_is_terminal(), color: self.screen.error_color() };
        let is_active = |step: &Step| {
            !operation.state.is_finished()
                && matches!(step.state, StepState::Waiting | StepState::Running)
        };
        let in_run = operation.steps.iter().any(|step| is_active(step) && step.run.is_some());
        self.in_run.send_replace(in_run);
        for (at, step) in operation.steps.iter().enumerate() {
            if let Some(run) = step.run.filter(|_| operation.kind != CONSOLE_KIND)
                && self.outputs.get(&at).is_none_or(|output| output.run != run)
            {
                // A run that ended before `ctl op watch` began may be long gone from its node.
                let output = match is_active(step) || self.last.is_some() {
                    true => RunOutput::stream(self.client.clone(), run),
                    false => RunOutput::skip(run),
                };
                self.outputs.insert(at, output);
            }
            if let Some(output) = self.outputs.get_mut(&at).filter(|_| !is_active(step)) {
                self.shown.extend(output.finish().await);
            }
            if let Some(line) = self.progress.line(at, step, style) {
                self.screen.note(&line);
            }
        }
    }

    fn ended(&self) -> Option<Operation> {
        self.last.clone().filter(|operation| operation.state.is_finished())
    }

    async fn watch_to_end(&mut self) -> Result<Operation, Trouble> {
        let follow = GetOperation::new(self.id).with_query("follow=true".to_owned());
        let mut away: Option<Instant> = None;
        loop {
            if let Some(ended) = self.ended() {
                return Ok(ended);
            }
            let failure = match self.client.lines(follow.clone()).await {
                Ok(lines) => {
                    away = None;
                    self.read(lines).await
                }
                Err(failure) => Some(failure),
            };
            let Some(failure) = failure else { continue };
            // Only what is known to exist is worth waiting for.
            // A node that lags behind the leader does not have the operation yet.
            let is_upgrade = self.last.as_ref().is_some_and(|last| last.kind == "upgrade");
            let may_come_back =
                matches!(failure.code, Code::Unreachable | Code::Overloaded | Code::NotFound)
                    || (is_upgrade && failure.code == Code::NoQuorum);
            if self.last.is_none() || !may_come_back {
                return Err(self.unknown(failure));
            }
            let since = *away.get_or_insert_with(|| {
                self.screen.note("  the node is unreachable; retrying");
                Instant::now()
            });
            if since.elapsed() > if is_upgrade { UPGRADE_ABSENCE } else { ABSENCE } {
                return Err(self.unknown(failure));
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Reads a stream; the error is why it ended early.
    async fn read(&mut self, mut lines: Lines<Operation>) -> Option<Failure> {
        loop {
            match lines.next().await {
                Ok(Some(operation)) => self.see(operation).await,
                Ok(None) if self.ended().is_some() => return None,
                Ok(None) => {
                    return Some(Failure::new(
                        Code::Unreachable,
                        "the node closed the stream early",
                    ));
                }
                Err(failure) => return Some(failure),
            }
        }
    }

    /// An operation that was accepted has not failed because nobody tells of it.
    fn unknown(&self, failure: Failure) -> Trouble {
        if self.last.is_none() {
            return failure.into();
        }
        let id = self.id;
        Failure::new(Code::OutcomeUnknown, format!("the outcome of operation {id} is unknown"))
            .because(failure)
            .next(format!(
                "the operation was accepted and continues; follow it with `ctl op watch {id}`"
            ))
            .into()
    }
}
