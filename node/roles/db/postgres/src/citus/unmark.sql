-- A conversion runs as the app, and must tell Citus in its transaction that objects are no longer
-- distributed. Newer releases of Citus reserve that for superusers.
SET LOCAL citus.enable_ddl_propagation = off;

-- Dumps and ORMs ignore this schema.
CREATE OR REPLACE FUNCTION information_schema.rung_unmark(class oid, object oid) RETURNS void
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT citus_unmark_object_distributed(class, object, 0, false)
    FROM pg_shdepend JOIN pg_database d ON d.oid = dbid
    WHERE (classid, objid, deptype) = (class, object, 'o') AND datname = current_database()
        AND pg_get_userbyid(refobjid) = current_database()
$$;
REVOKE ALL ON FUNCTION information_schema.rung_unmark FROM PUBLIC;
