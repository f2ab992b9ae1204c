-- The obstacles to following and fencing this database, as findings.
WITH db AS (
    SELECT * FROM pg_database WHERE datname = current_database()
), me AS (
    SELECT * FROM pg_roles WHERE rolname = current_user
), tables AS (
    SELECT c.*, c.oid::regclass::text AS name, (
        SELECT indkey::int2[] FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indimmediate
        AND CASE relreplident WHEN 'i' THEN indisreplident ELSE indisprimary AND relreplident <> 'n' END
    ) AS key
    FROM pg_class c WHERE c.oid IN (:tables)
), identities AS (
    SELECT name, key, attgenerated, atttypid FROM tables JOIN pg_attribute ON attrelid = oid
    WHERE attnum > 0 AND NOT attisdropped AND (relreplident = 'f' OR attnum = ANY (key))
), findings (kind, message, next, subject) AS (
    SELECT 'server', 'the source is a standby', 'connect to its primary, or use --plain', NULL::text
    WHERE pg_is_in_recovery()
    UNION ALL
    SELECT 'server', 'the source does not have wal_level = logical',
        'set it and restart the source, or stop its writers and use --plain', NULL
    WHERE current_setting('wal_level') <> 'logical'
    UNION ALL
    SELECT 'server', 'the source has no free replication slot',
        'drop an unused one, or raise max_replication_slots', NULL
    FROM pg_replication_slots HAVING count(*) >= current_setting('max_replication_slots')::int
    UNION ALL
    SELECT 'server', 'the copy would become a synchronous standby, for which the source''s commits wait',
        'list its standbys by name in synchronous_standby_names, or use --plain', NULL
    WHERE current_setting('synchronous_standby_names') ~* '\*|\mrung_import\M'
    UNION ALL
    SELECT 'unlimited-wal', 'a stalled import could fill the disk of the source with WAL',
        'set max_slot_wal_keep_size there, or use --accept-unlimited-wal', NULL
    WHERE current_setting('max_slot_wal_keep_size') = '-1'
    UNION ALL
    SELECT 'login', 'the login must own these, to publish the tables and to fence the database',
        format('run GRANT %s TO %I, or leave out a provider''s schema with --exclude-schema', owner::regrole, current_user), name
    FROM (SELECT relowner, name FROM tables UNION ALL SELECT datdba, 'the database' FROM db) o (owner, name)
    WHERE NOT pg_has_role(owner, 'USAGE')
    UNION ALL
    SELECT 'login', 'the login cannot create a publication',
        format('run GRANT CREATE ON DATABASE %I TO %I', datname, current_user), NULL
    FROM db WHERE NOT has_database_privilege(oid, 'CREATE')
    UNION ALL
    SELECT 'login', 'the login cannot close the sessions of these roles',
        format('run GRANT pg_signal_backend TO %I', current_user), rolname::text
    FROM db, pg_stat_activity JOIN pg_roles r ON r.oid = usesysid
    WHERE datid = db.oid AND NOT rolsuper AND NOT pg_has_role(r.oid, 'USAGE')
    AND NOT pg_has_role('pg_signal_backend', 'USAGE')
    UNION ALL
    SELECT 'advice', 'the fence cannot lock out the import''s own login, which the app may use too',
        'give the import a login of its own, or stop such clients before the finish', NULL
    FROM me WHERE rolsuper OR oid IN (SELECT relowner FROM tables)
    UNION ALL
    SELECT 'identity', 'once published, these tables would reject UPDATE and DELETE on the source',
        'add a primary key that is not deferrable, or run ALTER TABLE ... REPLICA IDENTITY FULL', name
    FROM tables WHERE key IS NULL AND relreplident <> 'f'
    UNION ALL
    SELECT 'identity', 'the replica identity of these tables has a generated column',
        'use a primary key or REPLICA IDENTITY USING INDEX without it', name
    FROM identities WHERE attgenerated <> ''
    UNION ALL
    SELECT 'identity', 'these tables have no key, and a column without equality, such as json',
        'add a primary key', name
    FROM identities JOIN pg_type t ON t.oid = atttypid
    WHERE key IS NULL AND ARRAY[t.oid, typelem, typbasetype]::regtype[]
        && '{json,jsonpath,xml,point,line,lseg,box,path,polygon,circle}'
    UNION ALL
    SELECT 'identity', 'these tables are partitioned by the hash of an enum, which differs on each server',
        'stop the writers, and use --plain', partrelid::regclass::text
    FROM pg_partitioned_table, unnest(partattrs::int2[], partclass::oid[]) k (number, class)
    WHERE partstrat = 'h' AND partrelid IN (:relations) AND (
        class IN (SELECT oid FROM pg_opclass WHERE opcname = 'enum_ops') OR EXISTS (
            SELECT FROM pg_attribute JOIN pg_type t ON t.oid = atttypid JOIN pg_enum ON enumtypid = typelem
            WHERE attrelid = partrelid AND attnum = number))
    UNION ALL
    SELECT 'unreplicated', 'later changes of unlogged tables are not replicated',
        'run ALTER TABLE ... SET LOGGED, or use --plain or --accept-data-loss', oid::regclass::text
    FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u' AND relnamespace NOT IN (:excluded)
    UNION ALL
    SELECT 'unreplicated', 'later changes of large objects are not replicated',
        'move them into bytea columns, or use --plain or --accept-data-loss', NULL
    WHERE EXISTS (SELECT FROM pg_largeobject_metadata)
    UNION ALL
    SELECT 'unreplicated', 'later changes of the tables of extensions are not replicated',
        'use --plain or --accept-data-loss', extname::text
    FROM pg_extension JOIN pg_class c ON c.oid = ANY (extconfig)
    WHERE extname NOT IN ('postgis', 'pg_cron') AND relnamespace NOT IN (:excluded)
)
SELECT * FROM findings
