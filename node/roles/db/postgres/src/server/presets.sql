-- Keeps the grants of --read-only and --read-write away from relations that bypass a policy.

CREATE VIEW information_schema.rung_bypasses AS WITH RECURSIVE
    protected AS (SELECT oid FROM pg_class WHERE relrowsecurity),
    -- A query applies only the policies of the table that it names.
    children (oid) AS (TABLE protected
        UNION SELECT inhrelid FROM pg_inherits JOIN children ON inhparent = oid),
    parents (oid) AS (TABLE protected
        UNION SELECT inhparent FROM pg_inherits JOIN parents ON inhrelid = oid),
    readers (catalog, oid, bypasses, open_to_owner) AS (
        SELECT tableoid, oid, NOT relrowsecurity, NOT (relrowsecurity AND relforcerowsecurity)
            OR EXISTS (SELECT FROM pg_policy WHERE polrelid = c.oid AND polroles <> '{0}')
        FROM pg_class c WHERE oid IN (TABLE children UNION TABLE parents)
        -- A function may read any table for a materialized view.
        UNION SELECT tableoid, oid, false, false FROM pg_proc
        WHERE oid >= 16384 AND prolang NOT IN (SELECT oid FROM pg_language WHERE NOT lanpltrusted)
            AND prokind = 'f' AND EXISTS (TABLE protected)
        UNION SELECT v.tableoid, v.oid, leaks, leaks FROM readers
        JOIN pg_depend ON (refclassid, refobjid) = (catalog, readers.oid)
        JOIN pg_rewrite r ON (classid, objid) = (r.tableoid, r.oid) AND ev_type = '1'
        JOIN pg_class v ON v.oid = ev_class AND v.oid <> readers.oid,
        LATERAL (SELECT relkind = 'm' OR open_to_owner
            AND concat(reloptions) !~* 'security_invoker=(t|y|on|1)') _ (leaks))
    SELECT DISTINCT oid FROM readers WHERE bypasses;
GRANT SELECT ON information_schema.rung_bypasses TO PUBLIC;

-- A relation loses those grants only once, so that the owner can grant it on purpose.
CREATE TABLE information_schema.rung_known_bypasses AS TABLE information_schema.rung_bypasses;

CREATE FUNCTION information_schema.rung_withhold() RETURNS event_trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    relation regclass;
    logins text;
BEGIN
    IF (SELECT bool_and(schema_name IS NOT DISTINCT FROM 'pg_temp') FROM pg_event_trigger_ddl_commands())
        OR NOT EXISTS (SELECT FROM pg_class WHERE relrowsecurity) THEN
        RETURN;
    END IF;
    FOR relation IN TABLE information_schema.rung_bypasses
        EXCEPT TABLE information_schema.rung_known_bypasses
    LOOP
        INSERT INTO information_schema.rung_known_bypasses VALUES (relation);
        SELECT string_agg(DISTINCT grantee::regrole::text, ', ') INTO logins
        FROM pg_class, aclexplode(relacl) WHERE oid = relation AND grantee <> relowner
            AND shobj_description(grantee, 'pg_authid') ~ '^rung-(login|role) read-';
        CONTINUE WHEN logins IS NULL;
        EXECUTE format('REVOKE ALL ON %s FROM %s CASCADE', relation, logins);
        RAISE WARNING '% bypasses row-level security, so it is not granted to %', relation, logins
        USING HINT = 'GRANT it if they may see all of its rows.';
    END LOOP;
    -- A relation that was made safe is checked again.
    DELETE FROM information_schema.rung_known_bypasses WHERE ctid IN (
        SELECT ctid FROM information_schema.rung_known_bypasses
        WHERE oid NOT IN (TABLE information_schema.rung_bypasses) FOR UPDATE SKIP LOCKED);
END $$;

CREATE EVENT TRIGGER rung_withhold ON ddl_command_end WHEN TAG IN ('CREATE SCHEMA', 'CREATE TABLE',
    'ALTER TABLE', 'CREATE VIEW', 'ALTER VIEW', 'CREATE MATERIALIZED VIEW', 'CREATE FOREIGN TABLE',
    'ALTER FOREIGN TABLE', 'CREATE POLICY', 'ALTER POLICY')
EXECUTE FUNCTION information_schema.rung_withhold();
-- The members of an extension are not dumped.
ALTER EXTENSION plpgsql ADD EVENT TRIGGER rung_withhold;
