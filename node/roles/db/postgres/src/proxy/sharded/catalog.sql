-- Each row is a kind and up to four values, separated by zero bytes. The query locks none of the
-- app's tables, and Citus hides the shards in pg_class.
WITH RECURSIVE functions AS (
    SELECT DISTINCT lower(proname) AS name, prokind, lower(concat(prosrc, (
        SELECT string_agg(called[1]::oid::regproc || '()', ' ')
        FROM regexp_matches(prosqlbody::text, ':funcid ([0-9]+)', 'g') called))) AS source FROM pg_proc
    WHERE oid >= 16384 AND pg_get_userbyid(proowner) = current_database()
), setters AS (
    SELECT name, coalesce(found[1], found[2], '*') AS setting FROM functions, regexp_matches(source,
        $re$(?x) \mset_config\s*\((?:\s*'([\w.]+)'\s*,)?
        | (?:^|[;'$]|\m(?:begin|then|else|loop)\M|--[^\n]*\n|\*/)\s*(?:re)?set\s+
          (?:local\s+|session\s+)?(?:"?([\w.]*\w)"?(?=[\s=;]|$))? $re$, 'g') found
    UNION SELECT f.name, setting FROM functions f JOIN setters s ON strpos(source, s.name) > 0
), sources AS (
    SELECT name, source FROM functions
    UNION ALL SELECT DISTINCT lower(relname), lower(called[1]::oid::regproc::text)
    FROM pg_attrdef JOIN pg_class c ON c.oid = adrelid,
        regexp_matches(adbin::text, ':funcid ([0-9]+)', 'g') called
), writers AS (
    SELECT name FROM sources WHERE source ~ $re$(?x) \m(?:lo_(?:creat|from_bytea|put|truncate|unlink)
        | lowrite | execute\M | create\s+(?!\s|temp) | (?:alter|drop|grant|revoke|refresh|comment\s+on)\s) $re$
    UNION SELECT f.name FROM sources f JOIN writers w ON strpos(source, w.name) > 0
        AND source ~ concat($re$(?<!\w)$re$, regexp_replace(w.name, $re$\W$re$, '.', 'g'), $re$(?!\w)$re$)
), tables AS MATERIALIZED (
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
    UNION ALL SELECT ARRAY['writer', name] FROM writers
    UNION ALL SELECT ARRAY['setter', name, setting] FROM setters
    UNION ALL SELECT ARRAY['procedure', name] FROM functions WHERE prokind = 'p'
    GROUP BY name HAVING NOT bool_or(source ~ $re$\m(commit|rollback|call)\M$re$)
    UNION ALL SELECT ARRAY['name', name::text, lpad(to_hex(hashname(name)), 8, '0'),
        CASE WHEN min(relname) = max(relname) THEN min(relname) ELSE '' END,
        CASE WHEN min(nspname) = max(nspname) THEN min(nspname) ELSE '' END]
    FROM names JOIN tables ON oid = owner GROUP BY name
)
SELECT (SELECT string_agg(convert_to(left(field, 201), 'UTF8'), decode('00', 'hex')) FROM unnest(fields) field)
FROM rung_catalog LIMIT 100000
