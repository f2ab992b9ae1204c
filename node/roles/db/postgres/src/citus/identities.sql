-- When a migration ties a table to a reference table, Citus rebuilds it and restarts its identity
-- sequences. This trigger advances the new sequences past the existing rows.
SET LOCAL citus.enable_ddl_propagation = off;

CREATE FUNCTION citus.rung_identities() RETURNS event_trigger LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp AS $$
DECLARE it record; used bigint;
BEGIN
    -- During ALTER TABLE, Citus returns no rows for the table itself.
    FOR it IN SELECT attname, s.*, concat(CASE WHEN logicalrelid::text ^@ 'public.' THEN 'public.' END,
            regexp_replace(shard_name(logicalrelid, shardid), '^public[.]', '')) AS shard
        FROM pg_dist_partition p JOIN pg_dist_shard USING (logicalrelid)
        JOIN pg_attribute ON attrelid = logicalrelid AND attidentity <> ''
        JOIN pg_sequence s ON seqrelid = pg_get_serial_sequence(logicalrelid::text, attname)::regclass
        WHERE autoconverted AND age(p.xmin) <= 0 AND current_user = current_database()
    LOOP
        CONTINUE WHEN pg_sequence_last_value(it.seqrelid) IS NOT NULL;
        EXECUTE format('SELECT %s(%I) FROM %s', CASE WHEN it.seqincrement > 0 THEN 'max' ELSE 'min' END,
            it.attname, it.shard) INTO used;
        PERFORM setval(it.seqrelid, used) WHERE used BETWEEN SYMMETRIC it.seqstart
            AND CASE WHEN it.seqincrement > 0 THEN it.seqmax ELSE it.seqmin END;
    END LOOP;
END $$;

CREATE EVENT TRIGGER rung_identities ON ddl_command_end WHEN TAG IN ('ALTER TABLE', 'CREATE TABLE')
EXECUTE FUNCTION citus.rung_identities();

ALTER EXTENSION citus ADD FUNCTION citus.rung_identities;
ALTER EXTENSION citus ADD EVENT TRIGGER rung_identities;
