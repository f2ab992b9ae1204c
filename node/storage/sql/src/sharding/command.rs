//! What is done with shards: commands of Rung's own, which no client may give.

use rusqlite::params;

use super::catalogs::{former_shards, install, write_catalog};
use super::coordination::{check_movable, to_json};
use super::parcel::{Item, Parcel, Unpack};
use super::share::{self, Share, ShareReport};
use super::{ShardKey, Spread, spread_of};
use crate::analyze::{quoted, quoted_string, translate_assignment};
use crate::catalog::shard_keys::{check_foreign_keys, keyed_tables};
use crate::catalog_store::shard::keep_sequences_apart;
use crate::catalog_store::store_error;
use crate::executor::Executor;
use crate::parse::parse_expression;
use crate::statement::ShardCommand;
use crate::values::slots::SlotSet;
use crate::{
    Catalog, Complete, ConstraintKind, Context, Parameters, PgType, Relation, ResultColumn,
    RowSink, SqlError, SqlState, TypeUse,
};

fn is_not_allowed() -> SqlError {
    SqlError::new(
        SqlState::INSUFFICIENT_PRIVILEGE,
        "permission denied: RUNG SHARD is an internal command",
    )
}

/// A row of bytes that their reader understands.
fn give_row(rows: &mut dyn RowSink, fields: &[&[u8]]) {
    let mut row = Vec::new();
    for field in fields {
        row.extend_from_slice(&(field.len() as i32).to_be_bytes());
        row.extend_from_slice(field);
    }
    let _ = rows.row(&row, fields.len());
}

impl Executor {
    pub(crate) fn shard_command(
        &mut self,
        command: &ShardCommand,
        parameters: &Parameters,
        context: &Context,
        rows: &mut dyn RowSink,
    ) -> Result<Complete, SqlError> {
        if !context.is_internal {
            return Err(is_not_allowed());
        }
        if command.reads() || matches!(command, ShardCommand::Request { .. }) {
            let data_type = TypeUse { base: PgType::Text, modifier: -1 };
            let (name, table_oid, column_number, format) = ("answer".to_owned(), 0, 0, 0);
            let _ =
                rows.columns(&[ResultColumn { name, data_type, table_oid, column_number, format }]);
        }
        let data = parameters.values.first().and_then(Option::as_ref);
        match command {
            ShardCommand::Schema => {
                let catalog = self.catalog()?;
                let text = write_catalog(self.connection(), &catalog)?;
                give_row(rows, &[text.as_bytes()]);
            }
            ShardCommand::Share => give_row(rows, &[to_json(&self.share_report()?)?.as_bytes()]),
            ShardCommand::Request { .. } => {
                let request = data.ok_or_else(|| bad("the request is missing"))?;
                give_row(rows, &[self.coordinate(request, context)?.as_bytes()]);
            }
            ShardCommand::Changes { after } => self.changes_after(*after, rows)?,
            ShardCommand::Begin { shard, schema } => {
                self.begin_shard(*shard, schema.as_deref(), context)?;
            }
            ShardCommand::Give { first, last, to } => self.give(*first, *last, *to)?,
            ShardCommand::Parcel { first } => {
                let parcel: Vec<u8> = self
                    .connection()
                    .query_row("SELECT data FROM _rung_parcels WHERE first = ?1", [first], |row| {
                        row.get(0)
                    })
                    .map_err(store_error)?;
                give_row(rows, &[&parcel]);
            }
            ShardCommand::Take { first, last, changes } => {
                let data = data.ok_or_else(|| bad("the rows are missing"))?;
                self.take(*first, *last, *changes, data)?;
            }
            ShardCommand::Sent { first } => {
                let head: &[u8] = data.ok_or_else(|| bad("the rows are not specified"))?;
                // These slots may have come back and left again since.
                let delete = "DELETE FROM _rung_parcels
                    WHERE first = ?1 AND substr(data, 1, length(?2)) = ?2";
                self.connection().execute(delete, params![first, head]).map_err(store_error)?;
            }
            ShardCommand::Rows { table } => {
                let mut parcel = Parcel::default();
                let catalog = self.catalog()?;
                let relation =
                    catalog.relation(table).ok_or_else(|| bad("there is no such table"))?;
                self.pack(relation, None, &mut parcel)?;
                give_row(rows, &[parcel.bytes()]);
            }
            ShardCommand::Replace => {
                self.replace(data.ok_or_else(|| bad("the rows are missing"))?)?;
            }
        }
        Ok(Complete { tag: "RUNG SHARD".to_owned(), ..Complete::default() })
    }

