//! What the indexes of a database need on PostgreSQL, and which of them may reject rows there.

use std::collections::BTreeSet;

use crate::analyze::type_of_expression;
use crate::catalog::split_key;
use crate::parse::parse_expression;
use crate::{Catalog, Context, PgType, Relation, TypeUse};

/// A string of this many characters always fits into an entry of PostgreSQL's B-trees.
const MAX_SAFE_CHARACTERS: i32 = 670;

impl Catalog {
    /// The B-trees that may have been meant as GIN or hash indexes, as `index on table`: those on
    /// documents or arrays, and those on long strings whose method was not recorded.
    pub fn size_limited_indexes(&self) -> Vec<String> {
        let mut found = Vec::new();
        for table in self.relations.values() {
            for index in table.indexes.iter().filter(|it| !it.unique) {
                let clauses = table.declared.indexes.get(&index.oid);
                let is_large = |it: TypeUse| match it.base {
                    PgType::Jsonb | PgType::Array(_) => true,
                    PgType::Text | PgType::Varchar | PgType::Char | PgType::Bytea => {
                        clauses.is_none() && !(0..=MAX_SAFE_CHARACTERS).contains(&it.modifier)
                    }
                    _ => false,
                };
                let mut types = index.keys.iter().filter_map(|key| self.key_type(table, key));
                if clauses.is_none_or(|it| it.method.is_none()) && types.any(is_large) {
                    found.push(format!("{} on {}", index.name, table.name));
                }
            }
        }
        found
    }

    /// The extensions with the operator classes that the indexes use.
    pub(super) fn index_extensions(&self) -> BTreeSet<&'static str> {
        let mut found = BTreeSet::new();
        for table in self.relations.values() {
            for index in &table.indexes {
                let Some(clauses) = table.declared.indexes.get(&index.oid) else { continue };
                for (key, class) in index.keys.iter().zip(&clauses.classes) {
                    let base = self.key_type(table, key).map(|it| it.base);
                    found.extend(match (clauses.method.as_deref(), base) {
                        _ if class.ends_with("_trgm_ops") => Some("pg_trgm"),
                        (_, Some(PgType::Jsonb | PgType::Array(_))) => None,
                        (Some("gin"), _) => Some("btree_gin"),
                        (Some("gist"), _) => Some("btree_gist"),
                        _ => None,
                    });
                }
            }
        }
        found
    }

    fn key_type(&self, table: &Relation, key: &str) -> Option<TypeUse> {
        let key = parse_expression(split_key(key).0).ok()?;
        type_of_expression(&key, Some(table), self, &Context::new("", "")).ok()
    }
}
