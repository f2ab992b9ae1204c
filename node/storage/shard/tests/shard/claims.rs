//! Row locks in drafts and on the writer, at `READ COMMITTED`.

use std::time::Duration;

use rung_shard::{
    Cancel, Length, Part, ReadLevel, Shard, ShardConfig, ShardError, Turn, Verdict,
    WriteTransaction,
};
use rung_sql::Executor;
use tokio::task::JoinHandle;

use crate::drafts::{SUM, begin, execute, run_part, trial_of, with_config};
use crate::support::{Cluster, PATIENCE, read, write, write_until};

const FIRST: &str = "SELECT x FROM t WHERE id = 1";
const SECOND: &str = "SELECT x FROM t WHERE id = 2";
const CHANGE_FIRST: &str = "UPDATE t SET x = x + 1 WHERE id = 1";
const CHANGE_SECOND: &str = "UPDATE t SET x = x + 1 WHERE id = 2";
/// For so long it is seen that somebody waits.
const WHILE: Duration = Duration::from_millis(100);

/// A draft stays one after a conflict, and counts as short however busy the machine is.
fn keep_drafts(config: &mut ShardConfig) {
    config.limits.contention = Duration::ZERO;
    config.limits.inline = PATIENCE;
}

async fn with_table(copies: u64) -> (Cluster, u64, Shard) {
    with_config(copies, keep_drafts).await
}

/// Executes a statement as one of a transaction at READ COMMITTED.
async fn run(draft: &mut WriteTransaction, sql: &'static str) -> Result<i64, ShardError> {
    let part = if sql.starts_with("SELECT") { Part::CommittedRead } else { Part::RowWrite };
    run_part(draft, (part, Length::Short), sql).await
}

