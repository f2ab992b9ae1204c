//! Ties data connections to the lifetime of their peer.

use std::sync::Arc;

use rung_proto::Incarnation;

use super::{Peer, check_incarnation};
use crate::link::{CloseCode, Link};

impl Peer {
    pub(crate) fn main_link(&self) -> Option<Arc<Link>> {
        self.state.lock().main.live()
    }

    /// An error is the reason that is sent to the peer.
    pub(crate) fn add_data_link(&self, link: &Arc<Link>, max: usize) -> Result<(), String> {
        let mut state = self.state.lock();
        check_incarnation(link.incarnation, state.incarnation)?;
        if state.removed {
            return Err("the node was removed".to_owned());
        }
        if state.data.len() >= max {
            return Err("there are too many connections".to_owned());
        }
        state.data.push(Arc::clone(link));
        Ok(())
    }

    pub(crate) fn remove_data_link(&self, link: &Link) {
        self.state.lock().data.retain(|it| it.serial != link.serial);
    }

    /// Gossip notices a lost peer on the main connection before an idle data connection does.
    pub(crate) fn close_data_links(&self, incarnation: Incarnation) {
        let links = self.state.lock().data.clone();
        for link in links.iter().filter(|link| link.incarnation <= incarnation) {
            link.close(CloseCode::Done, "the main connection has ended");
        }
    }
}
