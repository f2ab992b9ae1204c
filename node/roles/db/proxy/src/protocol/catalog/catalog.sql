-- Each row is a usage, a name, its own effects, and a text with what it runs. The functions that
-- print definitions would lock the app's tables, so this reads the stored parse trees instead.
WITH functions AS MATERIALIZED (
    SELECT p.oid, proname, is_readable, CASE
        WHEN p.oid < 16384 THEN (provolatile = 'v' OR proparallel <> 's')::int
        WHEN is_readable OR extname IS NULL AND lanname = 'internal' THEN 1
        WHEN extname ^@ 'citus' THEN CASE prokind WHEN 'p' THEN 17 ELSE 1 END
        WHEN prokind = 'p' THEN 31
        WHEN extname IS NULL THEN 15
        -- An extension declares what its functions do.
        WHEN provolatile = 'i' THEN 0
        WHEN provolatile = 's' OR proparallel = 's' THEN 1
        WHEN prorettype = 'trigger'::regtype THEN 9
        ELSE 15 END AS effects
    FROM pg_proc p JOIN pg_language l ON l.oid = prolang
    LEFT JOIN pg_depend d ON (classid, objid, deptype) = ('pg_proc'::regclass, p.oid, 'e')
    LEFT JOIN pg_extension e ON e.oid = refobjid,
    CAST(p.oid >= 16384 AND extname IS NULL AND lanname IN ('sql', 'plpgsql') AS boolean) is_readable
), trees (usage, name, tree) AS MATERIALIZED (
    SELECT usage, relname, tree FROM (
        SELECT CASE ev_type WHEN '1' THEN 'any' ELSE 'write' END, ev_class, concat(ev_qual, ev_action)
        FROM pg_rewrite WHERE ev_class >= 16384
            AND ev_class NOT IN (SELECT oid FROM pg_class WHERE relkind = 'm')
        UNION ALL SELECT 'write', ev_class, ':commandType 2 ' || ev_action::text FROM pg_rewrite
        WHERE ev_class >= 16384 AND ev_type = '1'
        UNION ALL SELECT 'any', polrelid, polqual::text FROM pg_policy
        UNION ALL SELECT 'write', polrelid, polwithcheck::text FROM pg_policy
        UNION ALL SELECT 'write', adrelid, adbin::text FROM pg_attrdef
        UNION ALL SELECT 'write', conrelid, conbin::text FROM pg_constraint
        UNION ALL SELECT 'write', indrelid, concat(indexprs, indpred) FROM pg_index
        UNION ALL SELECT 'write', partrelid, partexprs::text FROM pg_partitioned_table
        UNION ALL SELECT 'write', tgrelid, concat(':funcid ', tgfoid, ' ', tgqual) FROM pg_trigger
        WHERE NOT tgisinternal
    ) owned (usage, owner, tree) JOIN pg_class ON oid = owner
    UNION SELECT 'any', proname, concat(prosqlbody, proargdefaults)
    FROM functions JOIN pg_proc USING (oid, proname) WHERE is_readable
    UNION SELECT 'any', typname, concat(conbin, typdefaultbin)
    FROM pg_type t LEFT JOIN pg_constraint ON contypid = t.oid WHERE typtype = 'd' AND t.oid >= 16384
), rung_catalog (usage, name, effects, source) AS (
    SELECT CASE WHEN oid < 16384 THEN 'call' ELSE 'any' END, proname::text, effects,
        CASE WHEN is_readable THEN prosrc END
    FROM functions JOIN pg_proc USING (oid, proname) WHERE effects > 0
    UNION ALL SELECT usage, name, (strpos(tree, '{SQLVALUEFUNCTION') > 0)::int, concat(
        CASE WHEN tree ~ ':commandType [2-5]' THEN 'insert ' END,
        (SELECT string_agg(DISTINCT CASE
            WHEN field ^@ 'relid' THEN (SELECT quote_ident(relname) FROM pg_class WHERE oid = id::oid)
            WHEN field ^@ 'result' THEN (SELECT quote_ident(typname) FROM pg_type WHERE oid = id::oid)
            ELSE (SELECT quote_ident(proname) || '()' FROM pg_proc
                  WHERE oid = id::oid AND proname <> 'set_config') END, ' ')
         FROM string_to_table(tree, ':') field, split_part(field, ' ', 2) id
         WHERE split_part(field, ' ', 1) IN ('funcid', 'opfuncid', 'aggfnoid', 'winfnoid', 'relid', 'resulttype')),
        -- `current_setting` and `set_config`, with the bytes of a constant first argument.
        (SELECT string_agg(format(' %s(%L, 0)', hit[1]::oid::regproc, (
            SELECT string_agg(chr(byte::int), '') FILTER (WHERE place > 4 AND byte::int > 0)
            FROM string_to_table(hit[2], ' ') WITH ORDINALITY bytes (byte, place))), '')
         FROM regexp_matches(tree,
            ':funcid (2077|2078|3294) (?:[^{]*[{]CONST [^[}]*[[] ([-0-9 ]+) ])?', 'g') hit))
    FROM trees WHERE tree <> ''
    UNION ALL SELECT 'any', relname, 1, NULL FROM pg_class
    WHERE relkind IN ('S', 'f') AND relpersistence <> 't' OR relpersistence = 'u'
    UNION ALL SELECT usage, a.relname, 0, CASE usage WHEN 'write' THEN 'insert ' ELSE '' END || quote_ident(b.relname)
    FROM (SELECT unnest('{any,write}'::text[]), inhparent, inhrelid FROM pg_inherits
          UNION SELECT 'write', confrelid, conrelid FROM pg_constraint
          WHERE confupdtype IN ('c', 'n', 'd') OR confdeltype IN ('c', 'n', 'd')
    ) edges (usage, origin, target) JOIN pg_class a ON a.oid = origin JOIN pg_class b ON b.oid = target
    UNION ALL SELECT CASE relkind WHEN 'c' THEN 'any' ELSE 'write' END, relname, 0, quote_ident(typname)
    FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_type t ON t.oid = atttypid
    WHERE atttypid >= 16384
    UNION ALL SELECT 'any', a.typname, 0, quote_ident(b.typname)
    FROM pg_type a JOIN pg_type b ON b.oid = greatest(a.typbasetype, a.typelem) WHERE b.oid >= 16384
    UNION ALL SELECT 'any', proname, 0, concat_ws('() ', aggtransfn, aggmtransfn, aggfinalfn, aggmfinalfn, '')
    FROM pg_aggregate JOIN functions ON oid = aggfnoid WHERE oid >= 16384 AND effects > 0
    -- Casts, and the operators behind keywords such as IN and LIKE, run without being named.
    UNION ALL SELECT CASE WHEN oprname ~ '^(=|<>|[<>]=?|!?~~?[*]?)$' THEN 'all' ELSE 'any' END,
        left(oprname, 2), 1, quote_ident(proname) || '()'
    FROM pg_operator o JOIN functions f ON f.oid = oprcode WHERE effects > 0 AND o.oid >= 16384
    UNION ALL SELECT 'all', '', 1, quote_ident(proname) || '()'
    FROM pg_cast c JOIN functions f ON f.oid = castfunc WHERE effects > 0 AND c.oid >= 16384
    -- A read index may lack an asynchronous commit.
    UNION ALL SELECT 'all', '', 1, NULL FROM pg_proc
    WHERE oid >= 16384 AND strpos(lower(concat(prosrc, proconfig)), 'synchronous_commit') > 0
)
SELECT json_build_array(usage, name, effects::text, coalesce(source, '')) FROM rung_catalog;

