-- Warns of materialized views whose refresh would be subject to a policy. A function may read any table.
DO $$ DECLARE views text; BEGIN
    WITH RECURSIVE uses (view, reader, catalog, object) AS (
        SELECT oid, relowner, tableoid, oid FROM pg_class WHERE relkind = 'm' AND relispopulated
        UNION SELECT view, relowner, refclassid, refobjid
        FROM uses JOIN pg_class c ON (c.tableoid, c.oid) = (catalog, object)
        JOIN pg_rewrite r ON ev_class = c.oid JOIN pg_depend ON (classid, objid) = (r.tableoid, r.oid))
    SELECT string_agg(DISTINCT view::regclass::text, ', ') INTO views
    FROM uses JOIN pg_class t ON t.oid = object OR catalog = 'pg_proc'::regclass
    WHERE relrowsecurity AND (relforcerowsecurity OR relowner <> reader);
    IF views IS NOT NULL THEN
        RAISE INFO 'rung-warning these materialized views were filled without row-level security, '
            'and may hold rows that a policy hid until you refresh them: %', left(views, 1000);
    END IF;
END $$;
