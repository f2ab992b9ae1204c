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

ALTER EXTENSION plpgsql DROP EVENT TRIGGER rung_import_guard;
DROP FUNCTION information_schema.rung_import_guard CASCADE;
DROP TABLE information_schema.rung_import_triggers, information_schema.rung_import_schema;
DROP OWNED BY rung_import;
DROP ROLE rung_import;
