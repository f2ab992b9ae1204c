//! A journal with several operations in flight.

use futures_util::FutureExt;
use rung_journal::{JournalError, Limits, Piece, Reader, Writer};
use rung_shard::{Cancel, Shard, ShardError, Verdict};

use crate::cluster::{Cluster, SPARE_QUEUE, TIMEOUT};

/// The concatenated entries of the journal, and a writer that extends them.
async fn open(shard: &Shard) -> (String, Writer) {
    let mut reader = Reader::new(shard.clone());
    let entries = reader.read().await.unwrap().entries;
    let data = entries.into_iter().flat_map(|entry| entry.data).collect();
    let limits = Limits { timeout: TIMEOUT, ..Limits::default() };
    (String::from_utf8(data).unwrap(), Writer::new(&reader, rand::random(), limits))
}

/// Waits for the transactions that were submitted before.
async fn flush(shard: &Shard) {
    shard.write(TIMEOUT, &Cancel::new(), |_| Verdict::Undo(())).await.unwrap();
}

async fn finish(writer: &mut Writer, operations: usize) {
    for _ in 0..operations {
        writer.finish().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_appends_commit_in_order_and_never_after_a_failed_one() {
    let cluster = Cluster::start(Limits::default()).await;
    let shard = cluster.spare_shard().await;
    let (_, mut writer) = open(&shard).await;
    writer.start_append(b"a", None);
    writer.start_confirm();
    writer.start_append(b"b", None);
    flush(&shard).await;
    assert_eq!(open(&shard).await.0, "ab");
    finish(&mut writer, 3).await;

    // The shard's full queue rejects "c", and "d" overtakes its retry.
    let transaction = shard.begin(TIMEOUT, &Cancel::new()).await.unwrap();
    let mut queued: Vec<_> = (0..SPARE_QUEUE).map(|_| Box::pin(flush(&shard))).collect();
    assert!(queued.iter_mut().all(|write| write.now_or_never().is_none()));
    writer.start_append(b"c", None);
    drop(transaction);
    futures_util::future::join_all(queued).await;
    writer.start_append(b"d", None);
    flush(&shard).await;
    assert_eq!(open(&shard).await.0, "ab");
    finish(&mut writer, 2).await;
    assert_eq!(open(&shard).await.0, "abcd");

    // An append that follows a snapshot in flight must not end the deletion of obsolete rows.
    writer.start_append(b"", Some(Piece { data: b"ABCD".to_vec(), is_last: true }));
    writer.start_append(b"e", None);
    finish(&mut writer, 2).await;
    assert!(writer.has_work());

    shard.keep_room(true);
    writer.start_append(b"f", None);
    shard.keep_room(false);
    writer.start_append(b"g", None);
    assert!(matches!(writer.finish().await, Err(JournalError::Shard(ShardError::DiskFull))));
    assert!(writer.into_reader().is_none());
    flush(&shard).await;
    assert_eq!(open(&shard).await.0, "ABCDe");
    shard.close().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn confirmations_read_the_log_only_after_a_change_and_detect_a_fence() {
    let cluster = Cluster::start(Limits::default()).await;
    let shard = cluster.spare_shard().await;
    for is_restore in [false, true] {
        let (_, mut writer) = open(&shard).await;
        let reads = shard.status().reads;
        writer.start_append(b"a", None);
        writer.start_append(b"b", None);
        (0..3).for_each(|_| writer.start_confirm());
        finish(&mut writer, 5).await;
        assert_eq!(shard.status().reads, reads + 1);
        if is_restore {
            let sql = "DELETE FROM journal_log WHERE id = (SELECT max(id) FROM journal_log)";
            let cancel = Cancel::new();
            let rewind = shard.write(TIMEOUT, &cancel, move |executor| {
                Verdict::Keep(executor.connection().execute(sql, []).unwrap())
            });
            rewind.await.unwrap();
        } else {
            let (_, mut other) = open(&shard).await;
            other.start_append(b"c", None);
            finish(&mut other, 1).await;
        }
        writer.start_confirm();
        assert!(matches!(writer.finish().await, Err(JournalError::Fenced)));
    }
    shard.close().await;
    cluster.stop().await;
}
