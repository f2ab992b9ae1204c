-- The populated materialized views, each after those that it reads.
WITH RECURSIVE uses (oid, depth) AS (
    SELECT oid, 0 FROM pg_class WHERE relkind = 'm'
    UNION
    SELECT ev_class, depth + 1 FROM uses
    JOIN pg_depend ON refobjid = uses.oid AND refclassid = 'pg_class'::regclass
    JOIN pg_rewrite r ON r.oid = objid AND classid = 'pg_rewrite'::regclass
    WHERE ev_class <> uses.oid AND depth < 100
)
SELECT oid::regclass FROM uses JOIN pg_class USING (oid) WHERE relkind = 'm' AND relispopulated
GROUP BY oid ORDER BY max(depth)
