use super::*;
use crate::sharding::tests::{execute, file, rows_of};
use crate::sharding::{Drawn, OneRow, Scratch, gathering};
use crate::values::slots::slot_of;
use crate::{Formats, parse};

const SCHEMA: &str = "
    CREATE TABLE customers (id bigint PRIMARY KEY, name text);
    CREATE TABLE orders (id bigserial PRIMARY KEY, customer_id bigint NOT NULL, total int);
    CREATE TABLE items (id uuid PRIMARY KEY, customer_id bigint NOT NULL, n int);
    CREATE TABLE countries (code text PRIMARY KEY);
    CREATE TABLE settings (id int PRIMARY KEY, value text);
    CREATE VIEW large AS SELECT * FROM orders WHERE total > 100;
    COMMENT ON TABLE customers IS 'People. Shard key: id';
    COMMENT ON TABLE orders IS 'shard key (customer_id)';
    COMMENT ON TABLE items IS 'shard key customer_id';
    COMMENT ON TABLE countries IS 'shard: reference'";

fn route_of(text: &str, values: &[&str]) -> Result<Route, String> {
    let mut file = file(SCHEMA);
    let catalog = file.catalog().unwrap();
    let values = values.iter().map(|it| Some(it.as_bytes().to_vec().into())).collect();
    let parameters = Parameters { values, formats: Formats::default() };
    let context = Context::new("", "");
    let given = Given { types: &[], parameters: &parameters, context: &context };
    // Both with the literals taken out and with them.
    let statement = parse(text).unwrap().remove(0);
    let whole = statement.with_literals().unwrap();
    let [one, other] = [statement, whole].map(|it| route(&it, &given, &catalog));
    assert_eq!(one, other, "{text}");
    one.map_err(|error| error.state.0.to_owned())
}

fn key(value: &str) -> Vec<String> {
    vec![value.to_owned()]
}

fn slot(key: i64) -> Route {
    Route::Slot(slot_of(ValueRef::Integer(key)).unwrap())
}

#[test]
fn the_key_that_a_statement_names_is_told_as_text() {
    let mut file = file(SCHEMA);
    let catalog = file.catalog().unwrap();
    let parameters =
        Parameters { values: vec![Some(b"43".to_vec().into())], formats: Formats::default() };
    let context = Context::new("", "");
    let given = Given { types: &[], parameters: &parameters, context: &context };
    let named = |text: &str| key_named(&parse(text).unwrap().remove(0), &given, &catalog);
    let is = |table: &str, key: &str| Some((table.to_owned(), key.to_owned()));
    assert_eq!(named("SELECT * FROM orders WHERE customer_id = 42"), is("orders", "42"));
    assert_eq!(named("INSERT INTO customers VALUES ($1, 'x')"), is("customers", "43"));
    let uuid = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    assert_eq!(
        named(&format!("DELETE FROM items WHERE id = '{uuid}' AND customer_id = 1")),
        is("items", "1")
    );
    assert_eq!(named("SELECT * FROM orders"), None);
    assert_eq!(named("SELECT 1"), None);
}

#[test]
fn an_insert_that_leaves_its_key_to_a_sequence_gets_one() {
    let mut file = file(
        "CREATE TABLE people (id bigserial PRIMARY KEY, name text);
         COMMENT ON TABLE people IS 'shard key: id'",
    );
    let catalog = file.catalog().unwrap();
    let with = |text: &str| {
        let drawn = Drawn::of(&parse(text).unwrap().remove(0), &catalog)?;
        assert_eq!(drawn.sequence, "people_id_seq");
        drawn.with(42)
    };
    let whole = with("INSERT INTO people (name) VALUES ('it''s') RETURNING \"people\".id").unwrap();
    execute(&mut file, whole.text()).unwrap();
    let there = rows_of(&mut file, "SELECT name FROM people WHERE id = 42").unwrap();
    assert_eq!(there.1, 1);
    for text in [
        "INSERT INTO people (id, name) VALUES (1, 'a')",
        "INSERT INTO people (name) VALUES ('a'), ('b')",
        "INSERT INTO people VALUES (1, 'a')",
        "SELECT 1",
    ] {
        assert!(with(text).is_none(), "{text}");
    }
}

