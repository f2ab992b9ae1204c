//! The findings that name the app or database that exhausts a node's memory or tasks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rung_api::soft::LimitStatus;
use rung_api::{Finding, Severity};

use crate::{Budget, Limit, MAX_APP_TASKS, MIB, Owner};

/// A kill is over in a moment, so its finding stays until an operator can have seen it.
const KILL_LIFETIME: Duration = Duration::from_secs(300);
/// How long other findings outlast their cause.
const LIFETIME: Duration = Duration::from_secs(60);
/// Every node receives them.
const MAX_FINDINGS: usize = 16;

#[derive(Debug)]
pub(crate) struct Report {
    node: String,
    budget: Budget,
    /// By name, each with its expiry.
    entries: BTreeMap<String, (LimitStatus, Instant)>,
}

impl Report {
    pub fn new(node: &str, budget: Budget) -> Self {
        Self { node: node.to_owned(), budget, entries: BTreeMap::new() }
    }

    pub fn status(&self) -> Vec<LimitStatus> {
        self.entries.values().take(MAX_FINDINGS).map(|(status, _)| status.clone()).collect()
    }

    pub fn expire(&mut self, now: Instant) {
        self.entries.retain(|_, (_, expiry)| now < *expiry);
    }

    /// A process of `owner` was stopped at its own `limit`, or because the node had no memory.
    pub fn killed(&mut self, owner: &Owner, limit: Option<Limit>) {
        let (node, budget) = (&self.node, self.budget.memory_bytes);
        let (max, cause, next) = match (owner, limit) {
            (Owner::Database(_), Some(limit @ Limit::MemoryBytes(max))) => (
                max,
                format!("limit: {limit}"),
                "make its queries use less memory, or raise `memory` under [db] in rung.toml",
            ),
            // Instances and runs report their own limits.
            (_, Some(_)) => return,
            (_, None) => (
                budget,
                format!("all apps and databases there share at most {}", size(budget)),
                "make it use less memory, or add memory or nodes; `ctl top` shows what apps use",
            ),
        };
        let message = format!(
            "{owner} ran out of memory on {node}, and its largest process was stopped ({cause})"
        );
        tracing::warn!("{message}");
        self.add(owner, "memory", max, finding(Severity::Warning, message, next), KILL_LIFETIME);
    }

    pub fn unenforced(&mut self, owner: &Owner, warning: &str) {
        let message = format!("{owner} on {}: {warning}", self.node);
        let next = "fix the cause, or remove the limit from [db] in rung.toml";
        self.add(owner, "limits", 0, finding(Severity::Warning, message, next), LIFETIME);
    }

    /// Reports those that are close to their share, and the largest if the budget is nearly used.
    pub fn tasks(&mut self, tasks: &BTreeMap<Owner, u64>) {
        let (total, largest) = (tasks.values().sum::<u64>(), tasks.values().max());
        let (node, budget) = (self.node.clone(), u64::from(self.budget.tasks));
        for (owner, used) in tasks {
            let share = self.budget.task_share();
            let is_app = matches!(owner, Owner::App(_));
            let share = u64::from(if is_app { share.min(MAX_APP_TASKS) } else { share });
            let (used, max, message) = if Some(used) == largest && total * 5 >= budget * 4 {
                let shortage = format!("{node} is running out of processes and threads");
                (total, budget, format!("{shortage} (limit: {budget}); {owner} has the most"))
            } else if used * 5 >= share * 4 {
                let limit = format!("the {share} processes and threads that it may have");
                (*used, share, format!("{owner} uses over 80% of {limit} on {node}"))
            } else {
                continue;
            };
            let severity =
                if used * 50 >= max * 49 { Severity::Problem } else { Severity::Warning };
            let next = "look for a leak of threads, processes or connections in it; \
                        TasksMax of the service and kernel.threads-max determine the limit";
            self.add(owner, "tasks", max, finding(severity, message, next), LIFETIME);
        }
    }

    fn add(&mut self, owner: &Owner, what: &str, max: u64, finding: Finding, lifetime: Duration) {
        let name = match owner {
            Owner::App(app) | Owner::Run(app) => format!("app-{what}:{app}"),
            Owner::Database(database) => format!("postgres-{what}:{database}"),
        };
        let status = LimitStatus {
            name: name.clone(),
            option: String::new(),
            max,
            is_reached: finding.severity == Severity::Problem,
            finding: Some(finding),
        };
        self.entries.insert(name, (status, Instant::now() + lifetime));
    }
}

fn finding(severity: Severity, message: String, next: &str) -> Finding {
    Finding::new(severity, "limits", message, next)
}

fn size(bytes: u64) -> String {
    match bytes / MIB {
        mebibytes @ ..1024 => format!("{mebibytes} MiB"),
        mebibytes => format!("{:.1} GiB", mebibytes as f64 / 1024.0),
    }
}
