//! `[queue]` and `[worker.NAME]`: the jobs of an app and the processes that do them.

use std::collections::BTreeMap;
use std::time::Duration;

use rung_api::backlog::Backlog;
use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::backlog::backlog;
use super::limits::{ResourceLimits, limits};
use super::routing::Texts;
use super::{
    Instances, MAX_REPLICAS, ManifestError, RawInstances, Reader, Strategy, check_command,
    check_name, instances_of,
};

/// Most kinds of worker processes of one app.
pub const MAX_WORKERS: usize = 64;
/// Maximum number of names and patterns in a worker's `queue`.
const MAX_QUEUES: usize = 64;
/// AMQP's limit for a queue name.
const MAX_QUEUE_BYTES: usize = 255;
const DEFAULT_REPLICAS: u32 = 2;
pub(super) const DEFAULT_TARGET_WAIT: Duration = Duration::from_secs(5);
const DEFAULT_DRAIN: Duration = Duration::from_secs(600);

/// The queues of an app: one store for all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Queue {
    /// Copies beside the leader's.
    pub replicas: u32,
}

impl Default for Queue {
    fn default() -> Self {
        Self { replicas: DEFAULT_REPLICAS }
    }
}

/// Processes that take jobs from a queue.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Worker {
    /// A shell command that takes jobs from `$QUEUE_URL`, run in the app's folder.
    pub command: String,
    /// The first configured queue, or else the worker's name. Before format 8, autoscaling
    /// watches only this one.
    pub queue: String,
    /// The configured names and patterns. Empty unless the setting needs format 8.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<String>,
    /// Whether the manifest has the key `queue`. Older nodes neither store nor use this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_queue_key: bool,
    /// Where its jobs are, if not in AMQP queues. It then holds the `queue` setting too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlog: Option<Backlog>,
    pub instances: Instances,
    /// How long a job may wait before there should be more of them.
    pub target_wait_ms: u64,
    /// How long a job in progress may take once a process drains.
    pub drain_timeout_ms: u64,
    #[serde(default, skip_serializing_if = "Strategy::is_rolling")]
    pub strategy: Strategy,
    /// Whether the manifest has the key `strategy`. Since format 22.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_strategy_key: bool,
    /// Whether a new worker runs on probation. The default is that of `[web]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_rollback: Option<bool>,
    #[serde(default, skip_serializing_if = "ResourceLimits::is_empty")]
    pub limits: ResourceLimits,
}

