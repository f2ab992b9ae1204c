//! Generates migrations, and writes whose effect does not depend on the order in which rows are visited.

use super::Case;
use super::queries::{Generator, Type};

impl Generator {
    pub fn write(&mut self) -> Case {
        match self.between(1, 112) {
            101..=112 => self.case("constraint", |this| (this.across_shards(), false)),
            1..=25 => self.case("insert", |this| (this.insert(), false)),
            26..=35 => self.case("insert select", |this| (this.insert_select(), false)),
            36..=70 => self.case("update", |this| (this.update(), false)),
            71..=82 => self.case("delete", |this| (this.delete(), false)),
            _ => self.case("by primary key", |this| (this.by_primary_key(), false)),
        }
    }

    /// A schema change. Many fail on the rows of only some shards, or because of earlier ones.
    pub fn migration(&mut self) -> Case {
        let table = self.pick(&["orders", "customers", "accounts", "events", "countries"]);
        let (column, bound) = (self.pick(&["note", "extra"]), self.between(3, 12));
        let text = match self.between(1, 14) {
            1..=2 => {
                format!("ALTER TABLE {table} ADD COLUMN IF NOT EXISTS {column} int DEFAULT {bound}")
            }
            3 => format!("ALTER TABLE {table} DROP COLUMN IF EXISTS {column}"),
            4 => format!("ALTER TABLE {table} RENAME COLUMN note TO extra"),
            5 => format!("ALTER TABLE {table} ALTER COLUMN {column} TYPE text"),
            6 => format!("ALTER TABLE {table} ALTER COLUMN total SET NOT NULL"),
            7 => format!("ALTER TABLE {table} ALTER COLUMN total DROP NOT NULL"),
            8 => format!("ALTER TABLE {table} ADD CONSTRAINT small CHECK (total < {bound})"),
            9 => format!("ALTER TABLE {table} DROP CONSTRAINT IF EXISTS small"),
            10 => format!("CREATE UNIQUE INDEX {table}_once ON {table} (total)"),
            11 => format!("DROP INDEX IF EXISTS {table}_once"),
            12 => format!("CREATE INDEX IF NOT EXISTS {table}_total ON {table} (total)"),
            13 => format!("COMMENT ON TABLE {table} IS 'revision {bound}'"),
            _ => format!(
                "CREATE OR REPLACE VIEW paid AS SELECT id, customer_id, total FROM orders
                 WHERE total < {bound}"
            ),
        };
        Case::plain("migration", text)
    }

    /// A write that a row of another shard may conflict with, or depend on.
    fn across_shards(&mut self) -> String {
        let (id, key, code) = (self.between(1, 30), self.key, self.pick(&["de", "7", "fr", "it"]));
        let order = format!("INSERT INTO orders (id, customer_id, total) VALUES ({id}, {key}, 1)");
        match self.between(1, 8) {
            1 => order,
            2 => format!("{order} ON CONFLICT DO NOTHING"),
            3 => format!("{order} ON CONFLICT (id) DO UPDATE SET total = 2 RETURNING customer_id"),
            4 => {
                format!("UPDATE orders SET id = {id} WHERE customer_id = {key} AND id = {key} + 6")
            }
            5 => format!("INSERT INTO countries (code, rank) VALUES ('{code}', {key})"),
            6 => format!("DELETE FROM countries WHERE code = '{code}'"),
            7 => format!("UPDATE countries SET rank = {key} WHERE code = '{code}'"),
            _ => format!("UPDATE customers SET country = '{code}' WHERE id = {key}"),
        }
    }

    /// A value for a column that is no key.
    fn total(&mut self) -> String {
        let total = self.between(1, 9);
        if self.chance(10) { "NULL".to_owned() } else { self.integer(total) }
    }

