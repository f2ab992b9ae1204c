//! The steps of `ctl shard undo`.

use rung_proto::Failure;

use super::Session;
use super::conversion::Conversion;
use crate::server::sql::quoted;

/// One of the app's tables that Citus manages, with all that are colocated or tied by foreign keys.
const NEXT_GROUP: &str = "
    WITH RECURSIVE edges (a, b) AS (
        SELECT conrelid, confrelid FROM pg_constraint WHERE contype = 'f'
        UNION ALL SELECT inhrelid, inhparent FROM pg_inherits
        UNION ALL SELECT logicalrelid, min(logicalrelid::oid) OVER (PARTITION BY colocationid)
        FROM pg_dist_partition WHERE colocationid <> 0
    ), linked (id) AS (
        SELECT min(c.oid) FROM pg_dist_partition JOIN pg_class c ON c.oid = logicalrelid
        WHERE pg_get_userbyid(relowner) = current_database()
        UNION SELECT b FROM linked JOIN (TABLE edges UNION ALL SELECT b, a FROM edges) e ON a = id)
    SELECT id::regclass FROM linked JOIN pg_class ON oid = id WHERE NOT relispartition";

impl Session {
    /// The size of the tables that Citus manages, with their indexes.
    pub async fn distributed_bytes(&self) -> Result<u64, Failure> {
        let query = "SELECT sum(size) FROM \
                     (SELECT max(size) AS size FROM citus_shard_sizes() GROUP BY shard_id) shards";
        Ok(self.first(query).await?.and_then(|size| size.parse().ok()).unwrap_or_default())
    }

    /// Makes one more group of tables ordinary, and returns whether none was left.
    pub async fn undistribute(&self, superuser: &Self, database: &str) -> Result<bool, Failure> {
        superuser.allow_conversions(database).await?;
        let tables = self.rows(NEXT_GROUP).await?.concat();
        let is_done = tables.is_empty();
        self.convert(&Conversion { tables, ..Default::default() }).await?;
        // Citus has no function that releases a schema whose tables are already ordinary.
        let release = format!(
            "SET LOCAL citus.enable_ddl_propagation = off;
             ALTER DATABASE {} RESET citus.enable_schema_based_sharding;
             WITH released AS (DELETE FROM pg_dist_schema WHERE colocationid NOT IN
                 (SELECT colocationid FROM pg_dist_partition) RETURNING colocationid)
             DELETE FROM pg_dist_colocation WHERE colocationid IN (TABLE released);
             DELETE FROM pg_description USING pg_trigger t
             WHERE (classoid, objoid, tgname) = (t.tableoid, t.oid, 'rung_two_phase')",
            quoted(database, '"')
        );
        superuser.execute(&release).await?;
        superuser.enable_two_phase_commit().await.map(|()| is_done)
    }
}
