//! The last stage: connects to the selected instance, exchanges the request and the response, and
//! decides whether a failure may be retried.

pub(crate) mod attempt;
mod exchange;
mod open_request;
mod slow_clients;

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use rung_proto::InstanceId;
use rung_transport::Traffic;

use crate::config::table::Policy;
use crate::protocol::proxy_stream::LONG_LIVED;
use crate::request::Forwarding;
use crate::state::balance::eject;
use crate::state::health::Outcome;
use crate::state::instance::{InFlight, Instance};
use crate::state::snapshot::App;
use crate::state::upstream::{ConnectError, Connection};

/// What a request has been through.
#[derive(Default)]
pub(crate) struct Tries {
    pub tried: Vec<InstanceId>,
    /// The part of `tried` that was only skipped with its data center.
    skipped: Vec<InstanceId>,
    /// Attempts that an instance may have seen.
    pub seen: u32,
    pub connect_failures: usize,
    /// A kept connection turned out to be dead: take new ones.
    pub fresh_only: bool,
    /// A limit of streams refused an attempt, so the request does not wait for an instance.
    pub over_limit: bool,
    pub wait_until: Option<Instant>,
}

impl Tries {
    /// Skips the remote data center of a failed attempt, if another one has an instance.
    ///
    /// The nodes of a lost data center fail one by one, and each would cost an attempt. The last
    /// attempt always leaves. Earlier ones leave a suspected node's, unless the request is hashed.
    fn leave_data_center(&mut self, app: &App, failed: &Instance, max_attempts: u32) {
        let is_hashed = matches!(app.policy, Policy::ConsistentHash(_));
        let may_stay = is_hashed || !failed.avoided.load(Relaxed);
        if failed.is_near || (may_stay && self.seen + 1 < max_attempts) {
            return;
        }
        let untried = app.ready.iter().chain(&app.warm).filter(|it| !self.tried.contains(&it.id));
        let (inside, outside): (Vec<_>, Vec<_>) = untried.partition(|it| it.dc == failed.dc);
        if outside.iter().any(|it| it.is_available()) {
            self.tried.extend(inside.iter().map(|it| it.id));
            self.skipped.extend(inside.iter().map(|it| it.id));
        }
    }

    /// Makes the skipped instances eligible again. Returns whether there were any.
    pub fn restore_skipped(&mut self) -> bool {
        let skipped = std::mem::take(&mut self.skipped);
        if !skipped.is_empty() {
            self.tried.retain(|id| !skipped.contains(id));
            self.connect_failures = 0;
        }
        !skipped.is_empty()
    }
}

pub(crate) type Tunnelled = Option<(Box<Connection>, InFlight)>;

impl Forwarding<'_> {
    /// A kept or a new connection; `None` when there is none and another
    /// instance should be tried.
    pub(crate) async fn connect(
        &mut self,
        app: &App,
        at: &mut InFlight,
        tries: &mut Tries,
    ) -> Option<Box<Connection>> {
        let config = &self.worker.shared.config;
        let index = self.worker.index;
        let upgrades = self.request.upgrade.is_some();
        // A pooled stream to another data center has a large window, which events would hold idle.
        let awaits_events = !at.instance.is_near
            && self.request.named(b"accept").is_some_and(|it| it == b"text/event-stream");
        let is_tunnel = upgrades || awaits_events;
        if !tries.fresh_only && !is_tunnel {
            let careful = !app.may_repeat(self.request.method);
            let kept = Connection::take_idle(&at.instance, index, self.started, careful);
            if kept.is_some() {
                return kept;
            }
        }
        let h2c = app.h2c_instances.contains(&at.instance.id);
        // HTTP/2 sends frames at any time, which the relay must not take for new requests.
        let flags = if upgrades || h2c { LONG_LIVED } else { 0 };
        let mesh = self.worker.shared.mesh.as_ref();
        let traffic = if is_tunnel { Traffic::tunnel(&app.name) } else { Traffic::http(&app.name) };
        let opened =
            Box::pin(Connection::open(traffic, &at.instance, mesh, flags, h2c, config)).await;
        // The instance may have begun to drain meanwhile, and the balancer may
        // have said that it sends nothing more there.
        if at.instance.retired.load(Relaxed) {
            return None;
        }
        match opened {
            Ok(connection) => Some(connection),
            Err(ConnectError::Mesh(rung_transport::CallError::Limit(_))) => {
                self.note(app, at, Outcome::Unknown);
                tries.tried.push(at.instance.id);
                tries.over_limit = true;
                None
            }
            Err(error) => {
                tracing::debug!(role = "lb", instance = %at.instance.id, node = %at.instance.node,
                    %error, "cannot connect to an instance");
                at.instance.counters[index].connect_failure();
                app.lasting.counters[index].connect_failure();
                self.note(app, at, Outcome::Unreachable);
                tries.tried.push(at.instance.id);
                tries.connect_failures += 1;
                None
            }
        }
    }

    /// Records what came of a request to an instance.
    pub(crate) fn note(&self, app: &App, at: &mut InFlight, outcome: Outcome) {
        let shared = &self.worker.shared;
        // Success needs no clock that is more exact than the request's start.
        let now = if outcome == Outcome::Good { self.started } else { Instant::now() };
        let now_ms = shared.ms(now);
        let is_watched = !app.standby.is_empty();
        // An ejection would leave the comparison without samples.
        if at.record(outcome, now_ms, &shared.config.health)
            && !(is_watched && outcome == Outcome::Bad)
            && eject(app, &at.instance, now_ms, &shared.config.health)
        {
            tracing::info!(role = "lb", app = %app.name, instance = %at.instance.id, ?outcome, "instance ejected");
        }
    }
}
