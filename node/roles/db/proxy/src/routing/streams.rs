//! Streams from other nodes to this node's servers, including those between shards.

use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use rung_postgres::citus::Login;
use rung_postgres::when_woken;
use rung_proto::{GroupId, NodeId};
use rung_transport::MeshStream;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::sync::watch;

use super::logins::import_login;
use super::{
    CLIENT, CODE_NOT_HERE, MONITOR, PEER, PIECE, PRIMARY_OF, PostgresPlaces, READER, REPLICA_OF,
    Shared, connect_here, parse_header, pass_on, server_header,
};

/// The primary that opened a stream.
type Source = Option<(GroupId, NodeId)>;

/// The header of a stream to a shard's primary.
pub fn shard_header(group: GroupId, login: Login, source: Source) -> Bytes {
    let target = server_header(group, if login == Login::App { CLIENT } else { PEER });
    let source = source.map(|(group, node)| server_header(group, node.0)).unwrap_or_default();
    [target, source].concat().into()
}

fn split_header(header: &[u8]) -> (&[u8], Source) {
    let (target, source) = header.split_at(header.len() / 2);
    parse_header(source)
        .map_or((header, None), |(group, node)| (target, Some((group, NodeId(node)))))
}

/// Returns when the source has a successor, whose transactions would wait for its row locks.
async fn until_replaced(mut places: watch::Receiver<Arc<PostgresPlaces>>, source: Source) {
    let Some((group, node)) = source else { return pending().await };
    let primary = |all: &PostgresPlaces| all.values().find(|it| it.group == group)?.node;
    // This node may still see the source's predecessor.
    let mut previous = primary(&places.borrow());
    let is_replaced = |all: &Arc<PostgresPlaces>| {
        let current = primary(all);
        std::mem::replace(&mut previous, current) != current && current.is_some_and(|it| it != node)
    };
    drop(places.wait_for(is_replaced).await);
}

/// Connects another node to a server here.
pub async fn serve_stream(shared: Arc<Shared>, header: Bytes, mut stream: MeshStream) {
    let places = shared.postgres.borrow().clone();
    let (header, source) = split_header(&header);
    let target = parse_header(header).and_then(|(group, term)| {
        Some((places.iter().find(|(_, place)| place.group == group)?, term))
    });
    let way = target.and_then(|((_, place), term)| {
        let primary = place.socket.as_ref();
        match term {
            CLIENT | PEER => Some((primary.filter(|_| place.serves)?, place.lease.as_ref(), term)),
            READER => Some((place.copy.as_ref()?, None, term)),
            MONITOR => Some((primary?, None, term)),
            PRIMARY_OF..REPLICA_OF => {
                Some((place.socket_in_term(term)?, place.lease.as_ref(), term))
            }
            REPLICA_OF..PEER => Some((place.socket_in_term(term)?, None, term)),
            _ => Some((primary.filter(|_| place.term == term)?, None, term)),
        }
    });
    let (Some(((database, _), _)), Some((socket, lease, who))) = (target, way) else {
        return stream.abort(CODE_NOT_HERE);
    };
    let Ok(mut server) = connect_here(socket, who).await else {
        return stream.abort(CODE_NOT_HERE);
    };
    let counted = (who == CLIENT).then(|| super::progress_of(&shared, database));
    let _counted = counted.map(|progress| Arc::clone(&progress.sessions));
    let passed = match lease {
        Some(lease) => {
            // The other node may not know of an import yet, so the primary's node enforces it too.
            let login = import_login(&shared, database, &mut stream, &mut server).await;
            let Ok(user) = login else { return stream.abort(CODE_NOT_HERE) };
            let patience = shared.config.limits.primary_wait;
            let replaced = until_replaced(shared.postgres.clone(), source);
            let closed = async {
                tokio::select! {
                    () = replaced => {}
                    () = shared.locked_out(database, &user) => {}
                }
            };
            tokio::select! {
                biased;
                () = when_woken(closed) => Err(std::io::ErrorKind::ConnectionAborted.into()),
                passed = pass_on(&mut stream, &mut server, lease, patience) => passed,
            }
        }
        None => copy_bidirectional_with_sizes(&mut stream, &mut server, PIECE, 4 * PIECE)
            .await
            .map(drop),
    };
    if passed.is_err() {
        stream.abort(CODE_NOT_HERE);
    }
}
