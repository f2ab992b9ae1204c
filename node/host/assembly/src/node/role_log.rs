//! What this node logs, kept in memory for `ctl logs ROLE`: the last lines, and
//! the new ones as they come.

use std::collections::VecDeque;
use std::fmt::{self, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use rung_host::machine::clock::now_ms;
use rung_proto::Role;
use tokio::sync::broadcast;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use crate::node::traces::Traces;

/// Lines kept for each role.
const KEPT: usize = 2000;
const FOLLOWED: usize = 512;

/// One line of a role.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RoleLine {
    pub at_ms: u64,
    pub role: Role,
    pub text: String,
}

/// The last lines of every role.
pub struct RoleLog {
    targets: Vec<LogTargets>,
    started_ms: u64,
    kept: Mutex<VecDeque<Arc<RoleLine>>>,
    new: broadcast::Sender<Arc<RoleLine>>,
    /// What roles did for requests that are traced.
    pub traces: Arc<Traces>,
}

impl RoleLog {
    /// An empty log. `targets` says whose lines are whose.
    pub fn new(targets: &[LogTargets]) -> Arc<Self> {
        let (targets, new) = (targets.to_vec(), broadcast::Sender::new(FOLLOWED));
        let started_ms = now_ms();
        Arc::new(Self { targets, started_ms, kept: Mutex::default(), new, traces: Arc::default() })
    }

    fn push(&self, line: RoleLine) {
        let line = Arc::new(line);
        let mut kept = self.kept.lock();
        kept.push_back(Arc::clone(&line));
        while kept.len() > KEPT * Role::ALL.len() {
            kept.pop_front();
        }
        drop(kept);
        // Nobody follows most of the time.
        let _ = self.new.send(line);
    }

    /// The last lines of a role, oldest first.
    pub fn tail(&self, role: Role, count: usize) -> Vec<Arc<RoleLine>> {
        let kept = self.kept.lock();
        let mut lines: Vec<_> =
            kept.iter().rev().filter(|line| line.role == role).take(count).cloned().collect();
        lines.reverse();
        lines
    }

    /// The time from which no line has been dropped.
    pub(crate) fn retained_since_ms(&self) -> u64 {
        let kept = self.kept.lock();
        let oldest = kept.front().filter(|_| kept.len() >= KEPT * Role::ALL.len());
        oldest.map_or(self.started_ms, |line| line.at_ms)
    }

    pub fn follow(&self) -> broadcast::Receiver<Arc<RoleLine>> {
        self.new.subscribe()
    }
}

/// The crates and modules of a role. Each includes its submodules, and its adapter `NAME_role`.
pub type LogTargets = (Role, &'static [&'static str]);

/// The role that a module's events are about.
pub fn role_of(target: &str, roles: &[LogTargets]) -> Option<Role> {
    let is_within = |name: &&str| {
        let rest = target.strip_prefix(*name).and_then(|rest| rest.split("::").next());
        matches!(rest, Some("" | "_role"))
    };
    roles.iter().find(|(_, names)| names.iter().any(is_within)).map(|(role, _)| *role)
}

/// Copies the events of roles into a [`RoleLog`]. A layer without a filter switches on
/// whatever anybody says, so this one has its own.
pub fn layer<S>(log: Arc<RoleLog>) -> impl Layer<S>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    RoleLogLayer(log).with_filter(LevelFilter::INFO)
}

struct RoleLogLayer(Arc<RoleLog>);

impl<S: Subscriber> Layer<S> for RoleLogLayer {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let metadata = event.metadata();
        let Some(role) = role_of(metadata.target(), &self.0.targets) else { return };
        let mut line = Line::default();
        event.record(&mut line);
        let text = format!("{:5} {}{}", metadata.level(), line.message, line.fields);
        self.0.push(RoleLine { at_ms: now_ms(), role, text });
    }
}

#[derive(Default)]
struct Line {
    message: String,
    fields: String,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn what_roles_say_is_kept_and_nothing_below_it_is_switched_on() {
        let log = RoleLog::new(&[(Role::Dns, &["rung_dns"])]);
        let subscriber = tracing_subscriber::registry().with(layer(Arc::clone(&log)));
        tracing::subscriber::with_default(subscriber, || {
            assert!(!tracing::enabled!(Level::DEBUG));
            tracing::info!(target: "rung_dns", "told");
            tracing::debug!(target: "rung_dns", "not told");
            tracing::info!(target: "rung_dnsmasq", "nobody's");
        });
        let lines: Vec<_> = log.tail(Role::Dns, 10).iter().map(|line| line.text.clone()).collect();
        assert_eq!(lines.len(), 1);
        assert!(lines[0].contains("told"), "{lines:?}");
    }
}
