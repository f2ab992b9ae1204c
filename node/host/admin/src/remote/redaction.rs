//! Redacts the output of apps in the responses to operators.
//!
//! An admin and the app's deployer can read its secrets anyway, and get its output unchanged. A
//! viewer gets it with the secrets masked. The deployer of another app gets none of it.

use std::sync::Arc;

use bytes::Bytes;
use rung_api::endpoints::{Redaction, Route};
use rung_api::{
    AppRun, CronJob, Finding, LogMatch, LogRecord, Operation, Operator, OperatorRole, Status, Top,
};
use rung_proto::{Code, Failure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::RemoteBackend;
use crate::access::Right;
use crate::local::LOG_PARAMETERS;
use crate::query::Query;
use crate::respond::{self, BrokenOff, Payload, Reply};
use crate::server::Shared;

const OTHER_APP: &str = "[output withheld: the token is not for this app]";
const UNAVAILABLE: &str = "[output withheld: no voter returned the secrets to mask]";

/// The fields of a response that quote output, each with its app.
type Quotes<'a> = Vec<(String, &'a mut String)>;

pub(super) struct Redactor {
    backend: Arc<dyn RemoteBackend>,
    operator: Operator,
    redaction: Redaction,
    /// The app in the request's path or query.
    app: Option<String>,
}

impl Redactor {
    /// Returns `None` if the response needs no redaction.
    pub fn new(
        backend: &Arc<dyn RemoteBackend>,
        operator: &Operator,
        route: &Route,
        subject: Option<&str>,
        query: Option<&str>,
    ) -> Option<Self> {
        let redaction = route.redaction;
        if redaction == Redaction::Plain || operator.grant.role == OperatorRole::Admin {
            return None;
        }
        let in_query = || Query::parse(query?, LOG_PARAMETERS).ok()?.text("app");
        let app = subject.map(str::to_owned).or_else(in_query);
        Some(Self { backend: Arc::clone(backend), operator: operator.clone(), redaction, app })
    }

    pub async fn redact(self, shared: &Shared, mut reply: Reply) -> Result<Reply, Failure> {
        if !reply.status().is_success() {
            return Ok(reply);
        }
        match reply.body_mut() {
            Payload::Whole(None) => {}
            Payload::Whole(Some(json)) => *json = self.document(json).await?,
            Payload::Lines(lines) => {
                let (sender, redacted) = mpsc::channel(1);
                let (mut source, stalled) =
                    (std::mem::replace(lines, redacted), shared.config.limits.stalled);
                shared.tasks.spawn(async move {
                    loop {
                        let line = tokio::select! {
                            line = source.recv() => line,
                            () = sender.closed() => None,
                        };
                        let line = match line {
                            Some(Ok(json)) => self.document(&json).await.map_err(BrokenOff),
                            Some(broken) => broken,
                            None => break,
                        };
                        if !matches!(timeout(stalled, sender.send(line)).await, Ok(Ok(()))) {
                            break;
                        }
                    }
                });
            }
        }
        Ok(reply)
    }

    async fn document(&self, json: &[u8]) -> Result<Bytes, Failure> {
        match self.redaction {
            Redaction::Plain => Ok(Bytes::copy_from_slice(json)),
            Redaction::Status => {
                let mut status: Status = parse(json)?;
                self.redact_findings(&mut status.failures).await;
                self.rewrite(&respond::json_line(&status), Self::in_status).await
            }
            Redaction::Top => self.rewrite(json, Self::in_top).await,
            Redaction::Operation => self.rewrite(json, Self::in_operation).await,
            Redaction::Operations => self.rewrite_list(json, Self::in_operation).await,
            Redaction::CronJobs => self.rewrite_list(json, Self::in_cron_job).await,
            Redaction::Runs => self.rewrite_list(json, Self::in_run).await,
            Redaction::LogLine => self.rewrite(json, Self::in_log_line).await,
            Redaction::LogRecord => self.rewrite(json, Self::in_log_record).await,
            Redaction::DatabaseTop => {
                let top = parse::<rung_api::DatabaseTop>(json)?;
                Ok(respond::json_line(&top.only(|it| self.operator.grant.covers_app(it))).into())
            }
            Redaction::Findings => {
                let mut findings: Vec<Finding> = parse(json)?;
                self.redact_findings(&mut findings).await;
                Ok(respond::json_line(&findings).into())
            }
        }
    }