/// A draft that has changed a row and read it back.
async fn claims(
    shard: &Shard,
    change: &'static str,
    told: (&'static str, i64),
) -> WriteTransaction {
    let mut draft = begin(shard).await;
    assert_eq!(run(&mut draft, change).await, Ok(1));
    assert_eq!(run(&mut draft, told.0).await, Ok(told.1));
    draft
}

/// Writes, at the same time.
fn writes(shard: &Shard, sql: &'static str) -> JoinHandle<()> {
    let shard = shard.clone();
    tokio::spawn(async move {
        write(&shard, sql).await.unwrap();
    })
}

async fn waits<T>(task: &mut JoinHandle<T>) {
    assert!(tokio::time::timeout(WHILE, task).await.is_err(), "it did not wait");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_sees_what_is_committed_and_that_may_change_again() {
    let (cluster, _, shard) = with_table(3).await;
    let mut draft = claims(&shard, CHANGE_FIRST, (SUM, 31)).await;
    write(&shard, "UPDATE t SET x = 100 WHERE id = 2").await.unwrap();
    assert_eq!(run(&mut draft, SUM).await, Ok(111));
    write(&shard, "UPDATE t SET x = 200 WHERE id = 2").await.unwrap();
    assert_eq!(run(&mut draft, CHANGE_SECOND).await, Ok(1));
    assert_eq!(run(&mut draft, SECOND).await, Ok(201));
    draft.commit(PATIENCE).await.unwrap();
    assert_eq!(read(&shard, ReadLevel::Linearizable, SUM).await, Ok(212));
    assert_eq!(shard.status().conflicts, 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_waits_may_be_canceled_and_has_a_deadline() {
    let (cluster, _, shard) = with_table(1).await;
    let first = claims(&shard, CHANGE_FIRST, (FIRST, 11)).await;
    let waited = write_until(&shard, CHANGE_FIRST, WHILE).await;
    assert!(matches!(waited, Err(ShardError::TimedOut(_))), "{waited:?}");
    let cancel = Cancel::new();
    let second = {
        let (shard, cancel) = (shard.clone(), cancel.clone());
        tokio::spawn(async move {
            let work = |executor: &mut Executor| {
                executor.connection().execute(CHANGE_FIRST, []).unwrap();
                Verdict::Keep(())
            };
            shard.write(PATIENCE, &cancel, work).await.map(drop)
        })
    };
    let mut second = second;
    waits(&mut second).await;
    cancel.cancel();
    assert_eq!(second.await.unwrap(), Err(ShardError::Canceled));
    first.commit(PATIENCE).await.unwrap();
    assert_eq!(read(&shard, ReadLevel::Linearizable, FIRST).await, Ok(11));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_has_waited_checks_its_condition_again() {
    let (cluster, _, shard) = with_table(3).await;
    const TAKE: &str = "UPDATE t SET x = x - 10 WHERE id = 1 AND x >= 10";
    let conditional = (Part::RowWrite, Length::Short);
    let mut first = begin(&shard).await;
    let mut second = begin(&shard).await;
    assert_eq!(run_part(&mut first, conditional, TAKE).await, Ok(1));
    assert_eq!(run(&mut second, CHANGE_SECOND).await, Ok(1));
    let mut waiting = tokio::spawn(async move {
        let taken = run_part(&mut second, conditional, TAKE).await;
        (taken, second)
    });
    waits(&mut waiting).await;
    first.commit(PATIENCE).await.unwrap();
    let (taken, mut second) = waiting.await.unwrap();
    assert_eq!(taken, Ok(0), "there is nothing left");
    assert_eq!(run(&mut second, FIRST).await, Ok(0));
    second.commit(PATIENCE).await.unwrap();
    assert_eq!(read(&shard, ReadLevel::Linearizable, SUM).await, Ok(21));
    assert_eq!(shard.status().conflicts, 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_not_to_count_leaves_nothing_behind() {
    let (cluster, _, shard) = with_table(1).await;
    let conditional = (Part::RowWrite, Length::Short);
    const TAKE: &str = "UPDATE t SET x = x + 1 WHERE id = 1 AND x > 0";
    let first = claims(&shard, CHANGE_FIRST, (FIRST, 11)).await;
    let mut second = begin(&shard).await;
    assert_eq!(run(&mut second, CHANGE_SECOND).await, Ok(1));
    let trial = trial_of(Part::RowWrite, TAKE);
    let work = |executor: &mut Executor, _: &Turn| execute(executor, TAKE);
    let tried = second.try_short(WHILE, &Cancel::new(), trial, |_| Length::Short, work).await;
    assert!(matches!(tried, Err(ShardError::TimedOut(_))), "{tried:?}");
    assert_eq!(run_part(&mut second, (Part::RepeatableRead, Length::Short), FIRST).await, Ok(10));
    first.commit(PATIENCE).await.unwrap();
    // On a snapshot in which what it had read is not so.
    assert_eq!(run_part(&mut second, conditional, TAKE).await, Err(ShardError::Changed));
    assert_eq!(read(&shard, ReadLevel::Linearizable, SUM).await, Ok(31));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_waits_for_rows_that_only_a_transaction_knows() {
    let (cluster, _, shard) = with_table(1).await;
    write(&shard, "CREATE TABLE hidden(k TEXT UNIQUE, x)").await.unwrap();
    let mut draft = begin(&shard).await;
    assert_eq!(run(&mut draft, "INSERT INTO hidden VALUES ('a', 1)").await, Ok(1));
    const CHANGE: &str = "UPDATE hidden SET x = 2 WHERE k = 'a' AND x = 1";
    let conditional = (Part::RowWrite, Length::Short);
    assert_eq!(run_part(&mut draft, conditional, CHANGE).await, Ok(1));
    // It gets the number that the draft has given to its own row.
    write_until(&shard, "INSERT INTO hidden VALUES ('b', 7)", Duration::from_secs(5))
        .await
        .unwrap();
    assert_eq!(run(&mut draft, "SELECT sum(x) FROM hidden").await, Ok(9));
    draft.commit(PATIENCE).await.unwrap();
    assert_eq!(shard.status().conflicts, 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_changed_no_page_is_not_waited_for() {
    let (cluster, _, shard) = with_table(1).await;
    write(&shard, "UPDATE t SET x = 10 WHERE id = 1").await.unwrap();
    let draft = claims(&shard, CHANGE_FIRST, (SUM, 31)).await;
    // What it has read was let go, as it would not be after it had waited in vain.
    write(&shard, CHANGE_SECOND).await.unwrap();
    draft.commit(PATIENCE).await.unwrap();
    assert_eq!(read(&shard, ReadLevel::Linearizable, SUM).await, Ok(32));
    cluster.stop().await;
}

/// Increments the first row and reads it back, in another task.
fn increments(
    mut transaction: WriteTransaction,
    length: Length,
) -> JoinHandle<Result<i64, ShardError>> {
    tokio::spawn(async move {
        run_part(&mut transaction, (Part::RowWrite, length), CHANGE_FIRST).await?;
        let value = run(&mut transaction, FIRST).await?;
        transaction.commit(PATIENCE).await.map(|_| value)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_of_a_row_wait_and_then_see_its_commit() {
    let (cluster, _, shard) = with_table(3).await;
    for (length, before) in [(Length::Short, 10), (Length::Long, 12)] {
        let first = claims(&shard, CHANGE_FIRST, (FIRST, before + 1)).await;
        let mut second = begin(&shard).await;
        assert_eq!(run(&mut second, "INSERT INTO t(x) VALUES (0)").await, Ok(1));
        let mut second = increments(second, length);
        waits(&mut second).await;
        // The waiter does not hold the writer.
        write(&shard, CHANGE_SECOND).await.unwrap();
        first.commit(PATIENCE).await.unwrap();
        assert_eq!(second.await.unwrap(), Ok(before + 2));
    }
    assert_eq!(read(&shard, ReadLevel::Linearizable, "SELECT count(*) FROM t").await, Ok(4));
    assert_eq!(shard.status().conflicts, 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_holder_is_aborted_for_a_waiter() {
    let (cluster, _, shard) = with_config(1, |config| {
        keep_drafts(config);
        config.limits.transaction_idle = Duration::from_secs(1);
    })
    .await;
    let first = claims(&shard, CHANGE_FIRST, (FIRST, 11)).await;
    let mut second = writes(&shard, "UPDATE t SET x = 50 WHERE id = 1");
    waits(&mut second).await;
    second.await.unwrap();
    assert!(matches!(first.commit(PATIENCE).await, Err(ShardError::TransactionTooLong(_))));
    assert_eq!(read(&shard, ReadLevel::Linearizable, FIRST).await, Ok(50));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_that_cannot_wait_makes_the_holder_validate_its_reads() {
    let (cluster, _, shard) = with_table(1).await;
    let overridden = claims(&shard, CHANGE_FIRST, (FIRST, 11)).await;
    let other = claims(&shard, CHANGE_SECOND, (SUM, 31)).await;
    let mut held = shard.begin(PATIENCE, &Cancel::new()).await.unwrap();
    let change = |executor: &mut Executor| execute(executor, CHANGE_FIRST);
    assert_eq!(held.run(PATIENCE, &Cancel::new(), change).await, Ok(Ok(1)));
    held.commit(PATIENCE).await.unwrap();
    assert_eq!(overridden.commit(PATIENCE).await, Err(ShardError::Changed));
    other.commit(PATIENCE).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_that_writes_other_rows_fails() {
    let (cluster, _, shard) = with_table(1).await;
    const SEARCH: &str = "UPDATE t SET x = 0 WHERE id = (SELECT max(id) FROM t)";
    let mut first = claims(&shard, CHANGE_FIRST, (FIRST, 11)).await;
    assert_eq!(run(&mut first, "INSERT INTO t VALUES (3, 30)").await, Ok(1));
    let mut second = begin(&shard).await;
    assert_eq!(run_part(&mut second, (Part::WideWrite, Length::Long), SEARCH).await, Ok(1));
    let mut second = increments(second, Length::Short);
    waits(&mut second).await;
    first.commit(PATIENCE).await.unwrap();
    assert_eq!(second.await.unwrap(), Err(ShardError::Changed));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_draft_takes_the_writer_to_see_new_commits() {
    let (cluster, _, shard) = with_config(1, |config| config.limits.inline = Duration::ZERO).await;
    let mut draft = begin(&shard).await;
    assert_eq!(run(&mut draft, CHANGE_SECOND).await, Ok(1));
    write(&shard, CHANGE_FIRST).await.unwrap();
    assert_eq!(run(&mut draft, FIRST).await, Ok(11));
    draft.commit(PATIENCE).await.unwrap();
    cluster.stop().await;
}