#[test]
fn a_row_that_its_primary_key_names_is_found_by_its_shard_key() {
    let mut file = file(SCHEMA);
    let catalog = file.catalog().unwrap();
    let context = Context::new("", "");
    let values = ["42", "7"].map(|it| Some(it.as_bytes().to_vec().into())).to_vec();
    let parameters = Parameters { values, formats: Formats::default() };
    let given = Given { types: &[], parameters: &parameters, context: &context };
    let of = |text: &str| OneRow::of(&parse(text).unwrap().remove(0), &given, &catalog);
    execute(&mut file, "INSERT INTO orders VALUES (7, 42, 1), (8, 43, 1), (9, 43, 2)").unwrap();
    let mut count = |text: &str| rows_of(&mut file, text).unwrap().1;
    for (text, written_back) in [
        ("UPDATE \"orders\" SET \"customer_id\" = 42, total = 5 WHERE \"orders\".\"id\" = 7", true),
        ("UPDATE orders o SET customer_id = $1 WHERE (total < 6 OR total = 9) AND o.id = $2", true),
        ("UPDATE orders SET total = 5 WHERE id = 7 RETURNING id", false),
        ("DELETE FROM orders WHERE id IN (7)", false),
        ("SELECT * FROM orders o WHERE o.id = $2 LIMIT 21 FOR UPDATE", false),
    ] {
        let row = of(text).unwrap();
        assert_eq!(row.written_back, written_back.then(|| key("42")), "{text}");
        assert_eq!((count(&row.question()), count(&row.others(&key("42")))), (1, 0), "{text}");
        let statement = row.with(Some(&key("42"))).unwrap();
        assert_eq!(route(&statement, &given, &catalog), Ok(slot(42)), "{text}");
    }
    let row =
        of("UPDATE orders SET customer_id = 42, total = 5 WHERE id = 8 RETURNING id").unwrap();
    assert_eq!(count(&row.others(&key("42"))), 1, "it has another key");
    assert_eq!(count(row.with(Some(&key("42"))).unwrap().text()), 0);
    let row = of("DELETE FROM orders WHERE id IN (8, 9, 10) RETURNING id").unwrap();
    assert_eq!(count(&row.question()), 1, "they have one key");
    assert_eq!(count(row.with(Some(&key("43"))).unwrap().text()), 2);
    assert_eq!(count(of("DELETE FROM orders WHERE id = 1").unwrap().with(None).unwrap().text()), 0);
    for text in [
        "UPDATE orders SET customer_id = 42 WHERE total = 7",
        "UPDATE orders SET customer_id = 42 WHERE id = 7 OR id = 8",
        "UPDATE orders SET customer_id = 42 WHERE id > 7",
        "UPDATE orders SET customer_id = 42 WHERE id IN (7, 8)",
        "UPDATE orders SET customer_id = customer_id + 1 WHERE id = 7",
        "UPDATE orders SET customer_id = NULL WHERE id = 7",
        "UPDATE orders SET customer_id = 1 WHERE id = 7 AND customer_id = 42",
        "UPDATE settings SET value = 'x' WHERE id = 7",
        "SELECT * FROM orders WHERE id = 7",
        "DELETE FROM orders WHERE NOT id = 7",
        "DELETE FROM customers WHERE id = 7",
    ] {
        assert!(of(text).is_none(), "{text}");
    }
}