    fn changes_after(&mut self, after: i64, rows: &mut dyn RowSink) -> Result<(), SqlError> {
        let mut statement = self
            .connection()
            .prepare("SELECT number, text FROM _rung_changes WHERE number > ?1 ORDER BY number")
            .map_err(store_error)?;
        let mut found = statement.query([after]).map_err(store_error)?;
        while let Some(row) = found.next().map_err(store_error)? {
            let number: i64 = row.get(0).map_err(store_error)?;
            let text: String = row.get(1).map_err(store_error)?;
            give_row(rows, &[number.to_string().as_bytes(), text.as_bytes()]);
        }
        Ok(())
    }

    fn begin_shard(
        &mut self,
        shard: u16,
        schema: Option<&str>,
        context: &Context,
    ) -> Result<(), SqlError> {
        let catalog = self.catalog()?;
        if let Some(known) = catalog.shard {
            return match known == shard {
                true => Ok(()),
                false => Err(bad("the file belongs to another shard")),
            };
        }
        let (slots, (changes, former)) = match schema {
            None => {
                check_movable(&catalog)?;
                check_foreign_keys(&catalog)?;
                keyed_tables(&catalog)?;
                (SlotSet::all(), (0, former_shards(self.connection(), &catalog)?))
            }
            Some(schema) => {
                (SlotSet::default(), install(self.connection(), &catalog, schema, context)?)
            }
        };
        share::begin(self.connection(), shard, &slots, changes)?;
        share::set_meta(self.connection(), "former", former.into())?;
        // Those who have the catalog in memory must know.
        let raise = "UPDATE _rung_meta SET value = value + 1 WHERE key = 'version'";
        self.connection().execute(raise, []).map_err(store_error)?;
        self.schema_changed();
        let catalog = self.catalog()?;
        keep_sequences_apart(self.connection(), &catalog)
    }

    pub(super) fn share_report(&mut self) -> Result<ShareReport, SqlError> {
        match self.share()? {
            Some(share) => share::report(self.connection(), &share),
            None => Ok(ShareReport::default()),
        }
    }

    /// Adds the rows of a table to a parcel: all, or those of some slots.
    fn pack(
        &self,
        relation: &Relation,
        slots: Option<(&ShardKey, u16, u16)>,
        parcel: &mut Parcel,
    ) -> Result<(), SqlError> {
        let columns = relation.columns.iter().filter(|column| !column.generated);
        let names: Vec<String> = columns.map(|column| column.name.clone()).collect();
        let list: Vec<String> = names.iter().map(|name| quoted(name)).collect();
        let condition = slots.map_or_else(String::new, in_slots);
        let text = format!("SELECT {} FROM {}{condition}", list.join(", "), quoted(&relation.name));
        let mut statement = self.connection().prepare(&text).map_err(store_error)?;
        let mut rows = statement.query([]).map_err(store_error)?;
        parcel.table(&relation.name, &names);
        while let Some(row) = rows.next().map_err(store_error)? {
            parcel.row();
            for index in 0..names.len() {
                parcel.value(row.get_ref(index).map_err(store_error)?);
            }
        }
        Ok(())
    }

    fn give(&mut self, first: u16, last: u16, to: u16) -> Result<(), SqlError> {
        let Some(share) = self.share()? else { return Err(bad("the file is not a shard")) };
        if (first..=last).any(|slot| !share.slots.contains(slot)) {
            return Err(bad("the shard does not own these slots"));
        }
        let catalog = self.catalog()?;
        check_movable(&catalog)?;
        for table in catalog.relations.values() {
            self.check_foreign_keys_of_rows(table, &catalog)?;
        }
        let tables = keyed_tables(&catalog)?;
        self.release_slots(first, last)?;
        let mut parcel = Parcel::leaving(share.shard, share.version);
        for (table, key) in &tables {
            self.pack(table, Some((key, first, last)), &mut parcel)?;
        }
        // Rows that refer to others go first, so that nothing happens to them.
        for (table, key) in tables.iter().rev() {
            let text =
                format!("DELETE FROM {}{}", quoted(&table.name), in_slots((key, first, last)));
            self.connection().execute(&text, []).map_err(store_error)?;
        }
        self.connection()
            .execute(
                "INSERT INTO _rung_parcels (first, last, shard, data) VALUES (?1, ?2, ?3, ?4)",
                params![first, last, to, parcel.bytes()],
            )
            .map_err(store_error)?;
        let mut slots = share.slots.clone();
        slots.remove(first, last);
        share::save(self.connection(), &slots)
    }

