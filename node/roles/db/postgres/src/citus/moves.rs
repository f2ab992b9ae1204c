//! The checks without which a move by Citus can lose rows.

use std::time::Duration;

use futures_util::future::try_join_all;
use rung_proto::{Code, Failure};
use tokio::time::{sleep, timeout};

use super::Session;

const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PREPARED: &str = "SELECT gid FROM pg_prepared_xacts WHERE gid ^@ 'citus_'";
/// Citus creates a subscription and its owner before their cleanup records, so an interrupted move
/// can leak them. Until the next record exists, the one is disabled and the other a superuser.
const DROP_LEFTOVERS: &str = "
    SELECT format('ALTER SUBSCRIPTION %1$I SET (slot_name = NONE); DROP SUBSCRIPTION %1$I', subname)
    FROM pg_subscription WHERE subname::text ^@ 'citus_shard_move_subscription_' AND NOT subenabled
    UNION ALL SELECT format('DROP ROLE IF EXISTS %I', rolname)
    FROM pg_roles WHERE rolname::text ^@ 'citus_shard_move_subscription_role_' AND rolsuper";
const FORCED_POLICIES: &str = "
    SELECT string_agg(logicalrelid::text, ', ') FROM pg_dist_partition
    JOIN pg_class c ON c.oid = logicalrelid
    WHERE relrowsecurity AND relforcerowsecurity AND colocationid <> 0 HAVING count(*) > 0";

impl Session {
    /// Opens the transaction of a move. `shards` has a session on the primary of every shard.
    ///
    /// A copy would miss a transaction that has committed but, after a failover, is still prepared.
    pub async fn begin_move(&self, shards: &[Self]) -> Result<(), Failure> {
        self.check_policies().await?;
        let waits: Vec<_> = shards.iter().map(Self::wait_for_prepared).collect();
        wait_for_all(waits, "a shard has a transaction in doubt").await?;
        let drops: Vec<_> = shards.iter().map(Self::drop_leftovers).collect();
        wait_for_all(drops, "a shard does not respond").await?;
        self.execute("BEGIN").await
    }

    /// Commits a move, unless one of the sessions given to [`Self::begin_move`] has lost its primary.
    ///
    /// The target applies changes with asynchronous commits, which a failover can lose, and Citus
    /// would finish the move through a new connection.
    pub async fn commit_move(&self, shards: &[Self]) -> Result<(), Failure> {
        self.check_policies().await?;
        let waits: Vec<_> = shards.iter().map(Self::wait_for_majority).collect();
        wait_for_all(waits, "a shard's replicas did not confirm the move").await?;
        self.execute("COMMIT").await
    }

    async fn wait_for_prepared(&self) -> Result<(), Failure> {
        let mut pending = self.rows(PREPARED).await?;
        while !pending.is_empty() {
            sleep(POLL_INTERVAL).await;
            let current = self.rows(PREPARED).await?;
            pending.retain(|name| current.contains(name));
        }
        Ok(())
    }

    async fn drop_leftovers(&self) -> Result<(), Failure> {
        let queries = self.rows(DROP_LEFTOVERS).await?.concat();
        for query in queries {
            self.execute(&format!("SET LOCAL citus.enable_ddl_propagation = off; {query}")).await?;
        }
        Ok(())
    }

    async fn check_policies(&self) -> Result<(), Failure> {
        let Some(tables) = self.first(FORCED_POLICIES).await? else { return Ok(()) };
        Err(Failure::new(Code::Precondition, format!("the rows of {tables} cannot be moved"))
            .because("row-level security is forced, so Citus would lose the rows that it hides")
            .next(
                "stop the clients that rely on the policies, and use ALTER TABLE ... NO FORCE ROW \
                 LEVEL SECURITY until the move is done",
            ))
    }
}

async fn wait_for_all(
    waits: Vec<impl Future<Output = Result<(), Failure>>>,
    problem: &'static str,
) -> Result<(), Failure> {
    let late =
        |_| Failure::new(Code::Unreachable, problem).next("see `ctl doctor`, then try again");
    timeout(TIMEOUT, try_join_all(waits)).await.map_err(late)?.map(drop)
}
