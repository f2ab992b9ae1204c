//! The columns of a table that locks are derived from.

use std::ffi::c_int;

use super::hash;
use crate::analyze::{quoted, translate_expression};
use crate::catalog::split_key;
use crate::parse::parse_expression;
use crate::{Catalog, Column, ConstraintKind, Context, Index, Relation};

/// For each column of a key: its number in the key's table, and its position in the stored row.
pub(super) type Key = Vec<(i64, c_int)>;

#[derive(Default)]
pub(super) struct TableKeys {
    pub id: u64,
    /// Without one, rows are also locked by their rowid.
    pub has_primary_key: bool,
    /// Names and positions.
    pub columns: Vec<(String, c_int)>,
    pub unique: Vec<Key>,
    /// Of each foreign key: the parent table, the referenced key, and whether it is deferred.
    pub parents: Vec<(u64, Key, bool)>,
    /// Of each partial or expression index that is unique: a query for a row's key, and the
    /// positions of its parameters.
    pub computed: Vec<(String, Vec<c_int>)>,
}

impl TableKeys {
    /// Tables that the catalog lacks, such as those of a queue, have no keys.
    pub fn of(name: &str, catalog: &Catalog) -> Self {
        let mut keys = Self { id: hash(name), ..Self::default() };
        let Some(table) = catalog.relation(name) else { return keys };
        let position = |column: &Column| {
            let live = table.columns.partition_point(|it| it.number < column.number);
            (live + table.row_format.dropped.range(..column.number).count()) as c_int
        };
        keys.has_primary_key = table.primary_key().is_some();
        keys.columns = table.columns.iter().map(|it| (it.name.clone(), position(it))).collect();
        for key in unique_keys(table) {
            keys.unique.push(key.iter().map(|it| (it.number.into(), position(it))).collect());
        }
        keys.parents.extend(table.constraints.iter().filter_map(|constraint| {
            let ConstraintKind::ForeignKey { table: parent, columns, initially_deferred, .. } =
                &constraint.kind
            else {
                return None;
            };
            let pairs = columns.iter().zip(&constraint.columns).map(|(referenced, own)| {
                let number = catalog.relation(parent)?.column(referenced)?.number;
                Some((number.into(), position(table.column(own)?)))
            });
            let mut key = pairs.collect::<Option<Key>>()?;
            key.sort_unstable();
            Some((hash(parent), key, *initially_deferred))
        }));
        let computed = table.indexes.iter().filter(|it| it.unique && plain(table, it).is_none());
        keys.computed = computed.filter_map(|it| keys.query(table, it, catalog)).collect();
        keys
    }

    /// A query for the row with a value of this key.
    pub fn lookup(&self, table: &str, key: &Key) -> String {
        let columns = key.iter().filter_map(|(_, at)| self.columns.iter().find(|it| it.1 == *at));
        let conditions = Vec::from_iter(columns.map(|(name, _)| format!("{} = ?", quoted(name))));
        format!("SELECT 1 FROM {} WHERE {}", quoted(table), conditions.join(" AND "))
    }

    fn query(
        &self,
        table: &Relation,
        index: &Index,
        catalog: &Catalog,
    ) -> Option<(String, Vec<c_int>)> {
        let translate = |text: &str| {
            let expression = parse_expression(text).ok()?;
            translate_expression(&expression, Some(table), catalog, &Context::new("", "")).ok()
        };
        let keys = index.keys.iter().map(|key| translate(split_key(key).0));
        let keys = keys.collect::<Option<Vec<_>>>()?.join(", ");
        let condition = translate(index.predicate.as_deref().unwrap_or("true"))?;
        let (mut row, mut positions) = (String::new(), Vec::new());
        for (name, position) in self.columns.iter().map(|(name, at)| (quoted(name), *at)) {
            if keys.contains(&name) || condition.contains(&name) {
                row.push_str(&format!(", ? AS {name}"));
                positions.push(position);
            }
        }
        let oid = index.oid;
        Some((format!("SELECT {oid}, {keys} FROM (SELECT 0{row}) WHERE {condition}"), positions))
    }
}

/// The unique keys that consist of columns and cover all rows, each sorted by column number.
pub(crate) fn unique_keys(table: &Relation) -> Vec<Vec<&Column>> {
    let constraints = table.keys().map(|it| it.columns.iter().map(|it| table.column(it)).collect());
    let indexes = table.indexes.iter().filter(|it| it.unique).map(|it| plain(table, it));
    let mut keys: Vec<Vec<&Column>> = constraints.chain(indexes).flatten().collect();
    keys.iter_mut().for_each(|key| key.sort_by_key(|column| column.number));
    keys
}

fn plain<'t>(table: &'t Relation, index: &Index) -> Option<Vec<&'t Column>> {
    let column = |key: &String| table.column(split_key(key).0.trim_matches('"'));
    index.keys.iter().map(column).collect::<Option<_>>().filter(|_| index.predicate.is_none())
}
