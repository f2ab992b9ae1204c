//! Orders the certificates of customers' domains, several at a time, once each points here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_api::CertificateAuthority;
use rung_control_plane::State;
use rung_control_plane::decisions::certificates::Order;
use rung_control_plane::decisions::certificates::customers::{Pace, due};
use rung_control_plane::state::Trouble;
use rung_host::Host;
use rung_host::machine::clock::now_ms;
use rung_runtime::{Context, Timer};
use tokio::time::timeout;

use super::{Orderer, OrdersMessage, Pacing, Pause};

/// A name whose DNS has failed gets only the smaller number of slots, so it delays no other.
const MAX_ATTEMPTS: usize = 32;
const MAX_REPEATED_ATTEMPTS: usize = 12;
/// Longer than the resolver's own timeouts, because a lookup occupies its thread until then.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(40);
/// The delay until the next lookup doubles from the first to the second.
const LOOKUP_DELAYS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(15));
/// Planning reads every domain, so it does not follow each change of the state.
const PLAN_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) enum Outcome {
    PointsElsewhere,
    Ordered(Pause),
}

pub(super) struct Customers {
    /// Present on the leader, for its CA.
    pace: Option<(CertificateAuthority, Pace)>,
    queue: VecDeque<Order>,
    planned: Option<Instant>,
    running: BTreeSet<String>,
    /// When to repeat a lookup, and the last delay.
    waiting: BTreeMap<String, (Instant, Duration)>,
    timer: Timer,
}

impl Customers {
    pub fn new(cx: &Context<OrdersMessage>) -> Self {
        let (queue, running, waiting) = Default::default();
        Self {
            pace: None,
            queue,
            planned: None,
            running,
            waiting,
            timer: cx.timer(|| OrdersMessage::Reconcile),
        }
    }

    pub fn finish(&mut self, domain: String, outcome: Outcome) {
        self.running.remove(&domain);
        let previous = self.waiting.remove(&domain).map(|(_, delay)| delay);
        if let Outcome::Ordered(_) = outcome {
            return self.pace.iter_mut().for_each(|(_, pace)| pace.record(now_ms()));
        }
        let delay = previous.map_or(LOOKUP_DELAYS.0, |it| LOOKUP_DELAYS.1.min(2 * it));
        self.waiting.insert(domain, (Instant::now() + delay, delay));
        self.timer.set_at_most(delay);
    }

    /// Starts as many attempts as the slots and the CA's limit allow.
    pub fn start(&mut self, host: &Arc<Host>, pacing: &Pacing, cx: &Context<OrdersMessage>) {
        let state = host.control.state();
        let has_domains = state.apps.values().any(|app| !app.domains.is_empty());
        let Some(authority) = state.authority.as_ref().filter(|_| has_domains && host.leads())
        else {
            return self.pace = None;
        };
        self.plan(&state, pacing);
        self.pace.take_if(|(known, _)| known != authority);
        let (_, pace) = self.pace.get_or_insert_with(|| (authority.clone(), Pace::of(&state)));
        // The first order creates the account.
        let has_account = host.acme_account().is_ok_and(|it| it.credentials.is_some());
        let slots = pace.available(now_ms()).min(if has_account { MAX_ATTEMPTS } else { 1 });
        while let Some(order) = self.queue.pop_front_if(|it| {
            let is_repeated = self.waiting.contains_key(&it.domain) && !it.is_requested;
            self.running.len() < if is_repeated { slots.min(MAX_REPEATED_ATTEMPTS) } else { slots }
        }) {
            self.running.insert(order.domain.clone());
            let (host, authority) = (Arc::clone(host), authority.clone());
            cx.pipe(async move {
                let outcome = Box::pin(attempt(host, &order, &authority)).await;
                OrdersMessage::Finished(order.domain, outcome)
            });
        }
    }

    fn plan(&mut self, state: &State, pacing: &Pacing) {
        let now = Instant::now();
        if let Some(next) = self.planned.map(|it| it + PLAN_INTERVAL).filter(|it| *it > now) {
            return self.timer.set_at_most(next - now);
        }
        self.waiting.retain(|domain, _| state.app_of_domain(domain).is_some());
        let mut orders = due(state, now_ms());
        let is_waiting = |it: &Order| {
            !it.is_requested && self.waiting.get(&it.domain).is_some_and(|it| it.0 > now)
        };
        orders.retain(|it| {
            pacing.allows(it) && !self.running.contains(&it.domain) && !is_waiting(it)
        });
        orders.sort_by_key(|it| {
            self.waiting.get(&it.domain).filter(|_| !it.is_requested).map(|it| it.1)
        });
        (self.queue, self.planned) = (orders.into(), Some(now));
        let lookups = self.waiting.values().filter_map(|(at, _)| at.checked_duration_since(now));
        lookups.min().into_iter().for_each(|delay| self.timer.set_at_most(delay));
    }
}

async fn attempt(host: Arc<Host>, order: &Order, authority: &CertificateAuthority) -> Outcome {
    let domain = &order.domain;
    let problem = if order.is_requested { None } else { dns_problem(&host, domain).await };
    let state = host.control.state();
    if state.app_of_domain(domain).is_none() {
        return Outcome::PointsElsewhere;
    }
    if let Some(why) = problem {
        let known = state.certificates.get(domain).and_then(|it| it.trouble.as_ref());
        if known.is_none_or(|it| it.why != why) {
            let trouble = Trouble { why: why.to_owned(), tries: 0, next_ms: 0 };
            // The next lookup repeats it.
            drop(host.no_certificate(domain.clone(), trouble).await);
        }
        return Outcome::PointsElsewhere;
    }
    let placed = Orderer { host }.place(order, authority, &state).await;
    Outcome::Ordered(placed.unwrap_or_else(|failure| {
        tracing::warn!(role = "lb", domain, %failure, "the result of an order was not stored");
        Pause::None
    }))
}

/// Compares its addresses with those of the nodes, and with those of its app's own domain, which
/// may be a proxy's.
async fn dns_problem(host: &Host, domain: &str) -> Option<&'static str> {
    let addresses = resolve(domain).await;
    if addresses.is_empty() {
        return Some("its DNS has no address, or does not respond");
    }
    let (state, soft) = (host.control.state(), host.soft.all());
    let mut own = BTreeSet::from_iter(state.nodes.values().flat_map(|node| node.advertised()));
    own.extend(soft.values().flat_map(|node| &node.floating));
    if own.is_disjoint(&addresses) {
        own = resolve(&state.app_of_domain(domain)?.manifest()?.domain).await;
    }
    own.is_disjoint(&addresses).then_some("its DNS points to other addresses than the cluster's")
}

async fn resolve(name: &str) -> BTreeSet<IpAddr> {
    let found = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((name, 80))).await;
    found.into_iter().flatten().flatten().map(|it| it.ip()).collect()
}
