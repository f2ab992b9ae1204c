//! Incoming links. One task runs a link and all of its sessions, so the replies to a batch of
//! commands leave in one write.

use std::future::poll_fn;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use rung_transport::MeshStream;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::app::Shared;
use crate::connection;
use crate::mux::{Channel, Driver};
use crate::peers::Header;
use crate::socket::Socket;

/// An app whose batch of commands takes this long is marked as blocking.
const SLOW_BATCH: Duration = Duration::from_millis(100);

/// Serves a link until it closes or the server stops.
///
/// The calling thread drives the link's connection, so a command changes no thread. It also
/// carries the traffic of other apps and roles, so the link of a blocking app moves to `fallback`.
pub async fn serve(
    shared: Arc<Shared>,
    app: String,
    stream: MeshStream,
    fallback: Handle,
    mut stopped: watch::Receiver<bool>,
) {
    let sessions = run(Arc::clone(&shared), app.clone(), stream);
    let mut link = Box::pin(async move {
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => {}
            () = sessions => {}
        }
    });
    let must_move = poll_fn(|cx| {
        let (app, started) = (shared.app(&app), Instant::now());
        if app.as_ref().is_some_and(|app| app.may_block.load(Ordering::Relaxed)) {
            return Poll::Ready(true);
        }
        let polled = link.poll_unpin(cx);
        if let Some(app) = app.filter(|_| started.elapsed() > SLOW_BATCH) {
            app.may_block.store(true, Ordering::Relaxed);
        }
        polled.map(|()| false)
    });
    if must_move.await {
        fallback.spawn(link);
    }
}

async fn run(shared: Arc<Shared>, app: String, mut stream: MeshStream) {
    let (mut driver, mut sessions) = (Driver::default(), FuturesUnordered::new());
    let result: io::Result<()> = poll_fn(|cx| {
        driver.receive(cx, &mut stream, |header, channel| {
            if let Some(header) = Header::read(header).filter(|it| it.app == app) {
                sessions.push(session(Arc::clone(&shared), header, channel));
            }
        })?;
        while sessions.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
        driver.send(cx, &mut stream)?;
        Poll::Pending
    })
    .await;
    if let Err(error) = result {
        tracing::debug!(role = "cache", app, %error, "an incoming link was closed");
    }
    stream.abort(0);
    drop(driver);
    // The sessions now see their channels closed, and withdraw their blocked commands.
    while sessions.next().await.is_some() {}
}

async fn session(shared: Arc<Shared>, header: Header, channel: Channel) {
    let session = Box::pin(connection::serve_peer(shared, header, Socket::Channel(channel)));
    // The panic hook reports a panic, which must close only this session.
    let _ = AssertUnwindSafe(session).catch_unwind().await;
}
