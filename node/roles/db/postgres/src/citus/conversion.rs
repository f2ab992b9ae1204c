//! The transaction that changes how tables are distributed.

use rung_api::TableSpread;
use rung_proto::{Code, Failure};

use super::inventory::Inventory;
use super::schema::Table;
use super::{Session, literal, with_tables};

/// Sequential mode allows changes of foreign keys to reference tables in the transaction that
/// copies rows. The other settings keep Citus from converting tables on its own.
const BEGIN: &str = "BEGIN; SET CONSTRAINTS ALL IMMEDIATE;
    SET LOCAL citus.multi_shard_modify_mode = sequential;
    SET LOCAL citus.max_matview_size_to_auto_recreate = -1;
    SET LOCAL citus.enable_local_reference_table_foreign_keys = off;
    SET LOCAL citus.enable_schema_based_sharding = off;
    SET LOCAL citus.use_citus_managed_tables = off";
/// The other ordinary tables that foreign keys tie to `$1`. Citus must manage them to enforce those.
const NEIGHBORS: &str = "
    WITH RECURSIVE linked (id) AS (
        SELECT unnest($1) UNION SELECT coalesce(pg_partition_root(other), other::regclass)
        FROM pg_constraint, LATERAL (VALUES (conrelid, confrelid), (confrelid, conrelid)) ends (own, other), linked
        WHERE contype = 'f' AND coalesce(pg_partition_root(own), own::regclass) = id
            AND other NOT IN (SELECT logicalrelid FROM pg_dist_partition))
    TABLE linked EXCEPT SELECT unnest($1)";
const DETACH: &str = include_str!("detach.sql");
const NAME_READERS: &str = "
    SELECT format('the trigger %I on %s', tgname, tgrelid::regclass)
    FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid
    WHERE tgrelid = ANY ($1) AND NOT tgisinternal AND prosrc ~* 'tg_(table_name|relname|relid)'";
/// Citus leaves the original rows on the coordinator, where they would violate later constraints.
pub(super) const TRUNCATE_LOCAL: &str = "
    SELECT truncate_local_data_after_distributing_table(logicalrelid)
    FROM pg_dist_partition WHERE logicalrelid = ANY ($1)";

/// Tables that are first made ordinary, and the commands that then distribute them.
#[derive(Debug, Default)]
pub struct Conversion {
    pub tables: Vec<String>,
    pub commands: Vec<String>,
    /// Whether it only reproduces an existing state for a rehearsal, with any trigger.
    pub is_replay: bool,
}

impl Conversion {
    pub(super) fn add(&mut self, table: &Table, spread: &TableSpread) {
        let name = literal(&table.name);
        match spread {
            // `create_distributed_table_concurrently` never catches up with updates of rows that
            // stay on the coordinator: their new tables get a primary key too late.
            TableSpread::Key(key) => {
                self.commands
                    .push(format!("SELECT create_distributed_table({name}, {})", literal(key)));
            }
            TableSpread::Reference => {
                self.commands.push(format!("SELECT create_reference_table({name})"))
            }
            TableSpread::Schema => self.add_schema(&table.schema),
            TableSpread::First => {}
        }
        self.tables.push(table.name.clone());
    }

    pub(super) fn add_schema(&mut self, schema: &str) {
        self.commands.push(format!("SELECT citus_schema_distribute({})", literal(schema)));
    }
}

impl Session {
    /// Converts tables atomically, so no foreign key is ever unenforced. After a failure the
    /// session must be closed.
    pub(super) async fn convert(&self, conversion: &Conversion) -> Result<(), Failure> {
        let Conversion { tables, commands, is_replay } = conversion;
        if tables.is_empty() {
            return self.execute_each(commands).await;
        }
        let [neighbors, detach, undistribute, truncate] =
            [NEIGHBORS, DETACH, include_str!("undistribute.sql"), TRUNCATE_LOCAL]
                .map(|query| with_tables(query, tables));
        // Clients can continue to read a single table that needs nothing but its command.
        let allows_reads = tables.len() == 1
            && commands.iter().all(|it| it.starts_with("SELECT create_"))
            && self.first(&format!("{detach}; {undistribute}")).await?.is_none();
        let mode = if allows_reads { "EXCLUSIVE" } else { "ACCESS EXCLUSIVE" };
        self.execute(BEGIN).await?;
        self.execute(&format!("LOCK {} IN {mode} MODE", tables.join(", "))).await?;
        let neighbors = self.rows(&neighbors).await?.concat();
        if !is_replay {
            self.lock_neighbors(&neighbors).await?;
        }
        let all = [&tables[..], &neighbors].concat();
        let inventory = Inventory::read(self, &all).await?;
        let detached = self.rows(&with_tables(DETACH, &all)).await?;
        for pair in &detached {
            self.execute(&pair[0]).await?;
        }
        self.execute_each(&self.rows(&undistribute).await?.concat()).await?;
        for command in commands {
            self.execute(command).await.map_err(|it| during(it, command))?;
        }
        let truncates_later = allows_reads && detached.is_empty();
        if !truncates_later {
            self.execute(&truncate).await?;
        }
        for table in &neighbors {
            let manage =
                format!("SELECT citus_add_local_table_to_metadata({}, true)", literal(table));
            self.execute(&manage).await.map_err(|it| during(it, &manage))?;
        }
        // Citus must see a foreign key that a concurrent migration has added to a reference table.
        self.execute("SET LOCAL citus.enable_local_reference_table_foreign_keys = on").await?;
        for pair in &detached {
            self.execute(&pair[1]).await?;
        }
        inventory.restore(self).await?;
        self.execute("COMMIT").await?;
        if truncates_later { self.execute(&truncate).await } else { Ok(()) }
    }

    async fn lock_neighbors(&self, tables: &[String]) -> Result<(), Failure> {
        if tables.is_empty() {
            return Ok(());
        }
        self.execute(&format!("LOCK {}", tables.join(", "))).await?;
        let Some(trigger) = self.first(&with_tables(NAME_READERS, tables)).await? else {
            return Ok(());
        };
        Err(Failure::new(Code::Precondition, format!("{trigger} would see a wrong table name"))
            .because("Citus renames a table internally if foreign keys tie it to a reference table")
            .next("pass the name as an argument of the trigger, or drop the foreign key"))
    }
}

/// Citus's errors often name no table.
fn during(failure: Failure, step: &str) -> Failure {
    Failure { what: format!("{}, in {step}", failure.what), ..failure }
}
