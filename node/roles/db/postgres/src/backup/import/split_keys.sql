-- A publication omits a partitioned table from a TRUNCATE, and lists only its partitions. The copy
-- would reject that TRUNCATE if the table had a foreign key to one of the others. So until
-- unsubscribe.sql restores such a key, each partition has its own.
ALTER TABLE information_schema.rung_import_schema ADD IF NOT EXISTS restore_keys text;

DO $$ DECLARE key record; BEGIN
    FOR key IN
        SELECT conrelid::regclass AS parent, conname, pg_get_constraintdef(k.oid) AS definition,
            obj_description(k.oid, 'pg_constraint') AS comment, ARRAY(
                WITH RECURSIVE inherited AS (SELECT k.* UNION ALL SELECT x.* FROM pg_constraint x
                    JOIN inherited i ON x.conparentid = i.oid AND x.confrelid = i.confrelid)
                SELECT i FROM (SELECT ARRAY[conrelid::regclass::text, conname::text] FROM inherited
                    JOIN pg_class p ON p.oid = conrelid WHERE relkind = 'r') leaf (i)
            ) AS leaves
        FROM pg_constraint k JOIN pg_class c ON c.oid = conrelid
        WHERE contype = 'f' AND conparentid = 0 AND convalidated AND relkind = 'p'
    LOOP
        UPDATE information_schema.rung_import_schema SET restore_keys = concat(restore_keys) || format(
            'ALTER TABLE %1$s ADD CONSTRAINT %2$I %3$s; COMMENT ON CONSTRAINT %2$I ON %1$s IS %4$L;',
            key.parent, key.conname, key.definition, key.comment);
        EXECUTE format('ALTER TABLE %s DROP CONSTRAINT %I', key.parent, key.conname);
        FOR n IN 1 .. cardinality(key.leaves) / 2 LOOP
            EXECUTE format('ALTER TABLE %s ADD CONSTRAINT %I %s NOT VALID', key.leaves[n][1], key.leaves[n][2], key.definition);
            -- The rows were valid a moment ago, and a scan could run the source's casts as a superuser.
            UPDATE pg_constraint SET convalidated = true WHERE contype = 'f'
                AND conrelid = key.leaves[n][1]::regclass AND xmin = pg_current_xact_id()::xid;
        END LOOP;
    END LOOP;
END $$;
