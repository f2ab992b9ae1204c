//! Clients that read from a fill in progress.

use std::sync::Arc;

use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use crate::harness::*;

/// Larger than the buffers of the sockets.
const LENGTH: usize = 24_000_000;
const FIRST: usize = 300_000;

/// An app that sends the first bytes, and then waits to be told whether to send the rest.
async fn pausing(is_chunked: bool, disk: Option<u64>) -> (Site, watch::Sender<Option<bool>>) {
    let (sender, completes) = watch::channel(None);
    let memory = if disk.is_some() { 32 << 20 } else { 128 << 30 };
    let site = Site::start(memory, disk, move |_, mut stream| {
        let mut completes = completes.clone();
        async move {
            let framing = match is_chunked {
                true => "transfer-encoding: chunked".to_owned(),
                false => format!("content-length: {LENGTH}"),
            };
            let frame = |data: Vec<u8>| if is_chunked { chunk(&data) } else { data };
            let head =
                format!("HTTP/1.1 200 OK\r\ncache-control: max-age=600\r\n{framing}\r\n\r\n");
            stream.write_all(&[head.into_bytes(), frame(content(0..FIRST))].concat()).await.ok()?;
            let completes = *completes.wait_for(Option::is_some).await.ok()?;
            completes.filter(|completes| *completes)?;
            stream.write_all(&frame(content(FIRST..LENGTH))).await.ok()?;
            stream.write_all(&frame(Vec::new())).await.ok()?;
            Some(stream)
        }
    });
    (site.await, sender)
}

#[tokio::test]
async fn viewers_get_the_first_bytes_at_once_and_do_not_wait_for_each_other() {
    for disk in [None, Some(100 << 20)] {
        let (site, app) = pausing(false, disk).await;
        let mut stalled = site.get("/film", "").await;
        assert_eq!(stalled.take(FIRST).await, Some(content(0..FIRST)));
        let mut early = site.get("/film", "range: bytes=10-19\r\n").await;
        assert_eq!(early.body().await, Some(content(10..20)));
        let mut ahead = site.get("/film", "range: bytes=400000-499999\r\n").await;
        let mut second = site.get("/film", "").await;
        app.send_replace(Some(true));
        assert!(ahead.body().await == Some(content(400_000..500_000)));
        assert!(second.body().await == Some(content(0..LENGTH)));
        assert!(stalled.take(LENGTH - FIRST).await == Some(content(FIRST..LENGTH)));
        assert_eq!(site.requests(), 1);
    }
}

#[tokio::test]
async fn a_fill_continues_when_its_first_client_leaves() {
    for is_chunked in [false, true] {
        let (site, app) = pausing(is_chunked, Some(100 << 20)).await;
        drop(site.get("/film", "").await);
        app.send_replace(Some(true));
        within(async {
            while site.cache.counts().disk_stored == 0 {
                tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            }
        })
        .await;
        let mut later = site.get("/film", "").await;
        assert!(later.is_hit() && later.body().await == Some(content(0..LENGTH)));
        assert_eq!((site.requests(), site.cache.counts().disk_hits), (1, 1));
    }
}

#[tokio::test]
async fn a_failed_fill_is_cut_off_for_every_client_and_not_stored() {
    for is_chunked in [false, true] {
        let (site, app) = pausing(is_chunked, Some(100 << 20)).await;
        let clients = [site.get("/film", "").await, site.get("/film", "").await];
        app.send_replace(Some(false));
        for mut client in clients {
            assert!(client.body().await.is_none());
        }
        app.send_replace(Some(true));
        let mut again = site.get("/film", "").await;
        assert!(!again.is_hit() && again.body().await == Some(content(0..LENGTH)));
    }
}

#[tokio::test]
async fn a_body_that_outgrows_the_disk_still_reaches_its_clients() {
    let (site, app) = pausing(true, Some(16 << 20)).await;
    let (mut first, mut second) = (site.get("/film", "").await, site.get("/film", "").await);
    app.send_replace(Some(true));
    let bodies = tokio::join!(first.body(), second.body());
    assert!(bodies == (Some(content(0..LENGTH)), Some(content(0..LENGTH))));
    assert_eq!((site.requests(), site.cache.counts().disk_stored), (1, 0));
}

#[tokio::test]
async fn concurrent_misses_share_one_request() {
    let (site, app) = pausing(false, Some(100 << 20)).await;
    let site = Arc::new(site);
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..30 {
        let site = Arc::clone(&site);
        clients.spawn(async move { site.get("/film", "").await.take(100).await });
    }
    assert!(clients.join_all().await.iter().all(|start| *start == Some(content(0..100))));
    assert_eq!(site.requests(), 1);
    drop(app);
}
