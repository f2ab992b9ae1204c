-- What must survive a conversion of the tables $1, as `Item` in inventory.rs.
WITH RECURSIVE scope (id) AS (
    SELECT coalesce(relid, root)::oid FROM unnest($1) root LEFT JOIN pg_partition_tree(root) ON true
    UNION SELECT coalesce(ev_class, polrelid, seqrelid)
    FROM scope JOIN pg_depend ON (refclassid, refobjid) = ('pg_class'::regclass, id)
    LEFT JOIN pg_rewrite r ON (classid, objid) = (r.tableoid, r.oid)
    LEFT JOIN pg_policy p ON (classid, objid) = (p.tableoid, p.oid)
    LEFT JOIN pg_sequence ON (classid, objid) = ('pg_class'::regclass, seqrelid))
SELECT item.*, id::int8, name::text AS relation, relkind AS kind, relispopulated AS is_populated
FROM scope JOIN pg_class c ON c.oid = id, CAST(id AS regclass) name, LATERAL (
    SELECT format('the relation %s', name), format('%s', (relkind, relpersistence, relrowsecurity,
        relforcerowsecurity, relreplident, ARRAY(SELECT unnest(reloptions) ORDER BY 1))),
        ARRAY(SELECT format('ALTER TABLE %s SET (%s)', name, unnest(reloptions)))
    UNION ALL SELECT format('the column %s.%I', name, attname), format('%s', (atttypid::regtype,
        atttypmod, attcollation, attnotnull, attidentity, pg_get_expr(adbin, adrelid))), '{}'
    FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE attrelid = id AND attnum > 0 AND NOT attisdropped
    -- Citus narrows the type of a sequence to that of its column, which changes the limits.
    UNION ALL SELECT format('the sequence %s', name), format('%s', (seqincrement, seqcycle)), '{}'
    FROM pg_sequence WHERE seqrelid = id
    UNION ALL SELECT format('the constraint %I on %s', conname, name), pg_get_constraintdef(oid), '{}'
    FROM pg_constraint WHERE conrelid = id AND conparentid = 0 AND contype <> 'n'
    UNION ALL SELECT format('the index %s', indexrelid::regclass), definition, ARRAY[definition]
    FROM pg_index, pg_get_indexdef(indexrelid) definition WHERE indrelid = id AND indisvalid
    UNION ALL SELECT format('the trigger %I on %s', tgname, name),
        concat(pg_get_triggerdef(oid), tgenabled), '{}'
    FROM pg_trigger WHERE tgrelid = id AND NOT tgisinternal
    -- The text of a view changes when it is parsed again, so its sources are compared.
    UNION ALL SELECT format('the rule %I on %s', rulename, name),
        ARRAY(SELECT DISTINCT pg_describe_object(refclassid, refobjid, refobjsubid) FROM pg_depend
              WHERE (classid, objid) = (r.tableoid, r.oid) ORDER BY 1)::text, '{}'
    FROM pg_rewrite r WHERE ev_class = id
    UNION ALL SELECT format('the policy %I on %s', polname, name),
        concat(polcmd, polpermissive, polroles, clauses),
        ARRAY[format('ALTER POLICY %I ON %s %s', polname, name, clauses)]
    FROM pg_policy, concat('USING (' || pg_get_expr(polqual, id) || ')',
        ' WITH CHECK (' || pg_get_expr(polwithcheck, id) || ')') clauses WHERE polrelid = id
    UNION ALL SELECT format('the use of %s by %s', name, p.oid::regprocedure), '',
        ARRAY(SELECT pg_get_functiondef(p.oid) WHERE refobjid = id)
    FROM pg_depend JOIN pg_proc p ON (classid, objid) = (p.tableoid, p.oid)
    WHERE (refclassid, refobjid) IN ((c.tableoid, id), ('pg_type'::regclass, reltype))
    UNION ALL SELECT format('the grants on %s', name), grants::text,
        format('REVOKE ALL ON %s FROM PUBLIC, %s', name, relowner::regrole) || grants
    FROM (SELECT ARRAY(
        SELECT format('GRANT %s %s ON %s TO %s %s', privilege_type, columns, name,
            coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'),
            CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END)
        FROM (SELECT '', coalesce(relacl,
                  acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
              UNION ALL SELECT format('(%I)', attname), attacl FROM pg_attribute
              WHERE attrelid = id AND NOT attisdropped) lists (columns, list), aclexplode(list)
        ORDER BY 1)) sorted (grants)
    UNION ALL SELECT 'the comment on ' || identity, description, ARRAY[format('COMMENT ON %s %s IS %L',
        regexp_replace(type, '.* (column|constraint)$', '\1'), identity, description)]
    FROM (SELECT c.tableoid, id UNION SELECT classid, objid FROM pg_depend
          WHERE (refclassid, refobjid, deptype) = (c.tableoid, id, 'a')) parts (classoid, objoid)
    JOIN pg_description USING (classoid, objoid), pg_identify_object(classoid, objoid, objsubid)
    WHERE identity NOT LIKE 'rung_two_phase on %'
) item (what, definition, repair)
