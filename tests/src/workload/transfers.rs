//! Transfers between accounts on different shards of a PostgreSQL database. Each has two numbered
//! rows, one for each account, so the check of rows also finds a transfer that is half applied.

use rand::RngExt;
use rand::rngs::StdRng;

use super::on_door;
use crate::Cluster;
use crate::check::Outcome;
use crate::check::rows::Numbered;
use crate::sql::{Door, SqlClient};

pub const TABLES: &str = "CREATE TABLE accounts (account int PRIMARY KEY, balance bigint);\
    INSERT INTO accounts SELECT generate_series(0, 999), 0;\
    CREATE TABLE numbered (id bigserial, account int, amount int, \
        writer int, number bigint, part int, PRIMARY KEY (account, id))";

/// Distributes the tables, in few ranges so that a split is quick.
///
/// # Panics
/// When Citus is not installed.
pub fn distribute_accounts(cluster: &Cluster, door: &Door, database: &str) {
    cluster.ctl(&["shard", "enable", database]).expect(0);
    let ranges = format!("ALTER DATABASE {database} SET citus.shard_count = 6");
    on_door(door, async |client| client.rows(&ranges).await).expect("a setting");
    for table in ["accounts", "numbered"] {
        cluster.ctl(&["shard", "key", database, table, "account"]).expect(0);
    }
}

pub async fn transfer(
    client: &mut SqlClient,
    what: Numbered,
    rng: &mut StdRng,
) -> Result<(), Outcome> {
    let (Numbered { writer, number, .. }, amount) = (what, rng.random_range(1..100_i32));
    // The lower account comes first, so transfers cannot deadlock.
    let parts = [(rng.random_range(0..500), -amount), (rng.random_range(500..1000), amount)];
    let both = async |client: &tokio_postgres::Client| {
        for (part, (account, amount)) in parts.into_iter().enumerate() {
            let statements = format!(
                "UPDATE accounts SET balance = balance + {amount} WHERE account = {account}; \
                 INSERT INTO numbered VALUES (DEFAULT, {account}, {amount}, {writer}, {number}, {part})"
            );
            client.batch_execute(&statements).await?;
        }
        Ok(())
    };
    client.transaction("BEGIN", both).await
}

/// Whether a transaction commits on every shard.
pub fn all_shards_commit(door: &Door) -> bool {
    on_door(door, async |client| client.rows("DELETE FROM accounts WHERE balance IS NULL").await)
        .is_ok()
}

/// Whether all accounts exist, add up to zero, and match their transfers.
///
/// # Panics
/// When they cannot be read.
pub fn balances_agree(door: &Door) -> bool {
    let query = "SELECT count(*), sum(balance), sum(abs(balance - coalesce(total, 0))) \
        FROM accounts LEFT JOIN (SELECT account, sum(amount) AS total FROM numbered GROUP BY 1) t \
        USING (account)";
    on_door(door, async |client| client.rows(query).await).expect("balances")
        == [["1000", "0", "0"]]
}
