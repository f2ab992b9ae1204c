-- The app's tables, as `Table` in schema.rs. This needs no Citus.
SELECT * FROM (
SELECT c.oid::regclass::text AS name, c.oid, relname AS unqualified, quote_ident(nspname) AS schema,
    ARRAY(SELECT json_build_object('name', attname, 'type_name', atttypid::regtype::text)
          FROM pg_attribute
          WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
          ORDER BY attnum) AS columns,
    ARRAY(SELECT json_build_object(
              'name', coalesce(quote_ident(conname), indexrelid::regclass::text),
              'is_constraint', conname IS NOT NULL,
              'definition', coalesce(pg_get_constraintdef(k.oid), pg_get_indexdef(indexrelid)),
              'columns', ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid
                               AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])))
          FROM pg_index LEFT JOIN pg_constraint k
              ON conrelid = c.oid AND conindid = indexrelid AND contype <> 'f'
          WHERE indrelid = c.oid AND (indisunique OR indisexclusion)) AS unique_keys,
    ARRAY(SELECT json_build_object(
              'name', quote_ident(conname), 'target', confrelid::regclass::text,
              'definition', pg_get_constraintdef(k.oid),
              'changes_columns', confupdtype IN ('c', 'n', 'd') OR confdeltype IN ('n', 'd'),
              'safe_options', concat(CASE confupdtype WHEN 'r' THEN ' ON UPDATE RESTRICT' END,
                  ' ON DELETE ' || CASE confdeltype WHEN 'c' THEN 'CASCADE' WHEN 'r' THEN 'RESTRICT' END,
                  CASE WHEN condeferrable THEN ' DEFERRABLE' END,
                  CASE WHEN condeferred THEN ' INITIALLY DEFERRED' END,
                  CASE WHEN NOT convalidated THEN ' NOT VALID' END),
              'columns', ARRAY(SELECT json_build_array(a.attname, b.attname)
                               FROM unnest(conkey, confkey) pair (own, other)
                               JOIN pg_attribute a ON (a.attrelid, a.attnum) = (conrelid, own)
                               JOIN pg_attribute b ON (b.attrelid, b.attnum) = (confrelid, other)))
          FROM pg_constraint k
          WHERE conrelid = c.oid AND contype = 'f' AND conparentid = 0) AS foreign_keys,
    ARRAY(SELECT json_build_array(format('%s has the trigger %I', c.oid::regclass, tgname),
              format('DROP TRIGGER %I ON %s', tgname, c.oid::regclass))
          FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal
          UNION ALL
          SELECT json_build_array(format('%s inherits from %s', inhrelid::regclass, inhparent::regclass),
              format('ALTER TABLE %s NO INHERIT %s', inhrelid::regclass, inhparent::regclass))
          FROM pg_inherits WHERE c.oid IN (inhrelid, inhparent) AND relkind = 'r') AS obstacles
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p') AND NOT relispartition AND relpersistence <> 't'
    AND pg_get_userbyid(relowner) = current_database()
ORDER BY 1 OFFSET 0
) tables
-- A table that was dropped meanwhile, such as a moved shard, has null definitions. The offset
-- makes this check follow them.
WHERE pg_table_is_visible(oid) IS NOT NULL
