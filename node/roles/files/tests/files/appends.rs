//! Appends through the primary.

use futures_util::future::join_all;
use rung_bucket::{BucketError, FileId, FileWrite, NewObject};
use rung_files::{BucketSettings, Snapshot};
use rung_shard::{Cancel, ReadLevel};

use crate::cluster::{Cluster, SETTINGS, TIMEOUT, body, data, until};

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_appends_are_all_stored_without_copying_the_file() {
    let cluster = Cluster::start(3, 2, |_, _| {}).await;
    let (first, start) = (&cluster.nodes[0], data(0, 300_000));
    let original = first.put("log", &start).await.unwrap();
    let file = &FileId { version: original.version, key: original.key };
    let writers = cluster.nodes.iter().map(|node| async move {
        let (store, mut appended) = (&node.bucket, Vec::new());
        for (index, size) in (0..30).zip([10, 4096, 3000, 4000, 4097, 30_000].iter().cycle()) {
            let bytes = data(node.id.0 * 100 + index, *size);
            let staged = store.stage_write(*size as u64, body(&bytes)).await.unwrap();
            let write = FileWrite::append(file.clone(), [].into());
            appended.push((store.write_file(write, Some(staged)).await.unwrap().0.size, bytes));
        }
        appended
    });
    let mut pieces = [vec![(0, start)], join_all(writers).await.concat()].concat();
    pieces.sort();
    let expected: bytes::Bytes = pieces.into_iter().flat_map(|(_, bytes)| bytes).collect();
    cluster.nodes[2].assert_has("log", &expected).await;
    let size = expected.len() as u64;
    until("the quota counts each byte once", || first.status().bytes == size).await;
    let files = first.blob_files().into_iter().filter_map(|path| path.metadata().ok());
    let sizes: Vec<u64> = files.map(|it| it.len()).collect();
    assert!(sizes.iter().sum::<u64>() < 2 * size, "{sizes:?}");
    assert_eq!(sizes.iter().filter(|size| **size >= 256 << 10).count(), 3, "two merges");

    let copy = NewObject { etag: Some(original.etag), ..NewObject::new("copy") };
    let copied = first.bucket.copy("log", file.version, copy).await;
    assert_eq!(copied, Err(BucketError::PreconditionFailed));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_with_a_small_blob_is_restored_whole_although_it_exceeds_the_quota() {
    let source = Cluster::start(1, 1, |_, _| {}).await;
    let target = Cluster::start(1, 1, |_, _| {}).await;
    let settings = BucketSettings { quota: Some(4000), ..SETTINGS };
    source.configure(&settings);
    target.configure(&settings);
    let (node, whole) = (&source.nodes[0], data(0, 5100));
    let original = node.put("log", &whole.slice(..100)).await.unwrap();
    let store = &node.bucket;
    let staged = store.stage_write(5000, body(&whole.slice(100..))).await.unwrap();
    assert_eq!(store.free_bytes().await, Ok(Some(3900)), "an upload is not counted yet");
    let file = FileId { version: original.version, key: original.key };
    store.write_file(FileWrite::append(file, [].into()), Some(staged)).await.unwrap();

    let (metadata, cancel) = (source.dir.path().join("metadata"), Cancel::new());
    let (shard, copy) = (node.shard().unwrap(), metadata.clone());
    let copied = shard.read(ReadLevel::Linearizable, TIMEOUT, &cancel, move |executor, _| {
        executor.connection().backup("main", &copy, None::<fn(_)>)
    });
    copied.await.unwrap().0.unwrap();
    let stored = Snapshot::open(&metadata).unwrap().objects("", 1).unwrap().remove(0);
    assert_eq!(stored.blobs()[0].size, 100);
    let open = async |blob| {
        let path = node.files.verified_blob("app", blob).await?;
        Ok::<_, BucketError>(std::fs::File::open(path).unwrap())
    };
    target.nodes[0].files.import_from("app", &stored, open).await.unwrap();
    target.nodes[0].assert_has("log", &whole).await;
    source.stop().await;
    target.stop().await;
}
