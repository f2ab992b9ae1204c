//! A transaction that holds the writer while the preceding commit waits for a distant quorum.

use std::time::Duration;

use rung_shard::{Cancel, Length, Part, ReadLevel, Shard, ShardError};

use crate::drafts::{SUM, begin, run_part, with_config};
use crate::support::{Cluster, PATIENCE, read, write_until};

const SEARCH: (Part, Length) = (Part::RowWrite, Length::Long);
const BY_KEY: (Part, Length) = (Part::RowWrite, Length::Short);
const LOCKING: (Part, Length) = (Part::WideWrite, Length::Short);
const SHORT: Duration = Duration::from_millis(50);

/// Rows (1, 10) and (2, 20) are settled. Row (3, 20) is not, until the follower is released.
async fn with_pending_commit() -> (Cluster, Shard) {
    let (cluster, primary, shard) =
        with_config(2, |config| config.limits.distant = Duration::ZERO).await;
    cluster.hold_calls_to(Some(3 - primary));
    let pending = write_until(&shard, "INSERT INTO t VALUES (3, 20)", SHORT).await;
    assert_eq!(pending, Err(ShardError::OutcomeUnknown));
    (cluster, shard)
}

#[tokio::test(flavor = "multi_thread")]
async fn results_that_the_pending_commit_does_not_affect_leave_at_once() {
    let (cluster, shard) = with_pending_commit().await;
    let mut transaction = begin(&shard).await;
    assert_eq!(run_part(&mut transaction, BY_KEY, "INSERT INTO t VALUES (4, 10)").await, Ok(1));
    assert_eq!(run_part(&mut transaction, SEARCH, "DELETE FROM t WHERE x = 10").await, Ok(2));
    assert_eq!(run_part(&mut transaction, BY_KEY, "INSERT INTO t VALUES (1, 5)").await, Ok(1));
    assert_eq!(shard.status().in_flight, 1);
    cluster.hold_calls_to(None);
    transaction.commit(PATIENCE).await.unwrap();
    assert_eq!(read(&shard, ReadLevel::Linearizable, SUM).await, Ok(45));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_that_reveals_the_pending_commit_waits_for_it() {
    let (cluster, shard) = with_pending_commit().await;
    let mut transaction = begin(&shard).await;
    {
        let delete = run_part(&mut transaction, SEARCH, "DELETE FROM t WHERE x = 20");
        let mut delete = std::pin::pin!(delete);
        assert!(tokio::time::timeout(SHORT, &mut delete).await.is_err());
        cluster.hold_calls_to(None);
        assert_eq!(delete.await, Ok(2));
    }
    transaction.commit(PATIENCE).await.unwrap();
    assert_eq!(read(&shard, ReadLevel::Linearizable, SUM).await, Ok(10));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_locking_statement_takes_the_writer_and_waits_only_for_commits_that_it_reveals() {
    for is_optimistic in [true, false] {
        let (cluster, shard) = with_pending_commit().await;
        let mut transaction = match is_optimistic {
            true => begin(&shard).await,
            false => shard.begin(PATIENCE, &Cancel::new()).await.unwrap().with_rehearsals(),
        };
        let update = "UPDATE t SET x = 11 WHERE x = 10 RETURNING x";
        assert_eq!(run_part(&mut transaction, LOCKING, update).await, Ok(11));
        assert!(transaction.writer_hold().is_some());
        assert_eq!(shard.status().in_flight, 1);
        {
            let mut sum = std::pin::pin!(run_part(&mut transaction, LOCKING, SUM));
            assert!(tokio::time::timeout(SHORT, &mut sum).await.is_err());
            cluster.hold_calls_to(None);
            assert_eq!(sum.await, Ok(51));
        }
        transaction.commit(PATIENCE).await.unwrap();
        cluster.stop().await;
    }
}
