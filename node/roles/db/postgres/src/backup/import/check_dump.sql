-- The obstacles to a complete dump, as findings.
SELECT 'login', 'the login cannot read these',
    'grant it the role of their owner, or leave out a provider''s schema with --exclude-schema', oid::regclass::text
FROM pg_class WHERE oid IN (:relations) AND relkind IN ('r', 'p', 'S')
AND NOT (has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE'))
UNION ALL
SELECT 'login', 'row-level security hides rows of these tables from the login',
    format('run ALTER ROLE %I BYPASSRLS', current_user), oid::regclass::text
FROM pg_class WHERE oid IN (:relations) AND relrowsecurity AND row_security_active(oid)
UNION ALL
SELECT 'advice', 'the settings of these roles are not copied',
    'repeat their ALTER ROLE ... SET after the import', setrole::regrole::text
FROM pg_db_role_setting WHERE setdatabase = 0 AND setrole IN (:roles)
