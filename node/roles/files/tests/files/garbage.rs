//! Quotas, garbage collection, and the interface of backups.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use rung_bucket::{Attributes, BucketError, Condition, NewObject};
use rung_files::{BucketSettings, Limits, Snapshot};
use rung_shard::{Cancel, ReadLevel};

use crate::cluster::{Cluster, MIB, SETTINGS, TIMEOUT, body, data, until};

fn collect_often(_: u64, limits: &mut Limits) {
    limits.collect_interval = Duration::from_millis(50);
    limits.unreferenced = Duration::from_secs(3);
    limits.unfinished_upload = Duration::from_secs(3);
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_is_collected_unless_held() {
    let cluster = Cluster::start(3, 3, collect_often).await;
    cluster.configure(&BucketSettings { hold: true, ..SETTINGS });
    let (node, kept) = (&cluster.nodes[1], data(1, 5000));
    let source = node.put("source", &kept).await.unwrap();
    node.bucket.copy("source", source.version, NewObject::new("copy")).await.unwrap();
    node.put("source", &data(2, 5000)).await.unwrap();
    node.bucket.delete(vec!["source".into()], Condition::Any).await.unwrap();
    let upload = node.bucket.create_upload("unfinished", Attributes::new()).await.unwrap();
    let part = node.bucket.stage(5000, body(&kept)).await.unwrap();
    node.bucket.put_part(("unfinished", &upload.id), 1, part).await.unwrap();
    cluster.wait_for_blobs(3).await;
    // A file without a row, as a forced recovery leaves it.
    let orphan =
        node.blob_files()[0].parent().unwrap().parent().unwrap().join("00").join("0".repeat(32));
    std::fs::write(&orphan, "lost").unwrap();
    let other = &cluster.nodes[0];
    other.files.set_buckets([("app".to_owned(), SETTINGS)].into());
    let other_orphan = cluster.dir.path().join("1/blobs/app.1/00").join("0".repeat(32));
    std::fs::write(&other_orphan, "lost").unwrap();
    until("the node without a hold collects", || !other_orphan.exists()).await;
    assert!(orphan.exists());

    cluster.configure(&SETTINGS);
    cluster.wait_for_blobs(1).await;
    node.assert_has("copy", &kept).await;
    assert_eq!(node.bucket.list_uploads("", ("", ""), 10).await, Ok(Vec::new()));
    until("the status is current", || {
        let status = node.status();
        (status.objects, status.bytes, status.blobs, status.collected) == (1, 5000, 1, 3)
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_blobs_need_no_sweep_and_small_sweeps_reach_every_file() {
    let cluster = Cluster::start(2, 2, |id, limits| {
        collect_often(id, limits);
        limits.collect_files = if id == 1 { 0 } else { 1 };
    })
    .await;
    let node = &cluster.nodes[0];
    for key in 0..20 {
        node.put(&key.to_string(), &data(key, 5000)).await.unwrap();
    }
    cluster.wait_for_blobs(20).await;
    let orphans =
        [1, 2].map(|id| cluster.dir.path().join(format!("{id}/blobs/app.1/00/{:032}", 0)));
    orphans.iter().for_each(|path| std::fs::write(path, "lost").unwrap());
    node.bucket.delete(vec!["0".into(), "1".into()], Condition::Any).await.unwrap();
    let files = |node: usize| cluster.nodes[node].blob_files().len();
    until("only the node that never sweeps has garbage", || (files(0), files(1)) == (19, 18)).await;
    assert_eq!(orphans.map(|path| path.exists()), [true, false]);
    until("the slices add up", || cluster.nodes[1].status().blobs == 18).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_quota_counts_staged_bytes_until_they_are_dropped() {
    let cluster = Cluster::start(1, 1, |_, _| {}).await;
    cluster.configure(&BucketSettings { quota: Some(20_000), ..SETTINGS });
    let (node, large) = (&cluster.nodes[0], data(1, 19_000));
    node.put("small", &data(1, 100)).await.unwrap();
    let exceeded = Err(BucketError::QuotaExceeded(20_000));
    let staged = node.bucket.stage(19_000, body(&large)).await.unwrap();
    assert_eq!(node.put("inline", &data(1, 1000)).await, exceeded);
    assert_eq!(node.put("blob", &large).await, exceeded);
    until("the staged bytes count", || node.status().bytes == 19_100).await;
    drop(staged);
    until("the staged bytes are released", || node.status().bytes == 100).await;

    let failure = stream::iter([Err(BucketError::Body("bad checksum".into()))]);
    for (size, body) in [
        (5000, body(&large)),
        (5001, body(&data(1, 5000))),
        (5000, body(&data(1, 5000)).chain(failure).boxed()),
    ] {
        assert!(matches!(node.bucket.stage(size, body).await, Err(BucketError::Body(_))));
    }
    node.put("small", &data(1, 200)).await.unwrap();
    until("failed uploads are released", || node.status().bytes == 200).await;
    node.put("blob", &large).await.unwrap();
    cluster.configure(&BucketSettings { quota: Some(1), ..SETTINGS });
    node.bucket.delete(vec!["small".into()], Condition::Any).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_bucket_of_the_same_name_sees_nothing_of_the_old_one() {
    let cluster =
        Cluster::start(1, 1, |_, limits| limits.request_timeout = Duration::from_secs(3)).await;
    let node = &cluster.nodes[0];
    node.put("key", &data(1, 5000)).await.unwrap();
    node.files.delete_blobs("app", 1).await.unwrap_err();
    node.close().await;
    cluster.configure(&BucketSettings { identity: 2, group: rung_proto::GroupId(10), ..SETTINGS });
    assert!(matches!(node.get("key").await, Err(BucketError::Unavailable(_))));
    assert_eq!(node.files.stored_buckets().await.unwrap(), [("app".to_owned(), 1)]);
    node.files.delete_blobs("app", 1).await.unwrap();
    assert_eq!(node.files.stored_buckets().await.unwrap(), []);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_and_its_blobs_restore_the_objects() {
    let (source, target) =
        (Cluster::start(2, 2, |_, _| {}).await, Cluster::start(1, 1, |_, _| {}).await);
    let (node, whole) = (&source.nodes[0], data(1, 5 * MIB + 100));
    let upload = node.bucket.create_upload("a", [("x".into(), "y".into())].into()).await.unwrap();
    let mut parts = Vec::new();
    for (number, part) in [(1, whole.slice(..5 * MIB)), (2, whole.slice(5 * MIB..))] {
        let staged = node.bucket.stage(part.len() as u64, body(&part)).await.unwrap();
        parts.push((
            number,
            node.bucket.put_part(("a", &upload.id), number, staged).await.unwrap().etag,
        ));
    }
    let object =
        node.bucket.complete_upload(("a", &upload.id), parts, Condition::Any).await.unwrap();
    source.wait_for_blobs(1).await;

    let (metadata, cancel) = (source.dir.path().join("metadata"), Cancel::new());
    let (shard, copy) = (node.shard().unwrap(), metadata.clone());
    let copied = shard.read(ReadLevel::Linearizable, TIMEOUT, &cancel, move |executor, _| {
        executor.connection().backup("main", &copy, None::<fn(_)>)
    });
    copied.await.unwrap().0.unwrap();
    std::fs::write(&node.blob_files()[0], "truncated").unwrap();
    let blobs = node.files.stored_blobs("app", 0, 10).await.unwrap();
    let path = node.files.verified_blob("app", blobs[0].blob).await.unwrap();

    let snapshot = Snapshot::open(&metadata).unwrap();
    assert_eq!(snapshot.blobs(0, 10).unwrap(), blobs);
    assert!(snapshot.objects("a", 10).unwrap().is_empty());
    let (stored, mut read) = (snapshot.objects("", 10).unwrap().remove(0), Vec::new());
    let output = |bytes: bytes::Bytes| {
        read.extend_from_slice(&bytes);
        Ok::<_, BucketError>(())
    };
    stored.read(|_| path.clone(), output).unwrap();
    assert!(read == whole);
    let restored = target.nodes[0].files.import("app", &stored, |_| path.clone()).await.unwrap();
    assert_eq!(rung_bucket::Object { version: object.version, ..restored }, object);
    target.nodes[0].assert_has("a", &whole).await;
    source.stop().await;
    target.stop().await;
}
