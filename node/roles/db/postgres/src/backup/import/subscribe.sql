-- Follows CREATE SUBSCRIPTION in its transaction. Dumps ignore what this creates.

-- Constraints and indexes run the source's functions as the subscription's owner. PostgreSQL 15
-- accepts only a superuser as a new owner.
CREATE ROLE rung_import SUPERUSER LOGIN BYPASSRLS;
ALTER SUBSCRIPTION rung_import OWNER TO rung_import;
ALTER ROLE rung_import NOSUPERUSER;
-- Other sessions return their errors to a client instead.
ALTER ROLE rung_import SET log_min_messages = error;

-- These triggers have fired on the source, and would fire again for replicated rows.
CREATE TABLE information_schema.rung_import_triggers AS
SELECT t.oid, tgenabled AS mode FROM pg_trigger t JOIN pg_class c ON c.oid = tgrelid
WHERE tgenabled IN ('A', 'R') AND relkind = 'r';

DO $$ DECLARE one text; BEGIN
    FOR one IN
        SELECT format('GRANT %I TO rung_import', rolname) FROM pg_roles
        WHERE rolname IN (current_database(), 'rung_loader')
        UNION ALL
        SELECT format('ALTER TABLE ONLY %s %s TRIGGER %I', tgrelid::regclass,
            CASE mode WHEN 'A' THEN 'ENABLE' ELSE 'DISABLE' END, tgname)
        FROM pg_trigger JOIN information_schema.rung_import_triggers USING (oid)
    LOOP EXECUTE one; END LOOP;
END $$;

-- Otherwise those functions could connect the subscription to any local server.
CREATE FUNCTION information_schema.rung_import_guard() RETURNS event_trigger LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp AS $$ BEGIN
    IF session_user <> 'rung_node' THEN
        RAISE 'only Rung can change the subscription of an import';
    END IF;
END $$;
CREATE EVENT TRIGGER rung_import_guard ON ddl_command_start
WHEN TAG IN ('ALTER SUBSCRIPTION', 'DROP SUBSCRIPTION')
EXECUTE FUNCTION information_schema.rung_import_guard();
ALTER EVENT TRIGGER rung_import_guard ENABLE ALWAYS;
ALTER EXTENSION plpgsql ADD EVENT TRIGGER rung_import_guard;
