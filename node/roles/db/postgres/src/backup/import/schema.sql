-- A hash of each object's definition. It reads only catalogs, so it locks no table of the app,
-- and it omits what VACUUM FULL, TRUNCATE and REINDEX change.
WITH relations AS (
    SELECT * FROM pg_class WHERE oid IN (:relations) AND relkind NOT IN ('i', 'I', 't')
), schemas AS (
    SELECT * FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'
    AND oid NOT IN (:excluded)
), parts (relation, part) AS (
    SELECT oid, (oid, relowner, relacl, relpersistence, relreplident, relrowsecurity,
        relforcerowsecurity, relpartbound, reloptions)::text FROM relations
    UNION ALL SELECT attrelid, (attnum, attname, atttypid, atttypmod, attnotnull, attidentity,
        attgenerated, attcollation, attacl)::text FROM pg_attribute WHERE attnum > 0 AND attrelid >= 16384
    UNION ALL SELECT adrelid, (adnum, adbin)::text FROM pg_attrdef
    UNION ALL SELECT conrelid, (to_jsonb(x) - 'conindid')::text FROM pg_constraint x WHERE oid >= 16384
    UNION ALL SELECT indrelid, (indexrelid::regclass, indkey, indclass, indoption, indisunique,
        indisreplident, regexp_replace((indexprs, indpred)::text, ':location -?\d+', '', 'g'))::text
        FROM pg_index WHERE indisvalid
    UNION ALL SELECT ev_class, x::text FROM pg_rewrite x WHERE oid >= 16384
    UNION ALL SELECT tgrelid, (to_jsonb(x) - 'oid' - 'tgconstrindid')::text FROM pg_trigger x
    UNION ALL SELECT polrelid, x::text FROM pg_policy x
    UNION ALL SELECT seqrelid, x::text FROM pg_sequence x
    UNION ALL SELECT inhrelid, x::text FROM pg_inherits x
    UNION ALL SELECT stxrelid, x::text FROM pg_statistic_ext x
    UNION ALL SELECT prrelid, x::text FROM pg_publication_rel x JOIN pg_publication p ON p.oid = prpubid
        WHERE pubname = current_setting('rung.import')
), objects (name, relation, part) AS (
    SELECT relation::regclass::text, relation, part FROM parts JOIN relations ON oid = relation
    UNION ALL SELECT 'function ' || oid::regprocedure, 0, (to_jsonb(x) - 'oid')::text FROM pg_proc x
        WHERE pronamespace IN (SELECT oid FROM schemas)
    UNION ALL SELECT 'type ' || oid::regtype, 0, x::text FROM pg_type x
        WHERE typnamespace IN (SELECT oid FROM schemas) AND typtype <> 'c' AND typarray <> 0
    UNION ALL SELECT 'type ' || enumtypid::regtype, 0, x::text FROM pg_enum x
        WHERE enumtypid IN (SELECT oid FROM pg_type WHERE typnamespace NOT IN (:excluded))
    UNION ALL SELECT 'type ' || contypid::regtype, 0, x::text FROM pg_constraint x WHERE contypid >= 16384
        AND connamespace NOT IN (:excluded)
    UNION ALL SELECT 'schema ' || nspname, 0, x::text FROM schemas x
    UNION ALL SELECT 'extension ' || extname, 0, extversion FROM pg_extension
    UNION ALL SELECT 'default privileges', 0, x::text FROM pg_default_acl x WHERE defaclnamespace NOT IN (:excluded)
    UNION ALL SELECT 'large objects', 0, '' WHERE EXISTS (SELECT FROM pg_largeobject_metadata)
    UNION ALL SELECT 'the publication', 0, (oid, xmin)::text FROM pg_publication
        WHERE pubname = current_setting('rung.import')
    UNION ALL SELECT pg_describe_object(classid, objid, 0), 0, objid::text FROM pg_depend
        WHERE refclassid = 'pg_namespace'::regclass AND refobjid IN (SELECT oid FROM schemas)
        AND classid = ANY ('{pg_collation,pg_operator,pg_opclass,pg_ts_config,pg_ts_dict}'::regclass[])
)
SELECT name, encode(substr(sha256(convert_to(string_agg(part, '' ORDER BY part COLLATE "C"), 'UTF8')), 1, 12), 'hex') AS definition,
    (SELECT relfilenode::int8 FROM pg_class WHERE oid = relation AND relkind = 'r') AS file,
    (SELECT sum(xmin::text::int8) FROM pg_attribute WHERE attrelid = relation) AS columns,
    EXISTS (SELECT FROM pg_attribute WHERE attrelid = relation AND atthasmissing) AS has_missing
FROM objects GROUP BY name, relation