#[test]
fn a_statement_about_one_key_belongs_to_its_slot() {
    for text in [
        "SELECT * FROM orders WHERE customer_id = 42",
        "SELECT * FROM orders o WHERE total > 5 AND (o.customer_id = '42'::bigint)",
        "SELECT * FROM customers c JOIN orders o ON o.customer_id = c.id WHERE c.id = 42",
        "SELECT * FROM orders JOIN items USING (customer_id) WHERE orders.customer_id = 42",
        "SELECT * FROM customers c LEFT JOIN orders o ON c.id = o.customer_id WHERE c.id = 42",
        "SELECT * FROM customers c LEFT JOIN orders o ON o.customer_id = 42 WHERE c.id = 42",
        "SELECT 1 FROM customers c WHERE id = 42 AND EXISTS (SELECT 1 FROM orders o WHERE o.customer_id = c.id)",
        "SELECT 1 FROM customers WHERE id IN (SELECT customer_id FROM orders) AND id = 42",
        "SELECT * FROM (SELECT * FROM orders WHERE customer_id = 42) AS x",
        "SELECT * FROM orders, countries WHERE customer_id IN (42)",
        "INSERT INTO orders (total, customer_id) VALUES (1, 42), (2, 42) RETURNING id",
        "INSERT INTO customers VALUES (42, 'Anna') ON CONFLICT (id) DO UPDATE SET name = 'Bo'",
        "UPDATE orders SET total = total + 1 WHERE 42 = customer_id AND id = 7",
        "UPDATE orders SET customer_id = 42, total = 1 WHERE id = 7 AND customer_id = 42",
        "DELETE FROM orders WHERE customer_id = 42",
        "SELECT * FROM orders WHERE customer_id = 42 FOR UPDATE",
        "COPY (SELECT * FROM orders WHERE customer_id = 42) TO STDOUT",
        "SELECT * FROM large WHERE customer_id = 42",
        "SELECT * FROM customers c RIGHT JOIN orders o ON o.customer_id = c.id WHERE c.id = 42",
        "SELECT * FROM (SELECT customer_id k, count(*) FROM orders GROUP BY 1) t WHERE k = 42",
        "SELECT (SELECT max(n) FROM items WHERE customer_id = c.id) FROM customers c WHERE id = 42",
        "WITH o AS (SELECT * FROM orders WHERE customer_id = 42)
         SELECT * FROM o JOIN items USING (customer_id)",
        "SELECT * FROM orders WHERE customer_id = '042'::text::int",
        "INSERT INTO orders (customer_id) SELECT id FROM customers WHERE id = 42",
        "DELETE FROM orders WHERE customer_id = 42 AND customer_id NOT IN (SELECT id FROM customers)",
        "DELETE FROM customers WHERE id IN (SELECT customer_id FROM orders WHERE customer_id = 42 LIMIT 1)",
        "DELETE FROM customers c WHERE EXISTS
         (SELECT 1 FROM orders o WHERE o.customer_id = c.id AND o.customer_id = 42 LIMIT 1)",
        "UPDATE orders SET total = 1 FROM customers c WHERE c.id = customer_id AND c.id = 42",
    ] {
        assert_eq!(route_of(text, &[]), Ok(slot(42)), "{text}");
    }
    assert_eq!(route_of("SELECT 1 FROM orders WHERE customer_id = $2", &["1", "-7"]), Ok(slot(-7)));
    assert_eq!(route_of("SELECT 1 FROM orders WHERE customer_id = -7", &[]), Ok(slot(-7)));
}

#[test]
fn what_is_not_spread_is_on_the_first_shard() {
    for text in [
        "SELECT * FROM settings",
        "INSERT INTO countries VALUES ('de')",
        "UPDATE settings SET value = 'x'",
        "SELECT * FROM settings, countries",
        "ALTER TABLE orders ADD COLUMN paid boolean",
    ] {
        assert_eq!(route_of(text, &[]), Ok(Route::First), "{text}");
    }
    assert_eq!(route_of("SELECT * FROM countries", &[]), Ok(Route::Anywhere));
    assert_eq!(route_of("SELECT now()", &[]), Ok(Route::Anywhere));
}

