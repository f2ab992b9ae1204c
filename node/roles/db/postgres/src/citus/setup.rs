//! Creates the extension and registers shards. Most of this needs the superuser.

use rung_proto::{Code, Failure};

use super::{FIRST_PORT, Session, address, literal};
use crate::SUPERUSER;
use crate::server::sql::quoted;

/// Citus replays definitions on other shards as the superuser, and PostgreSQL evaluates these three
/// kinds of expressions during DDL. The query returns those that could run the app's code.
const UNSAFE_EXPRESSIONS: &str = "
    SELECT format('%s calls %s', object, p.oid::regprocedure)
    FROM (SELECT format('the generated column %s.%I', adrelid::regclass, attname), adbin::text
          FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
          WHERE attgenerated <> ''
          UNION ALL SELECT format('the partition key of %s', partrelid::regclass), partexprs::text
          FROM pg_partitioned_table
          UNION ALL SELECT format('the domain %s', contypid::regtype), conbin::text
          FROM pg_constraint JOIN pg_type t ON t.oid = contypid
          WHERE pg_get_userbyid(typowner) = current_database()) expressions (object, tree),
        regexp_matches(tree, 'funcid ([0-9]+)', 'g') called, pg_proc p
    WHERE p.oid = called[1]::oid
      AND (pg_get_userbyid(proowner) = current_database() OR provolatile <> 'i')
    LIMIT 1";
const UNSAFE_DETAIL: &str = "Citus would run that function as the superuser";
const UNSAFE_HINT: &str = "use only immutable built-in functions there, or a CHECK on the table";
/// The statements that create the app's extensions, in the order of their dependencies.
const EXTENSIONS: &str = "
    SELECT CASE WHEN nspname !~ '^pg_' THEN format('CREATE SCHEMA IF NOT EXISTS %I', nspname) END,
        format('CREATE EXTENSION IF NOT EXISTS %I SCHEMA %I CASCADE', extname, nspname)
    FROM pg_extension e JOIN pg_namespace n ON n.oid = extnamespace
    WHERE extname !~ '^(citus|plpgsql$)' ORDER BY e.oid";
/// Citus propagates an extension or a function when it is created again. These queries return the
/// statement for each that it does not know.
const UNSHARED: &str = "
    SELECT format('SELECT %L', format('CREATE EXTENSION IF NOT EXISTS %I SCHEMA %s', extname,
        extnamespace::regnamespace))
    FROM pg_extension WHERE extname !~ '^(citus|plpgsql$)'
        AND (tableoid, oid) NOT IN (SELECT classid, objid FROM pg_dist_object) ORDER BY oid;
    SELECT format('SELECT pg_get_functiondef(%s)', oid) FROM pg_proc
    WHERE pg_get_userbyid(proowner) = current_database() AND prokind = 'f'
        AND prorettype <> 'trigger'::regtype AND NOT pg_is_other_temp_schema(pronamespace)
        AND (tableoid, oid) NOT IN (SELECT classid, objid FROM pg_dist_object
            UNION ALL SELECT classid, objid FROM pg_depend WHERE deptype IN ('e', 'i'))
    ORDER BY oid";

impl Session {
    /// As the app: creates the coordinator's extensions on a worker. If Citus did that, they would
    /// belong to the superuser, and the app could not update or drop them.
    pub async fn copy_extensions(&self, worker: &Self) -> Result<(), Failure> {
        worker.execute("SET citus.enable_ddl_propagation = off").await?;
        for row in self.rows(EXTENSIONS).await? {
            worker.execute_if_possible(&row.join("; ")).await?;
        }
        Ok(())
    }

    /// As the app: propagates the extensions and functions that are older than Citus. Queries need
    /// them on every shard, but Citus copies only those that a table's definition uses.
    pub async fn share_objects(&self) -> Result<(), Failure> {
        self.execute("SET check_function_bodies = off").await?;
        for query in self.rows(UNSHARED).await?.concat() {
            self.execute_if_possible(&self.first(&query).await?.unwrap_or_default()).await?;
        }
        Ok(())
    }

    /// An object that cannot be copied fails only the queries that need it on another shard.
    async fn execute_if_possible(&self, sql: &str) -> Result<(), Failure> {
        match self.execute(sql).await {
            Err(failure) if failure.code != Code::Unreachable => {
                tracing::warn!(role = "db", %failure, "an object was not copied to other shards");
                Ok(())
            }
            result => result,
        }
    }

    /// Refuses a database whose definitions would let the app act as the superuser.
    pub async fn check_expressions(&self) -> Result<(), Failure> {
        match self.first(UNSAFE_EXPRESSIONS).await? {
            Some(what) => {
                Err(Failure::new(Code::Precondition, what).because(UNSAFE_DETAIL).next(UNSAFE_HINT))
            }
            None => Ok(()),
        }
    }

    /// Fails if the database has further roles, which the relays between shards do not admit.
    pub async fn check_roles(&self) -> Result<(), Failure> {
        self.first(&crate::server::roles::list_query()).await?.map_or(Ok(()), |role| {
            Err(Failure::new(Code::Precondition, format!("the database has the role {role}"))
                .because("a sharded database has only its owner")
                .next("remove the roles that `ctl db role ls` lists"))
        })
    }

