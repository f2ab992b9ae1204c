-- The statements that fence this database, and those that undo them. The read-only default stops
-- the accidental writes of superusers, who need no CONNECT.
WITH db AS (
    SELECT * FROM pg_database WHERE datname = current_database()
), grants AS (
    SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END AS role,
        CASE WHEN bool_or(is_grantable) THEN ' WITH GRANT OPTION' END AS option
    FROM db, aclexplode(coalesce(datacl, acldefault('d', datdba)))
    WHERE privilege_type = 'CONNECT' GROUP BY grantee ORDER BY grantee
), setting AS (
    SELECT quote_literal(split_part(entry, '=', 2)) FROM db, pg_db_role_setting, unnest(setconfig) entry
    WHERE setdatabase = db.oid AND setrole = 0 AND entry ^@ 'default_transaction_read_only='
)
SELECT format('BEGIN READ WRITE; REVOKE CONNECT ON DATABASE %1$I FROM %3$s CASCADE; '
        'GRANT CONNECT ON DATABASE %1$I TO %2$I; '
        'ALTER DATABASE %1$I SET default_transaction_read_only = on; COMMIT;',
        datname, current_user, (SELECT coalesce(string_agg(role, ', '), 'PUBLIC') FROM grants)) AS apply,
    format('BEGIN READ WRITE; REVOKE CONNECT ON DATABASE %1$I FROM %2$I CASCADE; %3$s'
        'ALTER DATABASE %1$I SET default_transaction_read_only = %4$s; COMMIT;',
        datname, current_user,
        (SELECT string_agg(format('GRANT CONNECT ON DATABASE %I TO %s%s; ', datname, role, option), '') FROM grants),
        coalesce((TABLE setting), 'DEFAULT')) AS undo
FROM db