#[test]
fn other_reads_need_all_shards_and_other_writes_are_refused() {
    for text in [
        "SELECT count(*) FROM orders",
        "SELECT * FROM orders WHERE customer_id = 42 OR total = 1",
        "SELECT * FROM orders WHERE customer_id IN (1, 2)",
        "SELECT * FROM customers c, orders o WHERE c.id = 42",
        "SELECT * FROM customers c LEFT JOIN orders o ON c.id = 42 AND o.customer_id = c.id",
        "SELECT * FROM customers c RIGHT JOIN orders o ON o.customer_id = c.id AND c.id = 42",
        "SELECT * FROM customers c FULL JOIN orders o ON o.customer_id = 42 AND c.id = 42",
        "SELECT * FROM orders WHERE customer_id NOT IN (SELECT id FROM customers WHERE id = 42)",
        "SELECT 1 FROM customers c WHERE NOT EXISTS
         (SELECT 1 FROM orders o WHERE o.customer_id = c.id AND o.customer_id = 42)",
        "SELECT 1 FROM customers c WHERE EXISTS
         (SELECT count(*) FROM orders o WHERE o.customer_id = c.id AND o.customer_id = 42)",
        "SELECT 1 FROM customers WHERE id = 42 AND id NOT IN
         (SELECT o.customer_id FROM countries LEFT JOIN orders o ON o.total = 1)",
        "SELECT 1 FROM customers WHERE id = 42 AND id IN (SELECT customer_id FROM orders LIMIT 1)",
        "SELECT * FROM (SELECT *, rank() OVER (ORDER BY id) FROM orders) t WHERE customer_id = 42",
        "SELECT * FROM (SELECT DISTINCT ON (total) * FROM orders) t WHERE customer_id = 42",
        "SELECT * FROM (SELECT total AS customer_id FROM orders) t WHERE customer_id = 42",
        "SELECT * FROM orders o (customer_id, id) WHERE customer_id = 42",
        "SELECT 1 FROM orders WHERE EXISTS
         (SELECT 1 FROM unnest(ARRAY[42]) customer_id WHERE customer_id = 42)",
        "SELECT * FROM orders WHERE customer_id = 42.4::int",
        "SELECT * FROM orders WHERE customer_id = '421'::varchar(2)::int",
        "SELECT * FROM orders WHERE customer_id = 16777217::real",
        "SELECT * FROM orders, settings WHERE customer_id = 42",
        "SELECT (SELECT count(*) FROM items) FROM orders WHERE customer_id = 42",
        "SELECT * FROM large",
        "COPY orders TO STDOUT",
    ] {
        assert_eq!(route_of(text, &[]), Ok(Route::Everywhere), "{text}");
    }
    for text in [
        "UPDATE orders SET total = 0",
        "DELETE FROM orders WHERE id = 7",
        "UPDATE orders SET customer_id = 1 WHERE customer_id = 42",
        "INSERT INTO orders (total) VALUES (1)",
        "INSERT INTO orders (customer_id) VALUES (1), (2)",
        "INSERT INTO orders (customer_id) SELECT id + 1 FROM customers WHERE id = 42",
        "INSERT INTO orders (customer_id) SELECT 42 FROM customers",
        "INSERT INTO orders (customer_id, total) VALUES (42, (SELECT count(*) FROM items))",
        "UPDATE orders SET total = 0 WHERE customer_id NOT IN (SELECT id FROM customers WHERE id = 42)",
        "UPDATE countries SET code = 'x' FROM orders WHERE customer_id = 42",
        "DELETE FROM orders USING large WHERE orders.customer_id = 42",
        "INSERT INTO customers VALUES (42) ON CONFLICT (id) DO UPDATE SET id = 43",
        "SELECT * FROM orders FOR UPDATE",
        "WITH gone AS (DELETE FROM orders RETURNING id) SELECT * FROM gone",
    ] {
        assert_eq!(route_of(text, &[]), Err("0A000".to_owned()), "{text}");
    }
}

#[test]
fn a_string_key_gets_the_value_of_its_expression_and_not_its_spelling() {
    let schema = "CREATE TABLE tags (name text PRIMARY KEY, n int);
        COMMENT ON TABLE tags IS 'shard key: name'";
    let catalog = file(schema).catalog().unwrap();
    let values = vec![Some(b"007".to_vec().into())];
    let (parameters, context) =
        (Parameters { values, ..Parameters::default() }, Context::new("", ""));
    for (text, declared, expected) in [
        ("INSERT INTO tags VALUES ($1)", None, "007"),
        ("INSERT INTO tags VALUES ($1)", Some(PgType::Int4), "7"),
        ("INSERT INTO tags (n, name) VALUES ($1, $1)", None, "7"),
        ("INSERT INTO tags VALUES (007, $1)", None, "7"),
        ("DELETE FROM tags WHERE name = $1::int::text", None, "7"),
    ] {
        let given = Given { types: &[declared], parameters: &parameters, context: &context };
        let named = key_named(&parse(text).unwrap().remove(0), &given, &catalog);
        assert_eq!(named.unwrap().1, expected, "{text}");
    }
}