    async fn rewrite<T: Serialize + DeserializeOwned>(
        &self,
        json: &[u8],
        quotes: impl for<'a> Fn(&Self, &'a mut T) -> Quotes<'a>,
    ) -> Result<Bytes, Failure> {
        let mut value = parse(json)?;
        for (app, output) in quotes(self, &mut value) {
            *output = self.visible(&app, output).await;
        }
        Ok(respond::json_line(&value).into())
    }

    async fn rewrite_list<T: Serialize + DeserializeOwned>(
        &self,
        json: &[u8],
        quotes: for<'a> fn(&Self, &'a mut T) -> Quotes<'a>,
    ) -> Result<Bytes, Failure> {
        self.rewrite::<Vec<T>>(json, |this, list| {
            list.iter_mut().flat_map(|it| quotes(this, it)).collect()
        })
        .await
    }

    async fn redact_findings(&self, findings: &mut [Finding]) {
        for finding in findings {
            if let Some(output) = &finding.output {
                let app = finding.app.as_deref().unwrap_or_default();
                finding.replace_output(self.visible(app, output).await);
            }
        }
    }

    async fn visible(&self, app: &str, output: &str) -> String {
        if output.is_empty() || Right::Operate(app).check(&self.operator).is_ok() {
            return output.to_owned();
        }
        if Right::Logs(app).check(&self.operator).is_err() {
            return OTHER_APP.to_owned();
        }
        self.backend.mask_secrets(app, output).await.unwrap_or_else(|_| UNAVAILABLE.to_owned())
    }

    fn in_status<'a>(&self, status: &'a mut Status) -> Quotes<'a> {
        let mut quotes =
            Vec::from_iter(status.operations.iter_mut().flat_map(|it| self.in_operation(it)));
        for app in &mut status.apps {
            let workers = app.workers.iter_mut().flat_map(|workers| &mut workers.instances);
            for instance in app.web.instances.iter_mut().chain(workers) {
                quotes.extend(instance.problem.as_mut().map(|it| (app.name.clone(), it)));
            }
        }
        quotes
    }

    fn in_top<'a>(&self, top: &'a mut Top) -> Quotes<'a> {
        let instances = top.nodes.iter_mut().flat_map(|node| &mut node.instances);
        instances.filter_map(|it| Some((it.app.clone(), it.problem.as_mut()?))).collect()
    }

    fn in_operation<'a>(&self, operation: &'a mut Operation) -> Quotes<'a> {
        let output = operation.failure.as_mut().map(|failure| &mut failure.why);
        Vec::from_iter(self.backend.app_of_operation(operation.id).zip(output))
    }

    fn in_cron_job<'a>(&self, job: &'a mut CronJob) -> Quotes<'a> {
        Vec::from_iter(job.last.as_mut().map(|run| (job.app.clone(), &mut run.result.detail)))
    }

    fn in_run<'a>(&self, run: &'a mut AppRun) -> Quotes<'a> {
        Vec::from_iter(self.app.clone().zip(run.result.as_mut().map(|it| &mut it.detail)))
    }

    /// The logs of roles and the access logs are not output of an app.
    fn in_log_line<'a>(&self, line: &'a mut LogMatch) -> Quotes<'a> {
        let app = self.app.clone().filter(|_| line.request.is_none());
        Vec::from_iter(app.zip(Some(&mut line.line)))
    }

    fn in_log_record<'a>(&self, record: &'a mut LogRecord) -> Quotes<'a> {
        match record {
            LogRecord::Line(line) => self.in_log_line(line),
            LogRecord::Gap(_) | LogRecord::Unknown => Vec::new(),
        }
    }
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, Failure> {
    // The parser's error could quote the response.
    serde_json::from_slice(json).map_err(|_| {
        Failure::new(Code::Internal, "the response could not be redacted")
            .next("report this as a bug")
    })
}
