-- What could still write after the fence, as findings.
SELECT 'writers', 'the fence cannot lock out the sessions of superusers and of the import''s login',
    'close them before the finish, and keep them from reconnecting', format('%s (pid %s)', rolname, pid)
FROM (:sessions) s JOIN pg_roles r ON r.oid = usesysid WHERE pg_has_role(r.oid, current_user, 'USAGE')
UNION ALL
SELECT 'writers', 'the source has prepared transactions', 'commit them or roll them back', gid
FROM pg_prepared_xacts WHERE database = current_database()
