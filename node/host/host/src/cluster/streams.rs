//! What other nodes may open streams for, by the kind of stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use rung_transport::{MeshStream, PeerIdentity, StreamHandler, StreamKind};

/// The node is starting or knows no such kind of stream.
const CODE_REFUSED: u32 = 1;

/// Takes a stream that a peer has opened, with its header. It must not block: what takes
/// time goes on in a task of its own.
pub type ServeStream = Arc<dyn Fn(PeerIdentity, Bytes, MeshStream) + Send + Sync>;

/// Two parts of a node want the streams of one kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("streams of kind {0} already have a handler")]
pub struct StreamTaken(u8);

/// Who serves the streams of each kind. It may be filled after the mesh was started:
/// until then such streams are refused.
#[derive(Default)]
pub struct StreamTable(RwLock<BTreeMap<u8, ServeStream>>);

impl StreamTable {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Has streams of a kind served.
    ///
    /// # Errors
    /// When somebody does already.
    pub fn register(
        &self,
        kind: StreamKind,
        serve: impl Fn(PeerIdentity, Bytes, MeshStream) + Send + Sync + 'static,
    ) -> Result<(), StreamTaken> {
        let mut kinds = self.0.write();
        if kinds.contains_key(&kind.0) {
            return Err(StreamTaken(kind.0));
        }
        kinds.insert(kind.0, Arc::new(serve));
        Ok(())
    }

    /// The function that the mesh wants.
    pub fn handler(self: &Arc<Self>) -> StreamHandler {
        let table = Arc::clone(self);
        Arc::new(move |peer, kind, header, mut stream| match table.find(kind) {
            Some(serve) => serve(peer, header, stream),
            None => stream.abort(CODE_REFUSED),
        })
    }

    fn find(&self, kind: StreamKind) -> Option<ServeStream> {
        self.0.read().get(&kind.0).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_of_a_kind_are_served_by_one() {
        let table = StreamTable::new();
        assert!(table.register(StreamKind(7), |_, _, _| {}).is_ok());
        assert_eq!(table.register(StreamKind(7), |_, _, _| {}), Err(StreamTaken(7)));
        assert!(table.find(StreamKind(7)).is_some() && table.find(StreamKind(8)).is_none());
    }
}
