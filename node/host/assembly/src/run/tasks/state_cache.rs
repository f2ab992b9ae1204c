//! Stores the control state and the peers' addresses, for a start while no voter is reachable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rung_host::Host;
use rung_host::cluster::follow::STATE_FILE;
use rung_host::cluster::protocol::Contact;
use rung_proto::{Failure, NodeId, encoding};
use rung_runtime::{Actor, ChildSpec, Context, TaskResult, Timer};
use tokio::task::spawn_blocking;

use crate::run::bootstrap::{CONTACTS_FILE, stored_contacts};

/// Changes are written together, this long after the first.
const DEBOUNCE: Duration = Duration::from_millis(500);

pub(super) fn spec(host: &Arc<Host>) -> ChildSpec {
    let host = Arc::clone(host);
    ChildSpec::actor("remember", move |cx| {
        cx.watch(host.control.watch_state(), || Message::Changed);
        cx.watch(host.membership.watch(), || Message::Changed);
        let timer = cx.timer(|| Message::Write);
        StateCache { host: Arc::clone(&host), contacts: BTreeMap::new(), timer }
    })
}

enum Message {
    Changed,
    Write,
}

struct StateCache {
    host: Arc<Host>,
    contacts: BTreeMap<NodeId, Contact>,
    timer: Timer,
}

impl Actor for StateCache {
    type Message = Message;

    async fn started(&mut self, _: &Context<Message>) -> TaskResult {
        // A node that stops before it has heard from any peer must not forget their addresses.
        let data = Arc::clone(&self.host.data);
        let stored = spawn_blocking(move || stored_contacts(&data)).await?;
        self.contacts.extend(stored.into_iter().map(|contact| (contact.node, contact)));
        self.write().await
    }

    async fn handle(&mut self, message: Message, _: &Context<Message>) -> TaskResult {
        match message {
            Message::Changed => self.timer.set_at_most(DEBOUNCE),
            Message::Write => self.write().await?,
        }
        Ok(())
    }
}

impl StateCache {
    async fn write(&mut self) -> TaskResult {
        let state = self.host.control.state();
        for member in self.host.membership.view().members.values() {
            let (node, mesh, incarnation) = (member.node, member.address, member.incarnation);
            self.contacts.insert(node, Contact { node, mesh, incarnation });
        }
        // An empty state says nothing about who belongs to the cluster.
        if state.index > 0 {
            self.contacts.retain(|id, _| state.nodes.contains_key(id));
        }
        let contacts: Vec<Contact> = self.contacts.values().cloned().collect();
        let data = Arc::clone(&self.host.data);
        let written = spawn_blocking(move || -> Result<(), Failure> {
            data.mark_format(state.format)?;
            data.write_private(STATE_FILE, &encoding::encode(&*state))?;
            data.write_private(CONTACTS_FILE, &encoding::encode(&contacts))
        });
        if let Err(failure) = written.await? {
            tracing::warn!(%failure, "cannot cache the last known state on disk");
        }
        Ok(())
    }
}
