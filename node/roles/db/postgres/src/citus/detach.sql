-- What must not act while the rows of the tables $1 are copied: pairs of statements that suspend
-- and restore it.
WITH scope AS (
    SELECT coalesce(relid, root) AS id FROM unnest($1) root LEFT JOIN pg_partition_tree(root) ON true)
SELECT format('ALTER TABLE %s %s', id, suspend), format('ALTER TABLE %s %s', id, restore) FROM (
    SELECT conrelid::regclass, format('DROP CONSTRAINT %I', conname),
        format('ADD CONSTRAINT %I %s', conname, pg_get_constraintdef(oid))
    FROM pg_constraint WHERE (contype = 'f' OR NOT convalidated) AND conislocal AND conparentid = 0
        AND (conrelid IN (TABLE scope) OR confrelid IN (TABLE scope))
    UNION ALL SELECT id, 'NO FORCE ROW LEVEL SECURITY', 'FORCE ROW LEVEL SECURITY'
    FROM scope JOIN pg_class ON oid = id WHERE relforcerowsecurity
) pairs (id, suspend, restore)
