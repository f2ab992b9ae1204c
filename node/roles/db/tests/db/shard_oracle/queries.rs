//! Generates queries with deterministic results. Most conditions use one key, so that many
//! queries are close to the border between one shard and all of them. Column names are reused
//! for other columns on purpose.

use super::Case;
use crate::random::Random;

#[derive(Clone, Debug)]
pub struct Parameter {
    /// 0 lets the server infer the type.
    pub oid: u32,
    pub is_binary: bool,
    pub bytes: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Type {
    /// An integer that is a shard key, or is named like one.
    Key,
    Integer,
    Text,
}

/// A column as a query refers to it.
#[derive(Clone)]
pub struct Column {
    pub sql: String,
    pub data_type: Type,
}

type Columns = &'static [(&'static str, Type)];

const ORDERS: Columns = &[
    ("id", Type::Integer),
    ("customer_id", Type::Key),
    ("status", Type::Text),
    ("total", Type::Integer),
];
const ITEMS: Columns =
    &[("customer_id", Type::Key), ("id", Type::Integer), ("total", Type::Integer)];
const CUSTOMERS: Columns = &[("id", Type::Key), ("status", Type::Text), ("total", Type::Integer)];

/// Tables and views. The repeated ones are chosen more often.
const RELATIONS: &[(&str, Columns)] = &[
    ("orders", ORDERS),
    ("orders", ORDERS),
    ("orders", ORDERS),
    ("items", ITEMS),
    ("items", ITEMS),
    ("items", ITEMS),
    ("customers", CUSTOMERS),
    ("customers", CUSTOMERS),
    ("customers", CUSTOMERS),
    ("paid", ITEMS),
    ("latest", ITEMS),
    ("swapped", ITEMS),
    ("revenue", &[("customer_id", Type::Key), ("total", Type::Integer)]),
    ("events", ORDERS),
    ("accounts", &[("name", Type::Text), ("customer_id", Type::Key), ("total", Type::Integer)]),
    ("countries", &[("code", Type::Text), ("rank", Type::Key)]),
    ("settings", &[("id", Type::Key), ("total", Type::Integer)]),
];

/// The columns of every generated subquery in FROM or WITH, whatever it selects.
const DERIVED: Columns = ITEMS;

