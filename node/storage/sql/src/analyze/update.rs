//! UPDATE.

use sqlparser::ast::{TableFactor, Update, UpdateTableFromKind};

use super::Analyzer;
use super::expression::quoted;
use super::from::table_columns;
use super::insert::row_key;
use super::plan::{Change, KeyValues, Tag};
use super::returning::remember;
use super::scope::{Place, Relations, Scope, ScopeRelation, folded};
use crate::{SqlError, SqlState};

impl Analyzer<'_> {
    pub(super) fn update(&mut self, update: &Update) -> Result<Change, SqlError> {
        let plain = update.or.is_none()
            && update.order_by.is_empty()
            && update.limit.is_none()
            && update.output.is_none()
            && update.on_cluster.is_none()
            && update.settings.is_none()
            && update.table.joins.is_empty();
        if !plain {
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, "syntax error in UPDATE"));
        }
        let TableFactor::Table { name: table, alias, args: None, .. } = &update.table.relation
        else {
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, "UPDATE needs the name of a table"));
        };
        let relation = self.target(table)?;
        self.record_update(&relation, &update.assignments);
        let name = match alias {
            Some(alias) => folded(&alias.name),
            None => relation.name.clone(),
        };
        let from = match &update.from {
            None => None,
            Some(UpdateTableFromKind::AfterSet(from)) => Some(self.relations_of(from, None)?),
            Some(UpdateTableFromKind::BeforeSet(_)) => {
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, "FROM must follow SET"));
            }
        };
        let mut relations = Relations::one(ScopeRelation {
            name: name.clone(),
            columns: table_columns(&relation, "r0"),
            key: Vec::new(),
            out_of_reach: None,
            is_function: false,
            system_columns: Vec::new(),
        });
        let others = from.as_ref().map(|from| from.relations.clone()).unwrap_or_default();
        relations.append(others.clone())?;
        let scope = Scope::new(&relations, Place::Assignment, None);
        let mut set = self.assignments(&update.assignments, &relation, scope)?.join(", ");
        let mut keys = KeyValues::default();
        let (names, values): (Vec<String>, Vec<String>) =
            std::mem::take(&mut self.assigned_values).into_iter().unzip();
        if let Some(first) = names.first().filter(|_| self.snapshots.acts_on_target) {
            // This counts the rows to update. The later assignment to the same column prevails.
            set = format!("{} = rung_note_row({}), {set}", quoted(first), row_key(&relation, "r0"));
        }
        keys.columns = names;
        remember(&mut keys, &values);
        let from = match from.filter(|from| !from.sql.is_empty()) {
            Some(from) => format!(" FROM {}", from.sql),
            // With FROM, SQLite computes all new values before it changes a row.
            None if self.snapshots.changed_reads > 0 || self.snapshots.acts_on_target => {
                " FROM (SELECT 1)".to_owned()
            }
            None => String::new(),
        };
        let condition = match &update.selection {
            None => None,
            Some(condition) => Some(self.condition(condition, "WHERE", scope.at(Place::Where))?),
        };
        let (returning, columns) =
            self.returning(update.returning.as_deref(), &relation, &name, others)?;
        let condition = self.snapshots.where_clause(condition);
        Ok(Change {
            sql: format!(
                "UPDATE {} AS r0 SET {set}{from}{condition}{returning}",
                quoted(&relation.name)
            ),
            returning: columns,
            tag: Tag::Update,
            target: relation,
            keys,
            notes_rows: false,
        })
    }
}
