-- Reverses subscribe.sql, without a connection to the source.
ALTER SUBSCRIPTION rung_import DISABLE;
ALTER SUBSCRIPTION rung_import SET (slot_name = NONE);
DROP SUBSCRIPTION rung_import;

DO $$ DECLARE one text; BEGIN
    FOR one IN
        SELECT format('ALTER TABLE ONLY %s ENABLE %s TRIGGER %I', tgrelid::regclass,
            CASE mode WHEN 'A' THEN 'ALWAYS' ELSE 'REPLICA' END, tgname)
        FROM pg_trigger JOIN information_schema.rung_import_triggers USING (oid)
    LOOP EXECUTE one; END LOOP;
END $$;

-- Reverses split_keys.sql. A restored key adopts those of the partitions without a scan, but with
-- exclusive locks, for which the switch must not wait.
LOCK information_schema.rung_import_schema;
DO $$ DECLARE script text := (SELECT to_jsonb(s) ->> 'restore_keys' FROM information_schema.rung_import_schema s); BEGIN
    IF script IS NULL THEN RETURN; END IF;
    PERFORM pg_terminate_backend(pid) FROM (SELECT DISTINCT pid FROM pg_locks
        JOIN pg_stat_activity USING (pid) JOIN pg_constraint ON relation IN (conrelid, confrelid)
        WHERE contype = 'f' AND datname = current_database() AND usesysid IS NOT NULL AND pid <> pg_backend_pid()) readers;
    EXECUTE script;
END $$;

ALTER EXTENSION plpgsql DROP EVENT TRIGGER rung_import_guard;
DROP FUNCTION information_schema.rung_import_guard CASCADE;
DROP TABLE information_schema.rung_import_triggers, information_schema.rung_import_schema;
DROP OWNED BY rung_import;
DROP ROLE rung_import;
