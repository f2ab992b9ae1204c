//! Links to brokers on other nodes, over streams of the mesh.

use std::time::Duration;

use rung_proto::{NodeId, encoding};
use rung_queue::link::{self, Link};
use rung_transport::{Mesh, StreamKind, Traffic};
use serde::{Deserialize, Serialize};

/// Opening a stream takes no longer.
const OPEN: Duration = Duration::from_secs(3);

/// What a stream begins with.
#[derive(Serialize, Deserialize)]
struct Header {
    app: String,
}

/// Opens a link to the broker of an app on another node.
///
/// # Errors
/// When no stream can be opened. One that is refused ends at once.
pub async fn open(mesh: &Mesh, kind: StreamKind, node: NodeId, app: &str) -> Result<Link, String> {
    let header = encoding::encode(&Header { app: app.to_owned() });
    let stream = mesh.open(Traffic::sessions(app), node, kind, header.into(), OPEN).await;
    let (send, receive) = stream.map_err(|error| error.to_string())?.into_parts();
    let (link, transfer) = link::connect(receive, send);
    // It ends with the link, or with this thread of the server.
    tokio::spawn(transfer);
    Ok(link)
}

/// Whose broker a stream asks for.
pub fn wanted(header: &[u8]) -> Option<String> {
    encoding::decode::<Header>(header).ok().map(|header| header.app)
}
