//! The route that a replica's read barrier takes to the primary.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rung_consensus::{MeshNetwork, Network};
use rung_proto::{ClusterId, NodeId};
use rung_test_nodes::start_mesh;
use rung_transport::{CallHandler, CertificateAuthority, StreamHandler, run_data_thread};

const DEADLINE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_query_uses_a_stream_if_it_can_and_otherwise_a_call() {
    let call: CallHandler = Arc::new(|_| Box::pin(async { Ok(Bytes::from("call")) }));
    let stream: StreamHandler = Arc::new(|_, _, header, mut stream| {
        tokio::spawn(async move {
            match &header[..] {
                b"respond" => drop(stream.send.write_all(b"stream").await),
                b"abort" => stream.abort(1),
                b"stall" => std::future::pending().await,
                _ => {}
            }
        });
    });
    let ca = CertificateAuthority::create(ClusterId(5)).unwrap();
    let [replica, primary] =
        [1, 2].map(|id| start_mesh(&ca, NodeId(id), "dc", call.clone(), stream.clone()));
    replica.set_peer(NodeId(2), primary.local_addr());
    let query = async |body: &'static str| {
        let network = MeshNetwork::new(replica.clone(), 1);
        network.query(NodeId(2), body.into(), DEADLINE).await.unwrap()
    };
    run_data_thread(0, async {
        assert_eq!(query("respond").await, "call", "no query waits for a handshake");
        let connected = async { while query("respond").await != "stream" {} };
        tokio::time::timeout(DEADLINE, connected).await.unwrap();
        for failure in ["abort", "stall", "refuse"] {
            assert_eq!(query(failure).await, "call", "{failure}");
        }
    })
    .await;
}
