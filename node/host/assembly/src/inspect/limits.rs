//! Reports the node's limits as metrics, and as soft state for `ctl doctor` and alerts.
//! Closed ports are published with them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use rung_admin::prometheus::{counter, gauge};
use rung_api::soft::LimitStatus;
use rung_budget::Usage;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult};

use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(2);
/// How long a limit counts as reached after a refusal.
const RECENT: Duration = Duration::from_secs(60);
/// Below the share of a single app, so that the warning precedes the first refusal.
const NEARLY_FULL_PERCENT: u64 = 80;

fn usages(node: &Node) -> Vec<Usage> {
    let mesh = node.host.mesh.budgets().into_iter().map(|budget| budget.usage());
    node.roles.iter().flat_map(|role| role.limits()).chain(mesh).collect()
}

pub(crate) fn metrics(node: &Node, out: &mut String) {
    let usages = usages(node);
    let mut used = gauge(out, "rung_limit_used", "Current use of a limit.");
    for usage in &usages {
        used = used.count(&[("limit", usage.name)], usage.used);
    }
    let mut max = gauge(out, "rung_limit_max", "Size of a limit.");
    for usage in &usages {
        max = max.count(&[("limit", usage.name)], usage.max);
    }
    let mut refused = counter(out, "rung_limit_refused_total", "Refusals at a limit.");
    for usage in &usages {
        refused = refused.count(&[("limit", usage.name)], usage.refused);
    }
}

pub(crate) fn spec(node: &Node) -> ChildSpec {
    let node = node.clone();
    ChildSpec::actor("limits", move |cx| {
        cx.every(INTERVAL, || Sample);
        for port in
            node.roles.iter().filter_map(|it| node.host.offers.client_ports.watch(it.role()))
        {
            cx.watch(port, || Sample);
        }
        LimitMonitor { node: node.clone(), refusals: Refusals::default() }
    })
}

struct Sample;

struct LimitMonitor {
    node: Node,
    refusals: Refusals,
}

impl Actor for LimitMonitor {
    type Message = Sample;

    async fn handle(&mut self, _: Sample, _: &Context<Sample>) -> TaskResult {
        let (usages, now) = (usages(&self.node), Instant::now());
        let limits = usages.iter().filter_map(|usage| self.refusals.status(usage, now));
        let budget = self.node.host.budget_status.borrow().clone();
        let limits = budget.into_iter().chain(limits).collect();
        let closed = crate::inspect::doctor::ports::closed_here(&self.node);
        self.node.host.soft.update(|mine| (mine.limits, mine.closed_ports) = (limits, closed));
        Ok(())
    }
}

/// Each limit's refusal counter and the time of its last increase, for limits that only count.
#[derive(Default)]
struct Refusals(HashMap<&'static str, (u64, Option<Instant>)>);

impl Refusals {
    fn status(&mut self, usage: &Usage, now: Instant) -> Option<LimitStatus> {
        let (count, increased) = self.0.entry(usage.name).or_default();
        if usage.refused > std::mem::replace(count, usage.refused) {
            *increased = Some(now);
        }
        let is_reached = usage.last_refusal.or(*increased).is_some_and(|at| now < at + RECENT);
        let percent = usage.used.saturating_mul(100) / usage.max.max(1);
        (is_reached || percent >= NEARLY_FULL_PERCENT).then(|| LimitStatus {
            name: usage.name.to_owned(),
            option: usage.option.to_owned(),
            max: usage.max,
            is_reached,
            finding: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rung_host::machine::limits::store_usage;

    #[test]
    fn a_limit_is_reported_while_nearly_full_and_for_a_minute_after_a_refusal() {
        let (mut refusals, start) = (Refusals::default(), Instant::now());
        let mut is_reached = |seconds, used, refused| {
            let usage = store_usage("db-connections", used, 100, refused);
            refusals.status(&usage, start + Duration::from_secs(seconds)).map(|it| it.is_reached)
        };
        assert_eq!(is_reached(0, 79, 0), None);
        assert_eq!(is_reached(1, 80, 0), Some(false));
        assert_eq!(is_reached(2, 0, 3), Some(true));
        assert_eq!(is_reached(61, 0, 3), Some(true));
        assert_eq!(is_reached(62, 0, 3), None);
        assert_eq!(is_reached(63, 0, 0), None, "a restarted server counts from zero");
    }
}