impl Worker {
    /// The configured queue names and patterns of the worker called `name`, or `None` if its
    /// queues are to be discovered.
    pub fn configured_queues(&self, name: &str) -> Option<&[String]> {
        if !self.queues.is_empty() {
            return Some(&self.queues);
        }
        (self.has_queue_key || self.queue != name).then(|| std::slice::from_ref(&self.queue))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawQueue {
    replicas: Option<Spanned<u32>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawWorker {
    command: Spanned<String>,
    queue: Option<Spanned<Texts>>,
    backlog: Option<toml::Value>,
    instances: Option<Spanned<RawInstances>>,
    target_wait: Option<Spanned<String>>,
    drain_timeout: Option<Spanned<String>>,
    pub strategy: Option<Strategy>,
    auto_rollback: Option<bool>,
    memory: Option<Spanned<String>>,
    cpu: Option<Spanned<f64>>,
    processes: Option<Spanned<u32>>,
}

/// Sections as they are written, by their names.
pub(super) type RawWorkers = BTreeMap<Spanned<String>, RawWorker>;

impl Reader<'_> {
    fn worker(&self, name: &str, mut raw: RawWorker) -> Result<Worker, ManifestError> {
        self.read(&raw.command, |command| check_command(command))?;
        let backlog = raw.backlog.as_ref().map(|setting| {
            backlog(setting, raw.queue.take().as_ref().map(Spanned::get_ref)).map_err(|why| {
                ManifestError { line: None, message: format!("[worker.{name}] backlog: {why}") }
            })
        });
        let (queue, queues) = match &raw.queue {
            Some(queue) => self.read(queue, queue_setting)?,
            None => (name.to_owned(), Vec::new()),
        };
        let instances = match &raw.instances {
            Some(instances) => self.read(instances, instances_of)?,
            None => Instances::fixed(1),
        };
        let target_wait_ms = self.duration(raw.target_wait.as_ref(), DEFAULT_TARGET_WAIT)?;
        if let Some(given) = raw.target_wait.as_ref().filter(|_| target_wait_ms == 0) {
            self.read(given, |_| Err::<(), _>("target_wait must be greater than zero".to_owned()))?;
        }
        Ok(Worker {
            queue,
            queues,
            has_queue_key: raw.queue.is_some(),
            backlog: backlog.transpose()?,
            instances,
            target_wait_ms,
            drain_timeout_ms: self.duration(raw.drain_timeout.as_ref(), DEFAULT_DRAIN)?,
            strategy: raw.strategy.unwrap_or_default(),
            has_strategy_key: raw.strategy.is_some(),
            auto_rollback: raw.auto_rollback,
            limits: limits(*self, &raw.memory, &raw.cpu, &raw.processes)?,
            command: raw.command.into_inner(),
        })
    }
}

/// Returns [`Worker::queue`] and [`Worker::queues`].
fn queue_setting(setting: &Texts) -> Result<(String, Vec<String>), String> {
    let entries = match setting {
        Texts::One(name) if check_name(name).is_ok() => return Ok((name.clone(), Vec::new())),
        Texts::One(entry) => std::slice::from_ref(entry),
        Texts::Several(entries) => entries,
    };
    let Some(first) = entries.first().filter(|_| entries.len() <= MAX_QUEUES) else {
        return Err(format!("queue takes 1 to {MAX_QUEUES} names or patterns"));
    };
    let allowed = |c: char| c.is_alphanumeric() || "-_.:@=+*?".contains(c);
    for entry in entries {
        if !(1..=MAX_QUEUE_BYTES).contains(&entry.len()) || !entry.chars().all(allowed) {
            return Err(format!(
                "a queue name must have 1 to {MAX_QUEUE_BYTES} bytes of letters, digits, -_.:@=+ \
                 and the wildcards * and ?, and several names form a list such as [\"a\", \"b\"]; \
                 got {:?}",
                entry.chars().take(80).collect::<String>()
            ));
        }
    }
    Ok((first.clone(), entries.to_vec()))
}

pub(super) fn queue(text: &str, raw: RawQueue) -> Result<Queue, ManifestError> {
    let Some(replicas) = raw.replicas else { return Ok(Queue::default()) };
    let replicas = Reader(text).read(&replicas, |replicas| match *replicas {
        more if more > MAX_REPLICAS => {
            Err(format!("a queue can have at most {MAX_REPLICAS} replicas"))
        }
        replicas => Ok(replicas),
    })?;
    Ok(Queue { replicas })
}

pub(super) fn workers(
    text: &str,
    raw: RawWorkers,
) -> Result<BTreeMap<String, Worker>, ManifestError> {
    if raw.len() > MAX_WORKERS {
        let message = format!("more than {MAX_WORKERS} sections [worker.NAME]");
        return Err(ManifestError { line: None, message });
    }
    let text = Reader(text);
    let mut workers = BTreeMap::new();
    for (name, raw) in raw {
        text.read(&name, |name| match name.as_str() {
            "web" => Err("web is the name of the processes in [web]; choose another".to_owned()),
            name => check_name(name),
        })?;
        let name = name.into_inner();
        let worker = text.worker(&name, raw)?;
        workers.insert(name, worker);
    }
    Ok(workers)
}

#[cfg(test)]
mod tests {
    use crate::{Manifest, ManifestError, parse_manifest};

    fn with(line: &str) -> Result<Manifest, ManifestError> {
        let head = "name = \"a\"\ndomain = \"a.test\"\n[web]\ncommand = \"a\"\n";
        parse_manifest(&format!("{head}[worker.mail]\ncommand = \"a\"\n{line}\n"))
    }

    #[test]
    fn lists_and_patterns_of_queues_are_read() {
        let cases: [(&str, Option<&[&str]>); 7] = [
            ("", None),
            (r#"queue = "mail""#, Some(&["mail"])),
            (r#"queue = "outbox""#, Some(&["outbox"])),
            (r#"queue = ["mail"]"#, Some(&["mail"])),
            (r#"queue = "default.DQ""#, Some(&["default.DQ"])),
            (r#"queue = "tenant_*""#, Some(&["tenant_*"])),
            (r#"queue = ["a", "b-?"]"#, Some(&["a", "b-?"])),
        ];
        for (line, expected) in cases {
            let manifest = with(line).unwrap();
            let queues = manifest.workers["mail"].configured_queues("mail");
            let queues: Option<Vec<&str>> = queues.map(|all| all.iter().map(|it| &**it).collect());
            assert_eq!(queues.as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn an_invalid_queue_setting_is_refused_with_its_line() {
        let (too_many, too_long) = (format!("{:?}", ["a"; 65]), format!("{:?}", "a".repeat(256)));
        for value in ["[]", r#""""#, r#""a,b""#, r#"["a", "b c"]"#, "[1]", &too_many, &too_long] {
            let error = with(&format!("queue = {value}")).unwrap_err();
            assert_eq!(error.line, Some(7), "{value}: {error}");
        }
    }
}
