-- Gives the schema a version that is cheap to read: the sum of the tokens. A transaction replaces
-- the rows that no other has locked, so concurrent DDL never waits here.

-- Dumps and ORMs ignore this schema.
CREATE TABLE information_schema.rung_schema (writer xid8, token int4);
GRANT SELECT ON information_schema.rung_schema TO PUBLIC;

CREATE FUNCTION information_schema.rung_schema_changed() RETURNS event_trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    fresh int4 := uuid_hash(gen_random_uuid());
    unlocked tid[];
BEGIN
    -- Apps run these all the time, and they hide no code behind a name.
    IF TG_TAG IN ('REFRESH MATERIALIZED VIEW', 'REINDEX', 'DROP TABLE', 'DROP INDEX')
        OR (SELECT bool_and(schema_name IS NOT DISTINCT FROM 'pg_temp'
                AND object_type IN ('table', 'index', 'sequence'))
            FROM pg_event_trigger_ddl_commands()) THEN
        RETURN;
    END IF;
    -- At higher levels, reading the table could cause a serialization failure.
    IF current_setting('transaction_isolation') = 'read committed' THEN
        IF EXISTS (SELECT FROM information_schema.rung_schema WHERE writer = pg_current_xact_id()) THEN
            RETURN;
        END IF;
        unlocked := ARRAY(SELECT ctid FROM information_schema.rung_schema FOR UPDATE SKIP LOCKED);
        DELETE FROM information_schema.rung_schema WHERE ctid = ANY (unlocked[2:]);
        UPDATE information_schema.rung_schema SET writer = pg_current_xact_id(), token = fresh
        WHERE ctid = unlocked[1];
    END IF;
    IF unlocked[1] IS NULL THEN
        INSERT INTO information_schema.rung_schema VALUES (pg_current_xact_id(), fresh);
    END IF;
END $$;

-- Aborts a transaction whose query was canceled on a replica.
CREATE FUNCTION information_schema.rung_cancel(cause text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'canceling statement due to %', cause USING ERRCODE = 'query_canceled';
END $$;

CREATE EVENT TRIGGER rung_schema_changed ON ddl_command_end
EXECUTE FUNCTION information_schema.rung_schema_changed();
-- The members of an extension are not dumped.
ALTER EXTENSION plpgsql ADD EVENT TRIGGER rung_schema_changed;