    /// Creates or updates the extension on this shard, with its restrictions in one transaction.
    pub async fn install(&self, database: &str, shard: u32) -> Result<(), Failure> {
        let is_current = "SELECT installed_version = default_version FROM pg_available_extensions \
                          WHERE name = 'citus' AND installed_version IS NOT NULL";
        let app = quoted(database, '"');
        let create = match self.first(is_current).await?.as_deref() {
            Some("t") => return Ok(()),
            Some(_) => "ALTER EXTENSION citus UPDATE".to_owned(),
            None if shard == 0 => format!("CREATE EXTENSION citus; {}", expression_guard()),
            // Copying a reference table writes to this catalog on workers, with the caller's role.
            None => format!(
                "CREATE EXTENSION citus; GRANT INSERT, UPDATE ON pg_dist_placement TO {app}"
            ),
        };
        // The app can set the database's search path. Citus copies reference tables as the
        // superuser. The revoked functions connect to any address as the servers' system user.
        // Citus 13.6 validates the functions that it copies, whose tables a worker may lack.
        self.execute(&format!(
            "SET LOCAL citus.enable_ddl_propagation = off;
             {create};
             ALTER ROLE {SUPERUSER} IN DATABASE {app} SET search_path = pg_catalog;
             ALTER ROLE {SUPERUSER} IN DATABASE {app} SET standard_conforming_strings = on;
             ALTER ROLE {SUPERUSER} IN DATABASE {app} SET check_function_bodies = off;
             ALTER FUNCTION citus_copy_shard_placement(bigint, int, int, citus.shard_transfer_mode)
                 SET role = {app};
             REVOKE ALL ON FUNCTION master_run_on_worker, citus_check_connection_to_node
                 FROM PUBLIC"
        ))
        .await
    }

    /// On the coordinator: makes a shard known to Citus.
    pub async fn register(&self, shard: u32) -> Result<(), Failure> {
        if self.is_registered(shard).await? {
            return Ok(());
        }
        let add = if shard == 0 { "citus_set_coordinator_host" } else { "citus_add_node" };
        let address = address(shard);
        self.execute(&format!(
            "SELECT {add}({address});
             SELECT citus_set_node_property({address}, 'shouldhaveshards', true)"
        ))
        .await
    }

    /// On the registered coordinator: includes undistributed tables in two-phase commits, and
    /// protects their identity sequences.
    pub async fn enable_two_phase_commit(&self) -> Result<(), Failure> {
        for (trigger, script) in [
            ("rung_new_tables", include_str!("two_phase.sql")),
            ("rung_identities", include_str!("identities.sql")),
        ] {
            let is_installed =
                format!("SELECT 1 FROM pg_event_trigger WHERE evtname = '{trigger}'");
            if self.first(&is_installed).await?.is_none() {
                self.execute(script).await?;
            }
        }
        self.execute("GRANT DELETE ON information_schema.rung_two_phase TO PUBLIC").await?;
        let tables = "SELECT oid FROM pg_class \
                      WHERE relkind IN ('r', 'p') AND citus.rung_needs_trigger(oid)";
        let tables = self.rows(tables).await?.concat();
        // Locking one table at a time cannot deadlock with a client.
        for oid in tables {
            self.execute(&format!("SELECT citus.rung_add_trigger('{oid}')")).await?;
        }
        Ok(())
    }

    /// On the coordinator: lets the app make its distributed tables ordinary.
    pub async fn allow_conversions(&self, database: &str) -> Result<(), Failure> {
        let (create, app) = (include_str!("unmark.sql"), quoted(database, '"'));
        self.execute(&format!(
            "{create} GRANT EXECUTE ON FUNCTION information_schema.rung_unmark TO {app}"
        ))
        .await
    }

    /// On the coordinator: stops a shard from getting further rows.
    pub async fn dedicate(&self, shard: u32) -> Result<(), Failure> {
        let address = address(shard);
        self.execute(&format!(
            "SELECT citus_set_node_property({address}, 'shouldhaveshards', false)"
        ))
        .await
    }

    /// On the coordinator: removes a shard from Citus, which refuses if it has rows.
    pub async fn unregister(&self, shard: u32) -> Result<(), Failure> {
        if self.is_registered(shard).await? {
            self.execute("CALL citus_cleanup_orphaned_resources()").await?;
            self.execute(&format!("SELECT citus_remove_node({})", address(shard))).await?;
        }
        Ok(())
    }

    /// Returns when everything that this session has read is on a majority of the replicas.
    pub async fn wait_for_majority(&self) -> Result<(), Failure> {
        self.execute("SELECT pg_logical_emit_message(true, 'rung', 'shards')").await?;
        // A wait that a shutdown interrupts only warns, but the session then ends.
        self.execute("SELECT 1").await
    }

    pub async fn is_registered(&self, shard: u32) -> Result<bool, Failure> {
        let query = format!("SELECT 1 FROM pg_dist_node WHERE nodeport = {}", FIRST_PORT + shard);
        Ok(self.first(&query).await?.is_some())
    }
}

/// An event trigger that rejects [`UNSAFE_EXPRESSIONS`]. As a part of the extension, it is not
/// dumped. The last statement fires it for the existing definitions.
fn expression_guard() -> String {
    let (detail, hint) = (literal(UNSAFE_DETAIL), literal(UNSAFE_HINT));
    format!(
        "CREATE FUNCTION citus.rung_guard() RETURNS event_trigger LANGUAGE plpgsql
         SET search_path = pg_catalog, pg_temp SET jit = off AS $$
         DECLARE problem text := ({UNSAFE_EXPRESSIONS});
         BEGIN
             IF problem IS NOT NULL THEN
                 RAISE feature_not_supported USING MESSAGE = problem, DETAIL = {detail}, HINT = {hint};
             END IF;
         END $$;
         CREATE EVENT TRIGGER rung_guard ON ddl_command_end EXECUTE FUNCTION citus.rung_guard();
         ALTER EXTENSION citus ADD FUNCTION citus.rung_guard();
         ALTER EXTENSION citus ADD EVENT TRIGGER rung_guard"
    )
}
