-- The statements that make those of the tables $1 ordinary that Citus manages. Their foreign keys
-- and row policies must be suspended.
--
-- `undistribute_table` refuses identity columns and rebuilds views. Here each table keeps its OID,
-- and so all that depends on it: Citus only drops the shards and its metadata, as for DROP TABLE.
WITH RECURSIVE roots AS (
    SELECT logicalrelid AS root, 'rung_undo.t' || logicalrelid::oid AS copy,
        (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute WHERE attrelid = logicalrelid
             AND attnum > 0 AND NOT attisdropped AND attgenerated = '') AS columns
    FROM pg_dist_partition WHERE logicalrelid = ANY ($1)
), parts AS (
    SELECT coalesce(relid, root) AS id, root FROM roots LEFT JOIN pg_partition_tree(root) ON true
), dependents (class, object) AS (
    SELECT 'pg_class'::regclass::oid, id::oid FROM parts
    UNION SELECT CASE WHEN ev_class IS NULL THEN classid ELSE 'pg_class'::regclass END,
        coalesce(ev_class, objid)
    FROM dependents JOIN pg_depend ON (refclassid, refobjid) = (class, object)
    LEFT JOIN pg_rewrite r ON (classid, objid, '_RETURN') = (r.tableoid, r.oid, rulename)
), actions (id, action, state) AS (
    SELECT id, format('TRIGGER %I', tgname), tgenabled
    FROM parts JOIN pg_trigger ON tgrelid = id WHERE NOT tgisinternal
    UNION ALL SELECT id, format('RULE %I', rulename), ev_enabled
    FROM parts JOIN pg_rewrite ON ev_class = id
), steps (step, statement) AS (
    -- This locks every shard, so the copy waits for transactions that are still prepared there.
    SELECT 1, format('ALTER TABLE %s NO FORCE ROW LEVEL SECURITY', root) FROM roots
    UNION ALL VALUES (2, 'SET LOCAL citus.enable_ddl_propagation = off; CREATE SCHEMA rung_undo')
    UNION ALL SELECT 3, format('CREATE UNLOGGED TABLE %s AS SELECT %s FROM %s', copy, columns, root)
    FROM roots
    UNION ALL VALUES (4, 'SET LOCAL citus.enable_ddl_propagation = on')
    UNION ALL SELECT CASE id WHEN root THEN 5 ELSE 6 END, format($$
        SELECT master_remove_distributed_table_metadata_from_workers(%1$s, '', '');
        SELECT citus_drop_all_shards(%1$s, '', '', %2$L);
        SELECT master_remove_partition_metadata(%1$s, '', '')$$, id::oid, id <> root) FROM parts
    UNION ALL SELECT 7, format('SELECT information_schema.rung_unmark(%s, %s)', class, object)
    FROM dependents JOIN pg_dist_object ON (classid, objid) = (class, object)
    UNION ALL SELECT 7, format('DROP TRIGGER %I ON %s', tgname, id)
    FROM parts JOIN pg_trigger ON tgrelid = id WHERE tgfoid = 'citus_truncate_trigger'::regproc
    UNION ALL SELECT 7, format('ALTER TABLE ONLY %s DISABLE %s', id, action) FROM actions
    UNION ALL SELECT 8, format('TRUNCATE %1$s; INSERT INTO %1$s %2$s OVERRIDING SYSTEM VALUE TABLE %3$s;
        ANALYZE %1$s', root, '(' || columns || ')', copy) FROM roots
    UNION ALL SELECT 9, format('ALTER TABLE ONLY %s ENABLE %s %s', id,
        CASE state WHEN 'A' THEN 'ALWAYS' WHEN 'R' THEN 'REPLICA' END, action)
    FROM actions WHERE state <> 'D'
    UNION ALL VALUES (9, 'DROP SCHEMA rung_undo CASCADE'))
SELECT statement FROM steps WHERE EXISTS (TABLE roots) ORDER BY step
