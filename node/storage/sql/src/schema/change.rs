//! A change of the schema: the catalog before it, and as it shall be after it.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use rusqlite::Connection;
use sqlparser::ast::{Expr, ObjectName};

use super::sequences::Options;
use super::{names, translate};
pub(super) use crate::catalog::{missing_column, missing_relation};
use crate::{
    Catalog, Context, Relation, RelationKind, Sequence, SqlError, SqlState, TypeUse, catalog_store,
};

/// Statements change `after`; [`super::apply`] then makes SQLite's schema follow.
pub(super) struct Change<'a> {
    pub connection: &'a Connection,
    pub context: &'a Context,
    pub before: &'a Catalog,
    pub after: Catalog,
    /// What rows that exist get in a column, by table and column number: an expression
    /// of SQLite's over the table as it was before.
    pub values: HashMap<(u32, i16), String>,
    /// What the statement says of the sequences of identity columns that it declares.
    pub identities: VecDeque<Options>,
    /// What its client is told besides.
    pub notices: Vec<String>,
    /// See [`crate::Executor::set_omits_collations`].
    pub omits_collations: bool,
    /// The oids of the tables whose rows must be rewritten.
    pub rebuilt: BTreeSet<u32>,
}

impl<'a> Change<'a> {
    pub fn new(connection: &'a Connection, before: &'a Catalog, context: &'a Context) -> Self {
        Self {
            connection,
            context,
            before,
            after: before.clone(),
            values: HashMap::new(),
            identities: VecDeque::new(),
            notices: Vec::new(),
            omits_collations: false,
            rebuilt: BTreeSet::new(),
        }
    }

    pub fn oid(&self) -> Result<u32, SqlError> {
        catalog_store::next_oid(self.connection)
    }

    /// A table or view by the name in a statement.
    pub fn relation(&self, name: &ObjectName) -> Result<Arc<Relation>, SqlError> {
        let name = names::object(name)?;
        self.after.relations.get(&name).cloned().ok_or_else(|| missing_relation(&name))
    }

    /// A table by the name in a statement.
    pub fn table(&self, name: &ObjectName) -> Result<Arc<Relation>, SqlError> {
        let relation = self.relation(name)?;
        match relation.kind {
            RelationKind::Table => Ok(relation),
            RelationKind::View => Err(SqlError::new(
                SqlState::WRONG_OBJECT_TYPE,
                format!("\"{}\" is not a table", relation.name),
            )),
        }
    }

    pub fn put(&mut self, mut relation: Relation) {
        super::apply::prune_declared(&mut relation);
        if relation.kind == RelationKind::View
            || self.before.relation_by_oid(relation.oid).is_none()
        {
            relation.row_format.has_collations = !self.omits_collations;
        }
        self.after.relations.insert(relation.name.clone(), Arc::new(relation));
    }

    pub fn put_sequence(&mut self, sequence: Sequence) {
        self.after.sequences.insert(sequence.name.clone(), Arc::new(sequence));
    }

    /// A default expression as SQLite's, checked to give the column's type and to
    /// mention no column.
    pub fn default_value(&self, default: &Expr, target: &TypeUse) -> Result<String, SqlError> {
        translate::assignment(default, target, None, &self.after, self.context)
    }

    /// Whether a name may be chosen for a relation, an index or a sequence.
    pub fn is_taken(&self, name: &str) -> bool {
        names::taken(&self.after, name).is_some()
    }
}
