//! The state of a client's connection that its requests share.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use crate::protocol::deadline::Deadline;
use crate::protocol::random::Random;
use crate::protocol::response_head::ResponseHead;
use crate::protocol::rewrite::ForwardedBy;
use crate::state::client_limit::ClientPermit;
use crate::state::connection_slot::ConnectionSlot;

/// What is known of the client, and memory that its requests use again.
pub(crate) struct Session {
    pub client: IpAddr,
    pub forwarded: Arc<ForwardedBy>,
    /// The connection's own `client` and `forwarded`, while a trusted proxy's report replaces them.
    pub peer: Option<(IpAddr, Arc<ForwardedBy>)>,
    /// The host name that the client asked for in TLS.
    pub server_name: Option<Arc<str>>,
    /// Counts a trusted proxy's current request or tunnel as a connection of its client.
    pub client_permit: Option<ClientPermit>,
    /// Absent for a request that the cache makes.
    pub slot: Option<Arc<ConnectionSlot>>,
    pub deadline: Deadline,
    pub random: Random,
    pub response: ResponseHead,
}

impl Session {
    pub fn new(
        client: IpAddr,
        forwarded: Arc<ForwardedBy>,
        server_name: Option<Arc<str>>,
        slot: Option<Arc<ConnectionSlot>>,
    ) -> Session {
        Session {
            client,
            forwarded,
            peer: None,
            slot,
            client_permit: None,
            server_name,
            deadline: Deadline::new(Instant::now()),
            random: Random::new(),
            response: ResponseHead::default(),
        }
    }
}
