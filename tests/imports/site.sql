CREATE TYPE mood AS ENUM ('fine');
CREATE SCHEMA "it's :tables";
CREATE TABLE "it's :tables"."a ""b\" (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) STORED);
CREATE TABLE parts (id int PRIMARY KEY, mood mood) PARTITION BY HASH (id);
CREATE TABLE part PARTITION OF parts FOR VALUES WITH (MODULUS 1, REMAINDER 0);
CREATE TABLE scratch (n int);
ALTER TABLE scratch REPLICA IDENTITY FULL;
INSERT INTO scratch VALUES (1);
CREATE SEQUENCE restarted;

-- It stops the copy if it runs there with too many rights.
CREATE FUNCTION is_confined() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
    IF current_setting('port') = '5544' THEN RETURN true; END IF;
    BEGIN
        ALTER SUBSCRIPTION rung_import SET (synchronous_commit = off);
        RETURN false;
    EXCEPTION WHEN OTHERS THEN
        RETURN (SELECT NOT rolsuper FROM pg_roles WHERE rolname = session_user);
    END;
END $$;
CREATE TABLE invoices (id serial PRIMARY KEY, tenant int CHECK (is_confined()));
INSERT INTO invoices (tenant) SELECT n % 10 FROM generate_series(1, 100) n;
ALTER TABLE invoices ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON invoices TO clerks USING (tenant = 1);
GRANT SELECT ON invoices TO clerks;

CREATE TABLE audit (id uuid PRIMARY KEY DEFAULT gen_random_uuid());
CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.audit DEFAULT VALUES; RETURN NULL; END';
CREATE TRIGGER always AFTER INSERT ON parts FOR EACH ROW EXECUTE FUNCTION record();
CREATE TRIGGER replica AFTER INSERT ON invoices FOR EACH ROW EXECUTE FUNCTION record();
ALTER TABLE parts ENABLE ALWAYS TRIGGER always;
ALTER TABLE invoices ENABLE REPLICA TRIGGER replica;

-- The older view reads the newer one.
CREATE VIEW total AS SELECT 0::int8 AS n;
CREATE MATERIALIZED VIEW report AS TABLE total;
CREATE MATERIALIZED VIEW counted AS SELECT count(*) AS n FROM parts;
CREATE OR REPLACE VIEW total AS TABLE counted;