    fn insert(&mut self) -> String {
        let id = self.between(1, 30);
        match self.between(1, 5) {
            1 => {
                let (name, total) = (self.string(), self.total());
                format!(
                    "INSERT INTO accounts (name, total) VALUES ({name}, {total})
                     ON CONFLICT (name) DO UPDATE SET total = excluded.total RETURNING name"
                )
            }
            2 => {
                let (status, key) = (self.string(), self.key_value());
                format!(
                    "INSERT INTO events (status, customer_id, id) VALUES ({status}, {key}, {id})"
                )
            }
            3 => {
                let (key, status) = (self.key_value(), self.string());
                let id = self.between(100, 1_000_000_000);
                format!(
                    "INSERT INTO orders (id, customer_id, status) VALUES ({id}, {key}, {status})"
                )
            }
            4 => {
                let (key, total) = (self.key_value(), self.scalar(0, &[]));
                format!("INSERT INTO items (customer_id, id, total) VALUES ({key}, {id}, {total})")
            }
            _ => {
                let (one, two, total) = (self.key_value(), self.key_value(), self.total());
                format!(
                    "INSERT INTO items (id, customer_id, total)
                     VALUES ({id}, {one}, {total}), ({id} + 1, {two}, 1) ON CONFLICT DO NOTHING"
                )
            }
        }
    }

    fn insert_select(&mut self) -> String {
        let depth = self.pick(&[0, 0, 1]);
        let (with, query) = (self.with(), self.query(depth, &[]));
        let condition = match self.chance(85) {
            true => format!("customer_id = {}", self.key_value()),
            false => "customer_id IS NOT NULL".to_owned(),
        };
        format!(
            "INSERT INTO items (customer_id, id, total) {with}
             SELECT customer_id, coalesce(max(id), 0) % 30, max(total) % 10 FROM ({query}) q
             WHERE {condition} GROUP BY 1 ON CONFLICT DO NOTHING"
        )
    }

    /// The rest of an UPDATE or DELETE of `table t`. `keyword` introduces other tables.
    fn targeted(&mut self, table: &str, keyword: &str) -> String {
        let mut columns = Self::columns_of(table, "t");
        let mut parts = Vec::new();
        if self.chance(85) {
            parts.push(format!("{} = {}", self.column(&columns, Type::Key), self.key_value()));
        }
        let mut others = String::new();
        if self.chance(25) {
            let (source, more) = self.source(1, &[]);
            let (own, other) = (self.column(&columns, Type::Key), self.column(&more, Type::Key));
            parts.push(format!("{own} = {other}"));
            others = format!("{keyword} {source}");
            columns.extend(more);
        }
        parts.push(self.predicate(1, &columns, &[]));
        let returning = self.pick(&["", "", " RETURNING total"]);
        let returning = if others.is_empty() { returning } else { "" };
        format!("{others} WHERE {}{returning}", parts.join(" AND "))
    }

    fn update(&mut self) -> String {
        let with = self.with();
        let tables = ["orders", "orders", "orders", "customers", "customers", "settings", "events"];
        let table = self.pick(&tables);
        let assignment = match self.between(1, 10) {
            1 if table == "orders" => format!("customer_id = {}", self.key_value()),
            // It reads no table that it writes.
            2 => "total = (SELECT count(*) FROM items i WHERE i.customer_id = t.id)".to_owned(),
            3..=6 => "total = (coalesce(t.total, 0) + 1) % 10".to_owned(),
            _ => format!("total = {}", self.total()),
        };
        format!("{with}UPDATE {table} t SET {assignment} {}", self.targeted(table, "FROM"))
    }

    fn delete(&mut self) -> String {
        let table = self.pick(&["items", "items", "items", "orders", "customers"]);
        format!("DELETE FROM {table} t {}", self.targeted(table, "USING"))
    }

    /// The statements of ORMs, which do not specify the shard key in the condition.
    fn by_primary_key(&mut self) -> String {
        let id = self.between(1, 24);
        let id = self.integer(id);
        match self.between(1, 8) {
            1 => format!("DELETE FROM orders WHERE id IN ({id}, 23) RETURNING customer_id"),
            2 => format!("SELECT * FROM orders WHERE id = {id} FOR UPDATE"),
            3 => format!("UPDATE orders SET customer_id = {} WHERE id = {id}", self.key_value()),
            _ => format!("UPDATE orders SET status = {} WHERE orders.id = {id}", self.string()),
        }
    }
}
