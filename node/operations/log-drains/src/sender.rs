//! The actor that sends this node's lines to one drain.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_api::{DrainProblem, LogDrain, LogMatch, LogSearch};
use rung_host::cluster::protocol::{LeaderAnswer, LeaderRequest};
use rung_host::machine::clock::now_ms;
use rung_logs::{Filter, LogFiles};
use rung_otlp::{ExportError, LogBatch, LogExporter};
use rung_proto::{Code, Failure};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use rung_sched::blocking;
use tokio::task::spawn_blocking;

use crate::LogDrains;
use crate::reader::{Position, Reader};
use crate::records::{push_output, push_request};

const POLL: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);
/// Saving syncs the disk. After a crash, the lines of this time are sent again.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a loss is reported.
const LOSS_MS: u64 = 24 * 3_600_000;

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Cluster(#[from] Failure),
    #[error("cannot read the logs: {0}")]
    Read(#[from] io::Error),
    #[error(transparent)]
    Export(#[from] ExportError),
}

pub(crate) struct Poll;

struct Sender {
    drains: Arc<LogDrains>,
    name: String,
    drain: LogDrain,
    exporter: Option<LogExporter>,
    /// Absent after a failure. The next one starts at `accepted`.
    reader: Option<Reader>,
    accepted: Position,
    saved: (Instant, Position),
    problems: Vec<DrainProblem>,
    delay: Duration,
    timer: Timer,
}

pub(crate) fn spec(drains: &Arc<LogDrains>, name: &str, drain: &LogDrain) -> ChildSpec {
    let (drains, name, drain) = (Arc::clone(drains), name.to_owned(), drain.clone());
    let spec = ChildSpec::actor(format!("log-drain:{name}"), move |cx| {
        cx.notify(Poll);
        // Without a readable position, the retained lines are sent again.
        let stored = blocking(|| drains.host.data.read_json::<Position>(&file_name(&name)));
        let stored = stored.ok().flatten().filter(|it| it.since_ms == drain.since_ms);
        let accepted =
            stored.unwrap_or(Position { since_ms: drain.since_ms, ..Position::default() });
        Sender {
            drains: Arc::clone(&drains),
            name: name.clone(),
            drain: drain.clone(),
            exporter: None,
            reader: None,
            saved: (Instant::now(), accepted.clone()),
            accepted,
            problems: Vec::new(),
            delay: POLL,
            timer: cx.timer(|| Poll),
        }
    });
    spec.never_give_up()
}

fn file_name(drain: &str) -> String {
    format!("log-drain-{drain}.json")
}

impl Actor for Sender {
    type Message = Poll;
    const INTERRUPTIBLE: bool = true;

    async fn handle(&mut self, Poll: Poll, _: &Context<Poll>) -> TaskResult {
        let before = self.problems.clone();
        match self.send().await {
            Ok(has_more) => {
                self.problems.retain(|it| it.is_loss && it.since_ms + LOSS_MS > now_ms());
                self.delay = POLL;
                self.timer.set(if has_more { Duration::ZERO } else { POLL });
            }
            Err(error) => {
                self.report(false, error.to_string());
                self.timer.set(self.delay);
                self.delay = MAX_RETRY_DELAY.min(2 * self.delay);
            }
        }
        if self.problems != before {
            self.publish();
        }
        if self.saved.0.elapsed() >= SAVE_INTERVAL {
            self.save();
        }
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<Poll>) {
        self.problems.clear();
        self.publish();
        let host = &self.drains.host;
        if host.control.state().log_drains.contains_key(&self.name) {
            self.save();
        } else if let Err(failure) = blocking(|| host.data.remove(&file_name(&self.name))) {
            tracing::warn!(drain = self.name, %failure, "cannot delete a log drain's position");
        }
    }
}

impl Sender {
    /// Sends one batch. Returns whether more lines are waiting.
    async fn send(&mut self) -> Result<bool, SendError> {
        let mut reader = self.reader.take().map_or_else(|| self.new_reader(), Ok)?;
        let logs = self.logs();
        let reading = spawn_blocking(move || reader.read(logs).map(|read| (reader, read)));
        let (reader, read) = reading.await.map_err(io::Error::other)??;
        let request = self.encode(read.lines).await?;
        if !request.is_empty() {
            match self.exporter().await?.export(request).await {
                Err(error) if is_final(&error) => self.report(true, error.to_string()),
                result => result?,
            }
        }
        if read.has_skipped {
            self.report(true, "log files were rotated away before they were sent".to_owned());
        }
        self.accepted.clone_from(&reader.position);
        self.reader = Some(reader);
        Ok(read.has_more)
    }

    fn new_reader(&self) -> io::Result<Reader> {
        let search = LogSearch { since_ms: Some(self.drain.since_ms), ..LogSearch::default() };
        Ok(Reader::new(self.accepted.clone(), Filter::new(&search).map_err(io::Error::other)?))
    }

    fn covers(&self, app: &str) -> bool {
        !app.is_empty() && (self.drain.apps.is_empty() || self.drain.apps.contains(app))
    }

    fn logs(&self) -> Vec<LogFiles> {
        let state = self.drains.host.control.state();
        let apps = state.apps.keys().filter(|app| self.covers(app));
        let output = apps.map(|app| LogSearch { app: Some(app.clone()), ..LogSearch::default() });
        let requests =
            (!self.drain.no_requests).then(|| LogSearch { requests: true, ..LogSearch::default() });
        let files =
            |search| Vec::from_iter(self.drains.roles.iter().flat_map(|it| it.log_files(&search)));
        output.chain(requests).flat_map(files).collect()
    }

    async fn encode(&self, mut lines: Vec<LogMatch>) -> Result<Arc<[u8]>, SendError> {
        lines.retain(|line| line.request.as_ref().is_none_or(|it| self.covers(&it.app)));
        if lines.is_empty() {
            return Ok(Arc::default());
        }
        let (host, mut masks) = (Arc::clone(&self.drains.host), BTreeMap::new());
        let output = lines.iter().filter(|line| line.request.is_none());
        for app in BTreeSet::from_iter(output.map(|line| &line.source)) {
            masks.insert(app.clone(), host.secret_mask(app).await?);
        }
        let encoding = spawn_blocking(move || {
            let mut batch = LogBatch::default();
            for line in &lines {
                match &line.request {
                    Some(request) => push_request(&mut batch, line, request),
                    None => push_output(&mut batch, line, &masks[&line.source]),
                }
            }
            let cluster = &host.settings.cluster;
            batch.encode(&[
                ("host.name", host.name()),
                ("rung.cluster", cluster),
                ("rung.dc", host.dc()),
            ])
        });
        Ok(encoding.await.map_err(io::Error::other)?)
    }

    async fn exporter(&mut self) -> Result<&LogExporter, SendError> {
        if let Some(exporter) = self.exporter.take() {
            return Ok(self.exporter.insert(exporter));
        }
        let request = LeaderRequest::LogDrain { name: self.name.clone() };
        match self.drains.host.ask_leader(&request).await? {
            LeaderAnswer::LogDrain(version, it) if version == self.drain.version => {
                Ok(self.exporter.insert(blocking(|| LogExporter::new(&it.url, &it.headers))?))
            }
            _ => Err(Failure::new(Code::Precondition, "its settings are changing").into()),
        }
    }

    fn report(&mut self, is_loss: bool, error: String) {
        let known = self.problems.extract_if(.., |it| it.is_loss == is_loss).next();
        if known.is_none() {
            tracing::warn!(drain = self.name, error, is_loss, "cannot deliver to a log drain");
        }
        let since_ms = known.filter(|_| !is_loss).map_or_else(now_ms, |it| it.since_ms);
        self.problems.push(DrainProblem { drain: self.name.clone(), since_ms, is_loss, error });
    }

    fn publish(&self) {
        self.drains.host.soft.update(|soft| {
            soft.drain_problems.retain(|it| it.drain != self.name);
            soft.drain_problems.extend(self.problems.iter().cloned());
        });
    }

    fn save(&mut self) {
        if self.saved.1 == self.accepted {
            return;
        }
        self.saved = (Instant::now(), self.accepted.clone());
        let data = &self.drains.host.data;
        if let Err(failure) = blocking(|| data.write_json(&file_name(&self.name), &self.accepted)) {
            tracing::warn!(drain = self.name, %failure, "cannot save a log drain's position");
        }
    }
}

/// Whether the receiver refuses these very lines. Other failures, such as a revoked token, can be
/// repaired, so the lines wait.
fn is_final(error: &ExportError) -> bool {
    match error {
        ExportError::Status { status, .. } => matches!(status.as_u16(), 400 | 413),
        error => matches!(error, ExportError::Rejected(_)),
    }
}
