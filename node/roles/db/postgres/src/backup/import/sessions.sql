-- The sessions that may write to the copied tables.
SELECT pid, usesysid FROM pg_stat_activity a JOIN pg_roles r ON r.oid = usesysid
WHERE datname = current_database()
AND NOT (usename = current_user AND application_name ~ '^rung_import')
AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = a.pid)
-- A provider's monitors and workers are superusers that the customer cannot disconnect. An app's
-- superuser is the import's login, owns a table, or is `postgres`.
AND NOT (rolsuper AND backend_xid IS NULL AND (application_name ~ '^(pg_cron scheduler|pg_net)'
    OR rolname NOT IN ('postgres', current_user)
    AND r.oid NOT IN (SELECT relowner FROM pg_class WHERE oid IN (:tables))))
