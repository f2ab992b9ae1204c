//! Rebuilds the indexes whose sort order may differ from that on the machine of the backup.

use crate::Problem;
use crate::server::sql::Admin;

/// One statement for each affected index. The C library reports no version for `C.UTF-8`, although
/// its order has changed. An expression or a predicate may use the default collation (OID 100)
/// without a recorded dependency.
const REINDEX: &str = "
    WITH changed AS (
        SELECT oid FROM pg_collation
        WHERE collversion <> pg_collation_actual_version(oid)
            OR collprovider = 'c' AND collcollate ILIKE 'C.%'
        UNION SELECT 100::oid FROM pg_database
        WHERE datname = current_database()
            AND (datcollversion <> pg_database_collation_actual_version(oid)
                OR datlocprovider = 'c' AND datcollate ILIKE 'C.%'))
    SELECT format('REINDEX INDEX %s.%I', relnamespace::regnamespace, relname)
    FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
    WHERE relkind = 'i' AND relpersistence = 'p' AND indisvalid AND (
        indcollation::oid[] && ARRAY(TABLE changed)
        OR (indexprs IS NOT NULL OR indpred IS NOT NULL) AND 100::oid IN (TABLE changed)
        OR EXISTS (
            SELECT FROM pg_depend
            LEFT JOIN pg_attribute ON refclassid = 'pg_class'::regclass
                AND attrelid = refobjid AND attnum = refobjsubid
            WHERE classid = 'pg_class'::regclass AND objid = indexrelid
                AND (attcollation IN (TABLE changed)
                    OR refclassid = 'pg_collation'::regclass AND refobjid IN (TABLE changed))))";

const RECORD_VERSIONS: &str = "
    SELECT format('ALTER COLLATION %s.%I REFRESH VERSION', collnamespace::regnamespace, collname)
    FROM pg_collation WHERE collversion <> pg_collation_actual_version(oid)
        AND collencoding IN (-1, pg_char_to_encoding('UTF8'))
    UNION ALL SELECT format('ALTER DATABASE %I REFRESH COLLATION VERSION', datname)
    FROM pg_database WHERE datcollversion <> pg_database_collation_actual_version(oid)";

/// Functions in index expressions may rely on the app's search path.
const USE_APP_SEARCH_PATH: &str = r#"
    SELECT set_config('search_path', coalesce((
        SELECT substring(setting FROM '=(.*)')
        FROM pg_db_role_setting, unnest(setconfig) setting, pg_database d
        WHERE datname = current_database() AND setdatabase IN (0, d.oid) AND setrole IN (0, datdba)
            AND starts_with(setting, 'search_path=')
        ORDER BY setrole DESC, setdatabase DESC LIMIT 1), '"$user", public'), false)"#;

/// From version 17 on, `REINDEX` ignores the session's search path, but not a function's own.
const INDEX_FUNCTIONS: &str = "
    SELECT DISTINCT p.oid::regprocedure FROM pg_index
    JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = indexrelid
    JOIN pg_proc p ON refclassid = 'pg_proc'::regclass AND refobjid = p.oid
    WHERE current_setting('server_version_num')::int >= 170000 AND NOT EXISTS (
        SELECT FROM unnest(proconfig) setting WHERE starts_with(setting, 'search_path='))";

/// `admin` is connected to the app's database. `REINDEX` runs functions as the table's owner, and
/// no statement under the app's search path has an unqualified name.
pub(super) async fn refresh(admin: &Admin) -> Result<(), Problem> {
    let (indexes, versions) = (admin.rows(REINDEX).await?, admin.rows(RECORD_VERSIONS).await?);
    let functions = admin.rows(INDEX_FUNCTIONS).await?.concat();
    let alter =
        |how| Vec::from_iter(functions.iter().map(|it| format!("ALTER FUNCTION {it} {how}")));
    let (set, reset) = (alter("SET search_path FROM CURRENT"), alter("RESET search_path"));
    admin.ask(USE_APP_SEARCH_PATH).await?;
    admin.ask("SET citus.enable_ddl_propagation = off").await?;
    for statement in &[set, indexes.concat(), reset, versions.concat()].concat() {
        admin.ask_long(statement).await.map_err(|problem| problem.context(statement))?;
    }
    admin.ask("SET search_path = pg_catalog; RESET citus.enable_ddl_propagation").await.map(drop)
}
