//! Applies the limits on connections and open files to a request.

use rung_net::Stream;

use crate::client::Client;
use crate::request::{Forwarding, Refusal};
use crate::state::connection_slot::{check_files, client_permit, free_files};
use crate::state::snapshot::App;
use crate::state::upstream::Connection;
use crate::state::upstream::link::Link;

impl Forwarding<'_> {
    /// Charges the client's connection to the app and to the client's IP address.
    pub(crate) fn admit_connection(&mut self, app: &App) -> Result<(), Refusal> {
        let Some(slot) = &self.session.slot else { return Ok(()) };
        let (client, is_proxied) = (self.session.client, self.session.peer.is_some());
        if let Err(page) = slot.charge(app, (!is_proxied).then_some(client)) {
            if let Client::Http1(http1) = &mut *self.client {
                http1.keep_alive = false;
            }
            return Err(Refusal::Page(page));
        }
        if is_proxied {
            let permit = client_permit(&self.worker.shared, app, client);
            self.session.client_permit = permit.map_err(Refusal::Page)?;
        }
        Ok(())
    }

    /// Checks a new socket to a local instance. One HTTP/2 client can cause many of these.
    pub(crate) fn admit_upstream(&self, app: &App, connection: &Connection) -> Result<(), Refusal> {
        let shared = &self.worker.shared;
        match &connection.stream {
            Link::Http1(Stream::Tcp(socket)) if !connection.reused => {
                check_files(shared, app, free_files(shared, socket)).map_err(Refusal::Page)
            }
            _ => Ok(()),
        }
    }
}
