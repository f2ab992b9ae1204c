-- The settings that change the results of the app's statements, where they differ from Rung's
-- defaults. The app is taken to log in as the owner of most tables.
WITH defaults (name, rung) AS (
    VALUES ('TimeZone', 'UTC'), ('timezone_abbreviations', 'Default'), ('DateStyle', 'ISO, MDY'),
        ('IntervalStyle', 'postgres'), ('search_path', '"$user", public'), ('bytea_output', 'hex'),
        ('default_text_search_config', 'pg_catalog.english'), ('extra_float_digits', '1'),
        ('default_transaction_isolation', 'read committed'), ('transform_null_equals', 'off'),
        ('standard_conforming_strings', 'on')
), app AS (
    SELECT oid, rolname FROM pg_roles WHERE oid = :owner AND rolcanlogin
), effective AS (
    SELECT name, rung, source, coalesce((
        SELECT substr(entry, length(name) + 2) FROM app, pg_db_role_setting, unnest(setconfig) entry
        WHERE setrole = app.oid AND split_part(entry, '=', 1) = name
        AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
        ORDER BY setdatabase DESC LIMIT 1
    ), reset_val) AS setting
    FROM defaults JOIN pg_settings USING (name)
), carried AS (
    -- The app's login gets another name, so "$user" would no longer find its schema.
    SELECT name, rung, source, replace(setting, '"$user"', concat('"$user"',
        (SELECT ', ' || quote_ident(nspname) FROM app JOIN pg_namespace ON nspname = rolname))) AS setting
    FROM effective
)
SELECT jsonb_build_array(name, setting) FROM carried WHERE setting <> rung OR source = 'database'