    /// `changes` is the log position at which the parcel was packed, which must be this shard's.
    fn take(
        &mut self,
        first: u16,
        last: u16,
        changes: Option<i64>,
        data: &[u8],
    ) -> Result<(), SqlError> {
        let Some(share) = self.share()? else { return Err(bad("the file is not a shard")) };
        let Some(Item::From { shard, version }) = Unpack::new(data).next()? else {
            return Err(bad("the rows have no source shard"));
        };
        // It may be sent twice, also after the slots have gone on to another shard.
        let taken = "SELECT 1 FROM _rung_taken WHERE shard = ?1 AND first = ?2 AND version >= ?3";
        let is_taken = (self.connection().prepare_cached(taken))
            .and_then(|mut statement| statement.exists(params![shard, first, version]));
        if is_taken.map_err(store_error)? {
            return Ok(());
        }
        let own = self.share_report()?.changes;
        if let Some(changes) = changes.filter(|changes| *changes != own) {
            let state = match changes < own {
                true => SqlState::NEEDS_COORDINATION,
                false => SqlState::ROWS_ELSEWHERE,
            };
            let message =
                format!("the rows are from change {changes}, but the shard is at change {own}");
            return Err(SqlError::new(state, message));
        }
        let note = "INSERT OR REPLACE INTO _rung_taken (shard, first, version) VALUES (?1, ?2, ?3)";
        self.connection().execute(note, params![shard, first, version]).map_err(store_error)?;
        self.receive(&share, first, last, data)
    }

    /// Inserts the rows of a parcel and takes over their slots.
    pub(super) fn receive(
        &mut self,
        share: &Share,
        first: u16,
        last: u16,
        data: &[u8],
    ) -> Result<(), SqlError> {
        let catalog = self.catalog()?;
        self.insert_parcel(data, |name, columns| {
            Ok(insert_text(name, columns, &missing_defaults(&catalog, name, columns)?))
        })?;
        let mut slots = share.slots.clone();
        slots.insert(first, last);
        share::save(self.connection(), &slots)
    }

    /// Inserts the rows of a parcel. `suffix` says what else belongs to the statement for a
    /// table with these columns.
    pub(super) fn unpack(
        &self,
        data: &[u8],
        suffix: impl Fn(&str, &[String]) -> String,
    ) -> Result<(), SqlError> {
        self.insert_parcel(data, |name, columns| {
            Ok(insert_text(name, columns, &[]) + &suffix(name, columns))
        })
    }

    fn insert_parcel(
        &self,
        data: &[u8],
        statement: impl Fn(&str, &[String]) -> Result<String, SqlError>,
    ) -> Result<(), SqlError> {
        let mut parcel = Unpack::new(data);
        let mut insert = None;
        while let Some(item) = parcel.next()? {
            match (item, &mut insert) {
                (Item::From { .. }, _) => {}
                (Item::Table { name, columns }, _) => {
                    let text = statement(&name, &columns)?;
                    insert = Some(self.connection().prepare(&text).map_err(store_error)?);
                }
                (Item::Row(values), Some(insert)) => {
                    insert.execute(rusqlite::params_from_iter(values)).map_err(store_error)?;
                }
                (Item::Row(_), None) => return Err(bad("the rows specify no table")),
            }
        }
        Ok(())
    }

