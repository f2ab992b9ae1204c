CREATE TABLE countries (code char(2) PRIMARY KEY DEFAULT 'de', name varchar(40) NOT NULL UNIQUE);
COMMENT ON TABLE countries IS 'shard: reference';
CREATE TABLE customers (
    id bigserial PRIMARY KEY,
    dropped integer,
    name text NOT NULL DEFAULT 'it''s' CHECK (length(name) > 0),
    country char(2) REFERENCES countries,
    joined timestamp
);
ALTER TABLE customers DROP COLUMN dropped;
ALTER TABLE customers ALTER COLUMN joined SET DEFAULT now() AT TIME ZONE 'UTC';
COMMENT ON TABLE customers IS 'shard key: id';
CREATE TABLE orders (
    id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    customer_id bigint NOT NULL
        REFERENCES customers ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED,
    total integer DEFAULT -1,
    doubled integer GENERATED ALWAYS AS (total * 2) STORED
);
COMMENT ON TABLE orders IS 'shard key: customer_id';
COMMENT ON COLUMN orders.total IS 'In cents';
CREATE INDEX large_orders ON orders (customer_id, total DESC) WHERE total > 100;
CREATE INDEX ON customers (lower(name), (id + 1));
CREATE SEQUENCE "Ticket" START 5 INCREMENT 2 MAXVALUE 1000 CYCLE;
CREATE SEQUENCE unused AS smallint INCREMENT -1;
CREATE TABLE "All Types" (
    "order" integer DEFAULT nextval('"Ticket"'), b boolean DEFAULT true, s smallint, r real,
    d double precision, n numeric(10, 2), free numeric, t text, bytes bytea, day date, at time,
    stamp timestamp(3), zoned timestamptz DEFAULT now(), span interval DEFAULT interval '1 day',
    j json, jb jsonb DEFAULT '{}', u uuid DEFAULT gen_random_uuid(), numbers integer[],
    words varchar(10)[] DEFAULT '{}'
);
ALTER TABLE "All Types" ADD CONSTRAINT positive CHECK (s > 0) NOT VALID;
CREATE TABLE empty ();
CREATE VIEW totals (customer, amount) AS
    SELECT c.name, sum(total) FROM customers c JOIN orders ON orders.customer_id = c.id
    GROUP BY c.name;
CREATE VIEW best AS
    WITH orders AS (SELECT * FROM totals) SELECT * FROM orders WHERE amount > 100;
CREATE VIEW by_key AS
    SELECT c.id, c.name, count(*) FROM customers c, orders o WHERE o.customer_id = c.id
    GROUP BY c.id;
CREATE VIEW all_countries AS SELECT * FROM countries;
COMMENT ON VIEW best IS 'Above 100';
ALTER TABLE countries ADD COLUMN added integer;
INSERT INTO countries (code, name) VALUES ('de', 'Germany'), ('fr', 'France');
INSERT INTO customers (name, country, joined)
    SELECT 'customer ' || n, 'fr', '2024-02-29 12:00' FROM generate_series(1, 60) AS n;
INSERT INTO orders (customer_id, total) SELECT n % 60 + 1, n FROM generate_series(1, 250) AS n;
INSERT INTO "All Types" VALUES
    (DEFAULT, false, 7, 0.1, 1e-300, 12.5, 1.000, E'tab\there\nline \\ é ''q''', '\x00ff',
     '2024-02-29', '23:59:59.5', '2024-02-29 12:00:00.123', '2024-02-29 12:00+05', '1 mon -2 days 03:00',
     '{"b": 1,  "a": 2}', '{"b": [1, null], "a": "x"}', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11',
     '{1,NULL,3}', '{"a b","","NULL"}'),
    (DEFAULT, NULL, NULL, 'Infinity', '-Infinity', NULL, -5, '', '', 'infinity', NULL, NULL,
     '-infinity', NULL, 'null', NULL, NULL, '{}', NULL);
