//! Uploads, reads and repair while nodes fail, stall and change.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use rung_bucket::{Attributes, BucketError, Condition, ListQuery, NewObject};

use crate::cluster::{Cluster, MIB, TIMEOUT, body, collect, data, until};

fn flip_byte(path: &Path, offset: usize) {
    let file = std::fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset as u64).unwrap();
    file.write_all_at(&[!byte[0]], offset as u64).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_reads_what_any_node_has_written() {
    let cluster = Cluster::start(4, 3, |_, _| {}).await;
    for (turn, len) in
        [0, 1, 4096, 4097, MIB - 1, MIB, MIB + 1, 5 * MIB + 3].into_iter().enumerate()
    {
        let data = data(turn as u64, len);
        let object = cluster.nodes[turn % 4].put("key", &data).await.unwrap();
        assert_eq!(object.size, len as u64);
        for node in &cluster.nodes {
            node.assert_has("key", &data).await;
            let (_, content) = node.bucket.open("key").await.unwrap().unwrap();
            let part = collect(content.read(len as u64 / 3..len as u64 / 2)).await.unwrap();
            assert!(part == data[len / 3..len / 2]);
        }
    }
    cluster.wait_for_blobs(5).await;
    assert!(cluster.nodes[3].blob_files().is_empty());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_of_large_attributes_fits_the_mesh() {
    let cluster = Cluster::start(2, 1, |_, _| {}).await;
    let attributes = Attributes::from([("a".to_owned(), "x".repeat(8000))]);
    let puts = stream::iter(0..600).map(|number| {
        let new =
            NewObject { attributes: attributes.clone(), ..NewObject::new(format!("{number:03}")) };
        let bucket = &cluster.nodes[0].bucket;
        async move { bucket.put(new, bucket.stage(0, stream::empty().boxed()).await?).await }
    });
    puts.buffer_unordered(32).try_collect::<Vec<_>>().await.unwrap();
    let (mut next, mut keys) = (Some(String::new()), 0);
    while let Some(after) = next {
        let query = ListQuery { after, max: 1000, ..ListQuery::default() };
        let page = cluster.nodes[1].bucket.list(query).await.unwrap();
        (next, keys) = (page.next, keys + page.objects.len());
    }
    assert_eq!(keys, 600);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delete_retried_across_a_failover_spares_a_later_put() {
    let cluster = Cluster::start(4, 3, |_, _| {}).await;
    let (primary, client) = (cluster.announce().await, &cluster.nodes[3]);
    client.put("key", &data(1, 10)).await.unwrap();
    let (executed, was_executed) = tokio::sync::oneshot::channel();
    primary.faults.lock().unwrap().lose_reply = Some(executed);
    let later = data(2, 2 * MIB);
    let fail_over = async {
        was_executed.await.unwrap();
        assert_eq!(primary.bucket.head("key").await, Ok(None));
        primary.put("key", &later).await.unwrap();
        primary.kill().await;
        cluster.announce().await;
    };
    let (deleted, ()) =
        tokio::join!(client.bucket.delete(vec!["key".into()], Condition::Any), fail_over);
    deleted.unwrap();
    client.assert_has("key", &later).await;
    client.put("key", &data(3, 2 * MIB)).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_minority_delays_nothing_and_catches_up() {
    let cluster = Cluster::start(3, 3, |_, _| {}).await;
    cluster.nodes[2].faults.lock().unwrap().stalled = Some(Vec::new());
    // This is more than the queues and the stream's window hold.
    let data = data(1, 12 * MIB);
    tokio::time::timeout(TIMEOUT, cluster.nodes[0].put("key", &data)).await.unwrap().unwrap();
    cluster.wait_for_blobs(1).await;
    assert_eq!(cluster.nodes[2].status().repaired, 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_continues_when_its_source_dies() {
    let cluster = Cluster::start(4, 3, |_, _| {}).await;
    let (data, client) = (data(1, 8 * MIB), &cluster.nodes[3]);
    client.put("key", &data).await.unwrap();
    cluster.wait_for_blobs(1).await;
    let (_, content) = client.bucket.open("key").await.unwrap().unwrap();
    let mut body = content.read(0..data.len() as u64);
    let first = body.next().await.unwrap().unwrap();
    // Node 4 prefers node 1, whose id is nearest by XOR.
    cluster.nodes[0].kill().await;
    assert!([first.to_vec(), collect(body).await.unwrap()].concat() == data);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_repaired_while_every_mib_is_intact_somewhere() {
    let cluster = Cluster::start(3, 3, |_, _| {}).await;
    let data = data(1, 3 * MIB);
    cluster.nodes[0].put("key", &data).await.unwrap();
    cluster.wait_for_blobs(1).await;
    let paths: Vec<_> = cluster.nodes.iter().map(|node| node.blob_files().remove(0)).collect();
    let intact = std::fs::read(&paths[0]).unwrap();
    for (at, path) in paths.iter().enumerate() {
        flip_byte(path, at * MIB + 1000);
    }
    for (node, path) in cluster.nodes.iter().zip(&paths) {
        node.assert_has("key", &data).await;
        until("the file is repaired", || std::fs::read(path).unwrap() == intact).await;
        until("the damage is counted", || node.status().damaged > 0).await;
    }
    cluster.wait_for_blobs(1).await;

    paths.iter().for_each(|path| flip_byte(path, MIB + 1000));
    assert!(matches!(cluster.nodes[0].get("key").await, Err(BucketError::Damaged(_))));
    // A lost blob is reported, but does not keep the replica from being complete.
    until("the loss is reported", || {
        let status = cluster.nodes[0].status();
        status.unavailable == 1 && status.complete_through == Some(status.newest)
    })
    .await;
    cluster.nodes[0].put("key", &data).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scrub_finds_what_no_client_reads() {
    let cluster =
        Cluster::start(3, 3, |_, limits| limits.scrub_interval = Duration::from_millis(50)).await;
    cluster.nodes[0].put("key", &data(1, 100_000)).await.unwrap();
    cluster.wait_for_blobs(1).await;
    let paths: Vec<_> = cluster.nodes.iter().map(|node| node.blob_files().remove(0)).collect();
    let intact = std::fs::read(&paths[0]).unwrap();
    flip_byte(&paths[1], 5);
    std::fs::remove_file(&paths[2]).unwrap();
    let is_intact = |path| std::fs::read(path).is_ok_and(|bytes| bytes == intact);
    until("both files are repaired", || paths.iter().all(is_intact)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_survives_a_change_of_the_voters() {
    let cluster = Cluster::start(3, 1, |_, _| {}).await;
    let (node, data) = (&cluster.nodes[0], data(1, 2 * MIB));
    let staged = node.bucket.stage(data.len() as u64, body(&data)).await.unwrap();
    cluster.change_voters(&[0, 1, 2]).await;
    node.bucket.put(NewObject::new("key"), staged).await.unwrap();
    node.kill().await;
    cluster.announce().await.assert_has("key", &data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_member_keeps_its_blobs_until_every_voter_has_them() {
    let cluster = Cluster::start(2, 1, |_, _| {}).await;
    let ([old, new], data) = ([&cluster.nodes[0], &cluster.nodes[1]], data(1, MIB));
    old.put("key", &data).await.unwrap();
    assert_eq!(old.files.release_blobs("app").await, Ok(false));
    old.faults.lock().unwrap().stalled = Some(Vec::new());
    cluster.change_voters(&[0, 1]).await;
    old.shard().unwrap().hand_over(new.id, TIMEOUT).await.unwrap();
    cluster.change_voters(&[1]).await;
    old.close().await;
    cluster.announce().await;
    assert_eq!(old.files.release_blobs("app").await, Ok(false));
    until("the new voter reports the blob", || new.status().missing == 1).await;
    assert!(new.status().complete_through < Some(new.status().newest));

    old.faults.lock().unwrap().stalled = None;
    cluster.wait_for_blobs(1).await;
    assert_eq!(old.files.release_blobs("app").await, Ok(true));
    assert_eq!(old.files.stored_buckets().await.unwrap(), []);
    old.assert_has("key", &data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_needs_free_space_on_a_majority() {
    for full in [1, 2] {
        let limits = |id, limits: &mut rung_files::Limits| {
            limits.keep_free = if id > 3 - full { u64::MAX } else { 0 };
        };
        let cluster = Cluster::start(3, 3, limits).await;
        // A primary without free space refuses every upload, so the first node must lead.
        let (first, mut attempts) = (cluster.nodes[0].id, 0);
        while let Some(primary) = Some(cluster.announce().await).filter(|it| it.id != first) {
            let result = primary.shard().unwrap().hand_over(first, TIMEOUT).await;
            attempts += 1;
            assert!(attempts < 20, "{result:?}");
        }
        for len in [5000, 8 * MIB] {
            let error = cluster.nodes[0].put("key", &data(1, len)).await.err();
            assert_eq!(error, (full == 2).then_some(BucketError::DiskFull));
        }
        cluster.stop().await;
    }
}
