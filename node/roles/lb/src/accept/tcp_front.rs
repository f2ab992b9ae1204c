//! A connection in any TCP protocol, which is forwarded unchanged to one instance.

use std::future::poll_fn;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rung_net::Stream;
use rung_transport::Traffic;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::accept::tunnel;
use crate::client::http1_client::Http1Client;
use crate::protocol::deadline::Deadline;
use crate::protocol::proxy_stream::{CANCELLED, LONG_LIVED};
use crate::protocol::random::Random;
use crate::state::balance::{Choice, choose};
use crate::state::shared::Shared;
use crate::state::upstream::{Connection, nothing_was_forwarded};

/// How long a connection waits for an instance. It covers the restart of a single one.
const WAIT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Pooled connections may be idle indefinitely, and the mesh detects a failed node.
const DEFAULT_IDLE: Duration = Duration::from_secs(365 * 86_400);
/// The client's bytes that are retained for another instance. They fit into any stream window.
const REPLAY_BYTES: usize = 16 * 1024;

/// Serves the connection until it closes. It is reset if no instance accepts it.
pub(crate) async fn run(shared: &Shared, stream: TcpStream) {
    let (config, mut client) = (&shared.config, Http1Client::new(Stream::Tcp(stream)));
    let (mut tried, mut sent, mut random) = (Vec::new(), Vec::new(), Random::new());
    let until = Instant::now() + WAIT;
    while Instant::now() < until {
        let app = shared.snapshot.load().apps.first().cloned();
        let Some(app) = app else { break };
        let (now_ms, key) = (shared.ms(Instant::now()), config.node.0);
        let choice =
            Choice { now_ms, key, tried: &tried, bound: None, safe: true, config: &config.health };
        let Some(chosen) = choose(&app, &choice, &mut random) else {
            tried.clear();
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        };
        let (instance, mesh) = (&chosen.instance, shared.mesh.as_ref());
        tried.push(instance.id);
        let traffic = Traffic::tunnel(&app.name);
        let opened = Connection::open(traffic, instance, mesh, LONG_LIVED, false, config).await;
        let mut upstream = match opened {
            Ok(_) if instance.retired.load(Relaxed) => continue,
            Ok(upstream) => upstream,
            Err(error) => {
                tracing::debug!(role = "lb", instance = %instance.id, %error, "cannot connect");
                continue;
            }
        };
        let idle = app.idle_timeout.unwrap_or(DEFAULT_IDLE);
        match begin(&mut client.stream, &mut upstream, &mut sent, idle).await {
            Ok(()) => {
                drop(sent);
                let mut deadline = Deadline::new(Instant::now());
                tunnel::run(&mut client, &mut upstream, &mut deadline, idle).await;
                return;
            }
            Err(error) if nothing_was_forwarded(&error).is_some() => {}
            Err(_) => break,
        }
    }
    client.stream.abort(CANCELLED);
}

/// Forwards and records the client's bytes until the instance responds. Until then, the
/// instance's node may still refuse the stream, and `sent` is replayed to the next instance.
async fn begin(
    client: &mut Stream,
    upstream: &mut Connection,
    sent: &mut Vec<u8>,
    idle: Duration,
) -> io::Result<()> {
    let (mut written, mut chunk) = (0, [0; 1024]);
    loop {
        timeout(idle, upstream.stream.write_all(&sent[written..])).await??;
        written = sent.len();
        if written >= REPLAY_BYTES {
            return Ok(());
        }
        let response = poll_fn(|cx| upstream.input.poll_fill(cx, &mut upstream.stream));
        let count = tokio::select! {
            biased;
            response = response => return response.map(drop),
            count = timeout(idle, client.read(&mut chunk)) => count??,
        };
        if count == 0 {
            return Ok(());
        }
        sent.extend_from_slice(&chunk[..count]);
    }
}