#[test]
fn shards_return_only_the_rows_and_columns_that_can_matter() {
    let catalog = file(SCHEMA).catalog().unwrap();
    let (parameters, context) = (Parameters::default(), Context::new("", ""));
    let given = Given { types: &[], parameters: &parameters, context: &context };
    let plan = |text: &str| gathering(&parse(text).unwrap().remove(0), &given, &catalog);
    for (text, expected) in [
        (
            "SELECT o.id FROM orders o JOIN countries ON 5 < total",
            r#"SELECT "id", "total" FROM public."orders" WHERE "total" > 5"#,
        ),
        (
            "SELECT o.id FROM orders o LEFT JOIN countries ON 5 < total",
            r#"SELECT "id", "total" FROM public."orders""#,
        ),
        (
            "SELECT id AS total FROM orders ORDER BY total DESC LIMIT 2 OFFSET 1",
            r#"SELECT "id" FROM orders ORDER BY "id" DESC LIMIT 3"#,
        ),
    ] {
        assert_eq!(plan(text).unwrap().tables[0].text, expected);
    }
    for text in
        ["SELECT pg_table_size('orders') FROM orders", "SELECT 1 FROM orders, orders_id_seq"]
    {
        assert_eq!(plan(text).err().map(|error| error.state.0), Some("0A000"), "{text}");
    }
}

/// What a statement gives on one file, and on rows that were gathered from two.
#[test]
fn what_is_gathered_gives_the_same_as_one_file() {
    let context = Context::new("", "");
    let insert = |numbers: std::ops::Range<i64>| {
        let rows = numbers.map(|n| format!("({n}, {}, {})", n % 7, n * 37 % 101));
        let rows: Vec<String> = rows.collect();
        format!("INSERT INTO orders VALUES {}", rows.join(", "))
    };
    let mut whole = file(SCHEMA);
    execute(&mut whole, &insert(0..300)).unwrap();
    let mut parts = [file(SCHEMA), file(SCHEMA)];
    execute(&mut parts[0], &insert(0..100)).unwrap();
    execute(&mut parts[1], &insert(100..300)).unwrap();
    let catalog = whole.catalog().unwrap();
    // Each shard groups its own rows for these.
    let grouped = [
        "SELECT count(*), sum(total), avg(total) FROM orders",
        "SELECT count(*), sum(total), avg(total), min(id), count(total) FROM orders WHERE total > 5000",
        "SELECT customer_id, max(id) FROM orders WHERE total > 50 GROUP BY 1 ORDER BY 1",
        "SELECT count(*) FROM orders WHERE total + 1 > 50",
        "SELECT max(total) - min(total), coalesce(sum(total), 0) FROM orders",
        "SELECT COUNT(*) AS \"__count\" FROM \"orders\"",
        "SELECT customer_id AS who, count(*) AS many, avg(id) AS a FROM orders o GROUP BY o.customer_id
         HAVING count(*) > 42 AND sum(total) > 10 ORDER BY many DESC, sum(id) + 1, who LIMIT 4",
        "SELECT customer_id, total, count(*) FROM orders GROUP BY total, customer_id ORDER BY 3, 1, 2",
    ];
    for text in grouped.into_iter().chain([
        "SELECT customer_id % 2, count(*) FROM orders GROUP BY 1 ORDER BY 1",
        "SELECT count(DISTINCT customer_id), count(*) FILTER (WHERE total > 3) FROM orders",
        "SELECT count(*) OVER () FROM orders LIMIT 2",
        "SELECT id FROM orders WHERE total >= 20 AND total < 80 ORDER BY total DESC, id LIMIT 7 OFFSET 3",
        "SELECT * FROM orders ORDER BY id LIMIT 5",
        "SELECT DISTINCT customer_id FROM orders ORDER BY customer_id LIMIT 3",
        "SELECT count(*) FROM large",
        "SELECT id, rank() OVER (ORDER BY total, id) AS r FROM orders ORDER BY r LIMIT 4",
        "SELECT o.id FROM orders o WHERE total = (SELECT max(total) FROM orders) ORDER BY id",
    ]) {
        let statement = parse(text).unwrap().remove(0);
        let parameters = Parameters::default();
        let given = Given { types: &[], parameters: &parameters, context: &context };
        let plan = gathering(&statement, &given, &catalog).unwrap();
        let mut scratch = Scratch::new(&plan.catalog, &context).unwrap();
        let is_grouped = plan.statement.text() != text;
        assert_eq!(is_grouped, grouped.contains(&text), "{text}");
        for table in &plan.tables {
            for part in &mut parts {
                let rows = rows_of(part, &table.text).unwrap();
                if text.contains("LIMIT 5") {
                    assert_eq!(rows.1, 5, "{}", table.text);
                }
                scratch.load(table, &rows.0, &context).unwrap();
            }
        }
        let expected = rows_of(&mut whole, text).unwrap();
        let found = rows_of(scratch.executor(), plan.statement.text()).unwrap();
        assert_eq!(found, expected, "{text}");
    }
}