    /// Only what differs is changed: other tables may refer to the rows.
    fn replace(&mut self, data: &[u8]) -> Result<(), SqlError> {
        let Some(Item::Table { name, .. }) = Unpack::new(data).next()? else {
            return Err(bad("the rows specify no table"));
        };
        let catalog = self.catalog()?;
        let relation = catalog.relation(&name).ok_or_else(|| bad("there is no such table"))?;
        if spread_of(relation) != Some(Spread::Reference) {
            return Err(bad("the table is not a reference table"));
        }
        let mut here = Parcel::default();
        self.pack(relation, None, &mut here)?;
        if here.bytes() == data {
            return Ok(());
        }
        let primary = relation.constraints.iter().find(|it| it.kind == ConstraintKind::PrimaryKey);
        let key = primary.map(|primary| primary.columns.clone()).unwrap_or_default();
        if key.is_empty() {
            self.without_foreign_keys(|executor| {
                let delete = format!("DELETE FROM {}", quoted(&name));
                executor.connection().execute_batch(&delete).map_err(store_error)?;
                executor.unpack(data, |_, _| String::new())
            })?;
            return self.check_referring_rows(&name);
        }
        let key_list: Vec<String> = key.iter().map(|column| quoted(column)).collect();
        let keys = |data: &[u8]| -> Result<Vec<Vec<rusqlite::types::Value>>, SqlError> {
            let (mut parcel, mut places, mut keys) = (Unpack::new(data), Vec::new(), Vec::new());
            while let Some(item) = parcel.next()? {
                match item {
                    Item::From { .. } => {}
                    Item::Table { columns, .. } => {
                        places = key
                            .iter()
                            .filter_map(|k| columns.iter().position(|c| c == k))
                            .collect();
                    }
                    Item::Row(row) => keys.push(places.iter().map(|at| row[*at].clone()).collect()),
                }
            }
            Ok(keys)
        };
        let (old, new) = (keys(here.bytes())?, keys(data)?);
        let conditions: Vec<String> = key_list
            .iter()
            .enumerate()
            .map(|(at, column)| format!("{column} = ?{}", at + 1))
            .collect();
        let delete = format!("DELETE FROM {} WHERE {}", quoted(&name), conditions.join(" AND "));
        for gone in old.into_iter().filter(|row| !new.contains(row)) {
            self.connection()
                .execute(&delete, rusqlite::params_from_iter(gone))
                .map_err(store_error)?;
        }
        self.unpack(data, |_, columns| {
            let others = columns.iter().filter(|column| !key.contains(column));
            let set: Vec<String> =
                others.map(|column| format!("{0} = excluded.{0}", quoted(column))).collect();
            let keys = key_list.join(", ");
            match set.is_empty() {
                true => format!(" ON CONFLICT ({keys}) DO NOTHING"),
                false => format!(" ON CONFLICT ({keys}) DO UPDATE SET {}", set.join(", ")),
            }
        })
    }

    /// The share of the database that this file has, if it was ever split.
    pub fn share(&mut self) -> Result<Option<std::sync::Arc<Share>>, SqlError> {
        let Some(shard) = self.catalog()?.shard else { return Ok(None) };
        if let Some(new) = share::load(self.connection(), shard, self.write_state.share.as_deref())?
        {
            self.write_state.share = Some(std::sync::Arc::new(new));
        }
        Ok(self.write_state.share.clone())
    }
}

/// An INSERT with a parameter for each of `columns`, and expressions for further ones.
fn insert_text(table: &str, columns: &[String], more: &[(String, String)]) -> String {
    let given = columns.iter().map(|name| (quoted(name), "?"));
    let more = more.iter().map(|(name, value)| (quoted(name), value.as_str()));
    let (names, values): (Vec<String>, Vec<&str>) = given.chain(more).unzip();
    format!("INSERT INTO {} ({}) VALUES ({})", quoted(table), names.join(", "), values.join(", "))
}

/// The defaults of columns that were added while a parcel was in transit, as was possible before
/// format 8.
///
/// # Errors
/// 42703 if the parcel has a table or a column that no longer exists.
fn missing_defaults(
    catalog: &Catalog,
    table: &str,
    columns: &[String],
) -> Result<Vec<(String, String)>, SqlError> {
    let relation = catalog.relation(table);
    let Some(relation) = relation.filter(|it| columns.iter().all(|name| it.column(name).is_some()))
    else {
        let message = format!("rows in transit have columns that \"{table}\" no longer has");
        return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
    };
    let mut defaults = Vec::new();
    for column in relation.columns.iter().filter(|it| !it.generated && !columns.contains(&it.name))
    {
        let next =
            column.sequence.as_ref().map(|it| format!("nextval({})", quoted_string(&quoted(it))));
        if let Some(default) = column.default.clone().or(next) {
            let (default, context) = (parse_expression(&default)?, Context::new("", ""));
            let value = translate_assignment(&default, &column.data_type, None, catalog, &context)?;
            defaults.push((column.name.clone(), value));
        }
    }
    Ok(defaults)
}

fn in_slots((key, first, last): (&ShardKey, u16, u16)) -> String {
    format!(" WHERE {} BETWEEN {first} AND {last}", key.slot_sql())
}

fn bad(what: &str) -> SqlError {
    SqlError::new(SqlState::INTERNAL, what)
}