-- What sessions on Citus need besides. Citus hides the shards in pg_class.
WITH tables AS MATERIALIZED (
    SELECT c.oid, relname, nspname, relrowsecurity AND relforcerowsecurity AS has_policies
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't'
), names (name, owner) AS (
    SELECT relname, oid FROM tables
    UNION ALL SELECT conname, conrelid FROM pg_constraint
    UNION ALL SELECT relname, indrelid FROM pg_index JOIN pg_class ON oid = indexrelid WHERE indisunique
), rung_catalog (fields) AS (
    SELECT ARRAY['default', split_part(unnest(setconfig), '=', 1)] FROM pg_db_role_setting
    WHERE (setrole = 0 OR pg_get_userbyid(setrole) = session_user)
      AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
    UNION ALL SELECT DISTINCT ARRAY['policies'] FROM tables WHERE has_policies
    UNION ALL SELECT ARRAY['two-phase']
    WHERE has_table_privilege(to_regclass('information_schema.rung_two_phase'), 'DELETE')
    UNION ALL SELECT ARRAY['name', name::text, lpad(to_hex(hashname(name)), 8, '0'),
        CASE WHEN min(relname) = max(relname) THEN min(relname) ELSE '' END,
        CASE WHEN min(nspname) = max(nspname) THEN min(nspname) ELSE '' END]
    FROM names JOIN tables ON oid = owner GROUP BY name
)
SELECT to_json(fields) FROM rung_catalog WHERE EXISTS (SELECT FROM pg_extension WHERE extname = 'citus')
