-- Citus does not notice writes to undistributed tables, so it commits a transaction on such a table
-- and one other shard in one phase. A trigger therefore also writes an empty table that Citus
-- manages. Letting Citus manage the app's tables would restrict their DDL, and change the names
-- that their triggers and constraint violations report.

-- Dumps and ORMs ignore this schema.
CREATE TABLE information_schema.rung_two_phase (unused int);
SELECT citus_add_local_table_to_metadata('information_schema.rung_two_phase');
SET LOCAL citus.enable_ddl_propagation = off;

CREATE FUNCTION citus.rung_two_phase() RETURNS trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- A foreign key to a reference table turns a table into a shard, with its triggers.
    IF NOT relation_is_a_known_shard(TG_RELID) THEN
        DELETE FROM information_schema.rung_two_phase;
    END IF;
    RETURN NULL;
END $$;

CREATE FUNCTION citus.rung_needs_trigger(target oid) RETURNS boolean LANGUAGE sql
SET search_path = pg_catalog, pg_temp AS $$
    SELECT relkind IN ('r', 'p') AND relpersistence <> 't'
        AND pg_get_userbyid(relowner) = current_database() AND NOT relation_is_a_known_shard(target)
        AND NOT EXISTS (SELECT FROM pg_dist_partition WHERE logicalrelid = target)
        AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = target AND tgname = 'rung_two_phase')
    FROM pg_class WHERE oid = target
$$;

-- An internal trigger is not dumped, and does not prevent Citus from distributing the table.
CREATE FUNCTION citus.rung_add_trigger(target oid) RETURNS void LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF citus.rung_needs_trigger(target) THEN
        EXECUTE format('CREATE TRIGGER rung_two_phase BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE
            ON %s EXECUTE FUNCTION citus.rung_two_phase()', target::regclass);
        UPDATE pg_trigger SET tgisinternal = true WHERE tgrelid = target AND tgname = 'rung_two_phase';
    END IF;
END $$;

CREATE FUNCTION citus.rung_new_tables() RETURNS event_trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Citus's own connections create shards that are not yet in its catalog.
    IF current_setting('application_name') !~ '^citus_(internal|rebalancer) gpid=' THEN
        PERFORM citus.rung_add_trigger(objid) FROM pg_event_trigger_ddl_commands()
        WHERE object_type = 'table';
    END IF;
END $$;

CREATE EVENT TRIGGER rung_new_tables ON ddl_command_end
WHEN TAG IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'CREATE SCHEMA')
EXECUTE FUNCTION citus.rung_new_tables();

ALTER EXTENSION citus ADD FUNCTION citus.rung_two_phase;
ALTER EXTENSION citus ADD FUNCTION citus.rung_needs_trigger;
ALTER EXTENSION citus ADD FUNCTION citus.rung_add_trigger;
ALTER EXTENSION citus ADD FUNCTION citus.rung_new_tables;
ALTER EXTENSION citus ADD EVENT TRIGGER rung_new_tables;
