-- Makes all unlogged tables and sequences logged, or with rung.restore, unlogged again. The
-- table rung_unlogged lists them meanwhile, in a schema that dumps and ORMs ignore.
DO $$
DECLARE
    restores bool := current_setting('rung.restore');
    relation record;
    has_changed bool := true;
BEGIN
    CREATE TABLE IF NOT EXISTS information_schema.rung_unlogged (id oid PRIMARY KEY);
    INSERT INTO information_schema.rung_unlogged
    SELECT oid FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S') ON CONFLICT DO NOTHING;
    -- Such as a dump, which the stop of the server would end anyway.
    PERFORM pg_terminate_backend(pid) FROM pg_locks l JOIN information_schema.rung_unlogged ON id = l.relation
    WHERE pid <> pg_backend_pid() AND NOT restores;
    -- Foreign keys impose an order, and a table changes its sequences too, so this takes several passes.
    WHILE has_changed LOOP
        has_changed := false;
        FOR relation IN SELECT oid::regclass AS name,
                CASE relkind WHEN 'r' THEN 'TABLE' ELSE 'SEQUENCE' END AS kind,
                CASE relpersistence WHEN 'u' THEN 'LOGGED' ELSE 'UNLOGGED' END AS target
            FROM pg_class LEFT JOIN information_schema.rung_unlogged ON id = oid
            WHERE relkind IN ('r', 'S') AND (relpersistence = 'u') <> (restores AND id IS NOT NULL)
        LOOP
            BEGIN
                EXECUTE format('ALTER %s %s SET %s', relation.kind, relation.name, relation.target);
                has_changed := true;
            EXCEPTION WHEN invalid_table_definition THEN
                NULL;
            END;
        END LOOP;
    END LOOP;
    IF restores THEN
        DROP TABLE information_schema.rung_unlogged;
    END IF;
END $$
