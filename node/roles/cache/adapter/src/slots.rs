//! The slot owner: the actor that tells the server which slots and apps it has, and follows the
//! handover of keys.
//!
//! The server and its keys belong to the parent, so they survive a crash of this actor. Until it
//! is restarted the server is like one on a node whose control state lags, and the handover
//! protocol makes a new owner wait for that.

use std::sync::Arc;
use std::time::Duration;

use rung_cache_server::Server;
use rung_control_plane::State;
use rung_proto::Role;
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};

use crate::{CacheRole, apps, members};

const HANDOVER_POLL: Duration = Duration::from_millis(50);

enum SlotsMessage {
    StateChanged,
    PollHandover,
}

struct SlotOwner {
    role: Arc<CacheRole>,
    server: Arc<Server>,
    poll: Timer,
}

pub fn spec(role: Arc<CacheRole>, server: Arc<Server>) -> ChildSpec {
    ChildSpec::actor("slots", move |cx| {
        cx.watch(role.host.control.watch_state(), || SlotsMessage::StateChanged);
        cx.notify(SlotsMessage::StateChanged);
        let poll = cx.timer(|| SlotsMessage::PollHandover);
        SlotOwner { role: Arc::clone(&role), server: Arc::clone(&server), poll }
    })
}

impl Actor for SlotOwner {
    type Message = SlotsMessage;

    async fn handle(&mut self, message: SlotsMessage, _: &Context<SlotsMessage>) -> TaskResult {
        match message {
            SlotsMessage::StateChanged => self.reconcile(),
            SlotsMessage::PollHandover => self.report_serving(),
        }
        Ok(())
    }
}

impl SlotOwner {
    fn reconcile(&self) {
        let (host, state) = (&self.role.host, self.role.host.control.state());
        let directories = members::directories(host.id, host.dc(), &state);
        self.server.hand_over(&directories, state.index);
        self.serve(&state);
    }

    /// Lets clients and peers in, now that the server knows its slots.
    fn serve(&self, state: &State) {
        self.server.set_apps(apps::records(self.role.host.id, state));
        self.role.port.keep(Some(Arc::clone(&self.server)));
        self.report_serving();
    }

    /// Reports the role as served for as long as this node has keys, so that a drain or the
    /// removal of the node waits for the handover.
    fn report_serving(&self) {
        let is_member = self.server.directories().everywhere.here().is_some();
        if !is_member && self.server.is_handing_over() {
            self.poll.set(HANDOVER_POLL);
        } else {
            self.role.host.soft.set_serving(Role::Cache, is_member);
        }
    }
}
