//! Messages that clients publish: each node passes them on to those that share the app's keys.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use rung_cache_server::{Scope, Tell};
use rung_host::Host;
use rung_host::cluster::protocol::service;
use rung_proto::{Code, Failure, encoding};
use rung_runtime::ServiceHandler;
use rung_transport::{CallRefusal, IncomingCall, Lane};
use serde::{Deserialize, Serialize};

use crate::apps::scope;
use crate::{CacheRole, members};

#[derive(Serialize, Deserialize)]
struct Message {
    app: String,
    #[serde(with = "serde_bytes")]
    channel: Vec<u8>,
    #[serde(with = "serde_bytes")]
    text: Vec<u8>,
}

/// Takes messages to the other nodes that share the app's keys. What a slow one misses is lost, as
/// it is for a slow client.
pub fn teller(host: &Arc<Host>) -> Tell {
    let host = Arc::clone(host);
    Arc::new(move |app, channel, text| {
        let state = host.control.state();
        let cache = state.apps.get(app).and_then(|app| app.cache());
        let is_wide = cache.is_some_and(|(cache, _)| scope(cache) == Scope::Everywhere);
        let shares_keys = members::shares_keys_with(host.dc(), &state);
        let others = state
            .nodes
            .values()
            .filter(|node| (is_wide || shares_keys(&node.dc)) && node.id != host.id);
        let others: Vec<_> = others.map(|node| node.id).collect();
        if others.is_empty() {
            return;
        }
        let (channel, text) = (channel.to_vec(), text.to_vec());
        let message = Message { app: app.to_owned(), channel, text };
        let message = Bytes::from(encoding::encode(&message));
        for node in others {
            let sent = host.mesh.post(node, Lane::Calls, service::CACHE_MESSAGE, message.clone());
            if let Err(error) = sent {
                tracing::debug!(role = "cache", %node, %error,
                    "cannot send a message to another cache node");
            }
        }
    })
}

/// Takes messages of other nodes, in the order in which they come.
pub fn handler(role: Arc<CacheRole>) -> ServiceHandler {
    Arc::new(move |call: IncomingCall| {
        let message = encoding::decode::<Message>(&call.body);
        let taken = match (message, role.port.server()) {
            (Ok(message), Some(server)) => {
                server.publish(&message.app, &message.channel, &message.text);
                Ok(Bytes::new())
            }
            // Nobody listens here.
            (Ok(_), None) => Ok(Bytes::new()),
            (Err(error), _) => {
                let failure =
                    Failure::new(Code::Internal, "cannot decode a message from another node");
                Err(CallRefusal::Failed(failure.because(error)))
            }
        };
        std::future::ready(taken).boxed()
    })
}