pub struct Generator {
    random: Random,
    pub key: u64,
    aliases: usize,
    uses_parameters: bool,
    parameters: Vec<Parameter>,
    ctes: Vec<&'static str>,
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        let (parameters, ctes) = Default::default();
        Self { random: Random(seed), key: 1, aliases: 0, uses_parameters: false, parameters, ctes }
    }

    pub fn between(&mut self, min: u64, max: u64) -> u64 {
        self.random.between(min, max)
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        self.between(1, 100) <= percent
    }

    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.between(0, items.len() as u64 - 1) as usize].clone()
    }

    /// Chooses the key that the next statements prefer.
    pub fn choose_key(&mut self) {
        self.key = self.between(1, 8);
    }

    /// Generates one statement. `text` also returns whether its rows are ordered.
    pub fn case(&mut self, kind: &'static str, text: fn(&mut Self) -> (String, bool)) -> Case {
        (self.aliases, self.uses_parameters) = (0, self.chance(35));
        self.ctes.clear();
        let (text, is_ordered) = text(self);
        Case { kind, text, parameters: std::mem::take(&mut self.parameters), is_ordered }
    }

    pub fn read(&mut self) -> Case {
        self.case("read", |this| match this.between(1, 100) {
            1..=10 => (this.aggregation(), false),
            11..=18 => (this.page(), true),
            19..=22 => (this.lookup(), false),
            _ => (this.with() + &this.query(2, &[]), false),
        })
    }

    /// An optional WITH clause, whose name may hide a table.
    pub fn with(&mut self) -> String {
        if !self.chance(12) {
            return String::new();
        }
        let (name, query) = (self.pick(&["w", "w", "items"]), self.query(1, &[]));
        self.ctes.push(name);
        format!("WITH {name} AS ({query}) ")
    }

    fn parameter(&mut self, oid: u32, is_binary: bool, bytes: impl Into<Vec<u8>>) -> String {
        self.parameters.push(Parameter { oid, is_binary, bytes: bytes.into() });
        format!("${}", self.parameters.len())
    }

    /// An integer in one of its spellings.
    pub fn integer(&mut self, value: u64) -> String {
        if self.uses_parameters && self.chance(70) {
            return match self.between(1, 6) {
                1 => self.parameter(20, true, value.to_be_bytes()),
                2 => self.parameter(21, true, (value as u16).to_be_bytes()),
                3 => self.parameter(1700, false, value.to_string()),
                4 => self.parameter(25, false, format!("0{value}")) + "::int",
                _ => self.parameter(0, false, value.to_string()),
            };
        }
        match self.between(1, 30) {
            1 => format!("'{value}'"),
            2 => format!("'0{value}'::text::bigint"),
            3 => format!("{value}.0"),
            4 => format!("({value} - 0.4)::int"),
            5 => format!("'{value}9'::varchar(1)::int"),
            6 => format!("CAST({value} AS smallint)"),
            7 => format!("-(-{value})"),
            8 => format!("{value}::float8"),
            _ => value.to_string(),
        }
    }

    pub fn key_value(&mut self) -> String {
        let key = if self.chance(90) { self.key } else { self.between(1, 9) };
        self.integer(key)
    }

    pub fn string(&mut self) -> String {
        if self.uses_parameters && self.chance(70) {
            return match (self.between(1, 5), self.pick(&["paid", "void", "007", "a''b"])) {
                (1, _) => self.parameter(23, false, "007") + "::text",
                (2, text) => self.parameter(25, true, text),
                (_, text) => self.parameter(0, false, text),
            };
        }
        let plain = ["'paid'", "'void'", "'7'", "'a''''b'", r"'\'''"];
        let casts =
            ["007::text", "'paid'::varchar(2)", "'007'::int::text", "'pa  '::char(4)::text"];
        if self.chance(75) { self.pick(&plain) } else { self.pick(&casts) }.to_owned()
    }

    /// A column of a type, or else any integer column; every relation has one.
    pub fn column(&mut self, columns: &[Column], wanted: Type) -> String {
        let of = |accepts: &dyn Fn(Type) -> bool| -> Vec<&Column> {
            columns.iter().filter(|column| accepts(column.data_type)).collect()
        };
        match of(&|it| it == wanted) {
            found if found.is_empty() && wanted == Type::Text => "'paid'::text".to_owned(),
            found if found.is_empty() => self.pick(&of(&|it| it != Type::Text)).sql.clone(),
            found => self.pick(&found).sql.clone(),
        }
    }

    fn mostly_key(&mut self, columns: &[Column]) -> String {
        let wanted = if self.chance(85) { Type::Key } else { Type::Integer };
        self.column(columns, wanted)
    }

    /// The columns of a table or view under an alias.
    pub fn columns_of(relation: &str, alias: &str) -> Vec<Column> {
        let found = RELATIONS.iter().find(|(name, _)| *name == relation);
        qualified(alias, found.map_or(DERIVED, |(_, columns)| columns))
    }

    /// One item of FROM.
    pub fn source(&mut self, depth: u32, outer: &[Column]) -> (String, Vec<Column>) {
        self.aliases += 1;
        let alias = format!("t{}", self.aliases);
        let sql = match self.between(1, 100) {
            1..=25 if depth > 0 => format!("({}) {alias}", self.query(depth - 1, outer)),
            26..=55 if !self.ctes.is_empty() => format!("{} {alias}", self.ctes[0]),
            56..=58 => format!("(VALUES (1, 2, 3), (7, NULL, 7)) {alias} (customer_id, id, total)"),
            59..=61 => format!("items {alias} (id, total, customer_id)"),
            62..=63 => {
                let columns = qualified(&alias, &[("customer_id", Type::Key)]);
                return (format!("unnest(ARRAY[2, 7, NULL]) {alias} (customer_id)"), columns);
            }
            _ => {
                let (name, columns) = self.pick(RELATIONS);
                return (format!("{name} {alias}"), qualified(&alias, columns));
            }
        };
        (sql, qualified(&alias, DERIVED))
    }

    fn joined(&mut self, depth: u32, outer: &[Column]) -> (String, Vec<Column>) {
        let (mut sql, mut columns) = self.source(depth, outer);
        if self.chance(55) {
            // Without the alias, a name may refer to this query or to an outer one.
            if self.chance(40) {
                for column in &mut columns {
                    column.sql = column.sql.rsplit('.').next().unwrap().to_owned();
                }
            }
            return (sql, columns);
        }
        for position in 0..self.pick(&[1, 1, 1, 2]) {
            let (right, more) = self.source(depth.min(1), outer);
            let kind =
                self.pick(&["JOIN", "JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]);
            let has_key = |all: &[Column]| all.iter().any(|it| it.sql.ends_with(".customer_id"));
            if position == 0 && has_key(&columns) && has_key(&more) && self.chance(25) {
                columns.extend(more);
                columns.push(Column { sql: "customer_id".to_owned(), data_type: Type::Key });
                return (format!("{sql} {kind} {right} USING (customer_id)"), columns);
            }
            let mut on = format!("{} = {}", self.mostly_key(&columns), self.mostly_key(&more));
            columns.extend(more);
            if self.chance(35) {
                on = format!("{on} AND {}", self.predicate(0, &columns, &[]));
            }
            sql = format!("{sql} {kind} {right} ON {on}");
        }
        (sql, columns)
    }

    /// The condition of a WHERE clause.
    pub fn condition(&mut self, depth: u32, own: &[Column], outer: &[Column]) -> String {
        let mut parts = Vec::new();
        if !outer.is_empty() && self.chance(55) {
            parts.push(format!("{} = {}", self.mostly_key(own), self.mostly_key(outer)));
        } else if self.chance(60) {
            parts.push(format!("{} = {}", self.column(own, Type::Key), self.key_value()));
        }
        for _ in 0..self.pick(&[0, 0, 1, 1, 2]) {
            parts.push(self.predicate(depth, own, outer));
        }
        if parts.is_empty() { "true".to_owned() } else { parts.join(" AND ") }
    }

    pub fn predicate(&mut self, depth: u32, own: &[Column], outer: &[Column]) -> String {
        let (key, other) = (self.mostly_key(own), self.column(own, Type::Integer));
        let (not, small) = (self.pick(&["", "NOT "]), self.between(1, 9));
        let visible = [own, outer].concat();
        match self.between(if depth > 0 { 1 } else { 41 }, 100) {
            1..=17 => format!("{key} {not}IN ({})", self.single_column(depth - 1, &visible)),
            18..=31 => format!("{not}EXISTS ({})", self.single_column(depth - 1, &visible)),
            32..=35 => format!("{other} >= {}", self.scalar(depth - 1, &visible)),
            36..=40 => {
                let (one, two) = (self.predicate(depth, own, outer), self.predicate(0, own, outer));
                format!("{not}({one} OR {two})")
            }
            41..=55 => format!("{} = {key}", self.key_value()),
            56..=60 => format!("{key} {not}IN ({}, {})", self.key_value(), self.key_value()),
            61..=70 => format!("{} = {}", self.column(own, Type::Text), self.string()),
            71..=77 => format!("{key} IS {not}NULL"),
            78..=81 => format!("{other} {not}BETWEEN 2 AND {}", self.integer(small)),
            82..=85 => format!("{key} = {}", self.mostly_key(&visible)),
            86..=88 => format!("{} = coalesce({key}, {small})", self.key_value()),
            89..=93 => format!("{} > {other}", self.integer(small)),
            _ => format!("{other} {} {}", self.pick(&["<", ">=", "<>"]), self.integer(small)),
        }
    }

    /// Only qualified names keep their meaning inside a subquery.
    fn body(&mut self, depth: u32, outer: &[Column]) -> (String, Vec<Column>) {
        let outer: Vec<Column> = outer.iter().filter(|it| it.sql.contains('.')).cloned().collect();
        let (from, own) = self.joined(depth, &[]);
        (format!("FROM {from} WHERE {}", self.condition(depth, &own, &outer)), own)
    }

    fn single_column(&mut self, depth: u32, outer: &[Column]) -> String {
        let (body, own) = self.body(depth, outer);
        let column = self.mostly_key(&own);
        match self.between(1, 12) {
            1 => format!("SELECT {column} {body} ORDER BY 1 LIMIT 2"),
            2 => format!("SELECT {column} {body} GROUP BY 1 HAVING count(*) > 1"),
            3 => format!("SELECT max({column}) {body}"),
            4 => format!("SELECT count(*) {body}"),
            _ => format!("SELECT {column} {body}"),
        }
    }

    pub fn scalar(&mut self, depth: u32, outer: &[Column]) -> String {
        let (body, own) = self.body(depth, outer);
        let (function, column) = (self.pick(&["count", "max", "min"]), self.mostly_key(&own));
        format!("(SELECT {function}({column}) {body})")
    }

    /// A query with the columns of [`DERIVED`].
    pub fn query(&mut self, depth: u32, outer: &[Column]) -> String {
        let (body, own) = self.body(depth, outer);
        let (a, b) = (self.mostly_key(&own), self.column(&own, Type::Integer));
        let c = self.column(&own, Type::Integer);
        let list =
            |a: &str, b: &str, c: &str| format!("{a} AS customer_id, {b} AS id, {c} AS total");
        let plain = list(&a, &b, &c);
        match self.between(1, 100) {
            1..=8 => format!("SELECT {plain} {body} ORDER BY total, id DESC, 1 LIMIT 4 OFFSET 1"),
            9..=12 => format!("SELECT DISTINCT {plain} {body}"),
            13..=16 => format!("SELECT DISTINCT ON (2) {plain} {body} ORDER BY 2, 1, 3"),
            17..=28 => {
                let list = list(&a, "count(*)", &format!("max({c})"));
                format!("SELECT {list} {body} GROUP BY 1")
            }
            29..=34 => {
                let list = list(&self.key.to_string(), "count(*)", &format!("min({c})"));
                format!("SELECT {list} {body}")
            }
            35..=46 => {
                let window = self.pick(&["rank()", "count(*)", "dense_rank()"]);
                let partition = self.pick(&[String::new(), format!("PARTITION BY {b}")]);
                let list = list(&a, &b, &format!("{window} OVER ({partition} ORDER BY {c})"));
                format!("SELECT {list} {body}")
            }
            47..=54 if depth > 0 => {
                let operator = self.pick(&["UNION", "UNION ALL", "EXCEPT", "INTERSECT"]);
                format!("(SELECT {plain} {body}) {operator} ({})", self.query(depth - 1, outer))
            }
            55..=64 if depth > 0 => {
                format!("SELECT {} {body}", list(&a, &b, &self.scalar(depth - 1, &own)))
            }
            65..=68 => format!("SELECT {} {body}", list(&self.key.to_string(), &b, &c)),
            _ => format!("SELECT {plain} {body}"),
        }
    }

    /// An aggregate of one table, which shards compute in parts.
    fn aggregation(&mut self) -> String {
        let all = [
            "count(*)",
            "count(status)",
            "sum(total)",
            "avg(total)",
            "avg(price)",
            "sum(id)",
            "max(placed)",
            "min(status)",
            "coalesce(sum(price), 0)",
            "round(avg(id), 2) AS total",
            "max(total) - min(total)",
            "count(DISTINCT total)",
            "count(*)::text",
        ];
        let list = format!("{}, {}", self.pick(&all), self.pick(&all));
        let own = Self::columns_of("orders", "o");
        let condition = self.predicate(0, &own, &[]);
        let body = format!("FROM orders o WHERE {condition}");
        match self.between(1, 5) {
            1 => format!("SELECT status, {list} {body} GROUP BY status"),
            2 => format!("SELECT o.id, status AS s, {list} {body} GROUP BY o.id"),
            3 => {
                let having = self.integer(1);
                format!("SELECT total AS id, {list} {body} GROUP BY 1 HAVING count(*) > {having}")
            }
            4 => format!("SELECT * FROM (SELECT {list} {body}) t (a, b) LIMIT 1"),
            _ => format!("SELECT {list} {body}"),
        }
    }

    /// ORDER BY and LIMIT of one table, which shards apply first.
    fn page(&mut self) -> String {
        let (list, order) = self.pick(&[
            ("*", "total DESC, id"),
            ("id AS n, total AS id", "id DESC, n"),
            ("total AS id, id AS total", "o.id"),
            ("status, id", "1 NULLS FIRST, 2"),
            ("id::text", "id"),
            ("row_to_json(o)::text", "placed DESC NULLS LAST, id"),
            ("id, count(*) OVER ()", "price, id"),
        ]);
        let condition = self.predicate(0, &Self::columns_of("orders", "o"), &[]);
        let (limit, offset) = (self.integer(3), self.between(0, 2));
        format!(
            "SELECT {list} FROM orders o WHERE {condition} ORDER BY {order} LIMIT {limit} OFFSET {offset}"
        )
    }

    /// Rows by a string key, a composite key or a primary key.
    fn lookup(&mut self) -> String {
        match self.between(1, 3) {
            1 => format!("SELECT * FROM accounts WHERE name = {}", self.string()),
            2 => {
                let (status, key) = (self.string(), self.key_value());
                format!("SELECT * FROM events WHERE status = {status} AND customer_id = {key}")
            }
            _ => format!("SELECT * FROM orders WHERE id = {}", self.between(1, 24)),
        }
    }
}

fn qualified(alias: &str, columns: Columns) -> Vec<Column> {
    let column = |&(name, data_type)| Column { sql: format!("{alias}.{name}"), data_type };
    columns.iter().map(column).collect()
}
