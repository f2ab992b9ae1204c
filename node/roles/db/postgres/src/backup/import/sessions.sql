-- The sessions that may write to the copied tables.
SELECT pid, usesysid FROM pg_stat_activity a JOIN pg_roles r ON r.oid = usesysid
WHERE datname = current_database()
AND NOT (usename = current_user AND application_name ~ '^rung_import')
AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = a.pid)
-- A provider's monitors and workers are superusers that the customer cannot disconnect. Any other
-- superuser may be an app between two transactions.
AND NOT (rolsuper AND backend_xid IS NULL AND (application_name ~ '^(pg_cron scheduler|pg_net)'
    OR rolname ~ '^(rds|supabase_|cloudsql|alloydb|azure|_?aiven|heroku|cloud_admin$)' AND rolname <> current_user
    AND r.oid NOT IN (SELECT relowner FROM pg_class WHERE oid IN (:tables))))
