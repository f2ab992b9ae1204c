//! What `ctl` does with databases whose rows are spread: with the rights of their user.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use rung_db_wire::Cancellation;
use rung_sql::sharding::{Advice, Seen, Spread, advise, comment_with, slot_of_key, spread_of};
use rung_sql::{Catalog, Context, Formats, Parameters, RelationKind, SqlError, SqlState, parse};

use super::{Hands, asking};
use crate::backend::{Call, Operation};
use crate::shared::Shared;

/// Works on one database.
pub struct Operator {
    hands: Hands,
    context: Context,
}

impl Operator {
    /// # Errors
    /// When nobody may use the database.
    pub fn new(shared: Arc<Shared>, database: &str) -> Result<Self, SqlError> {
        if !shared.logins.load().contains_key(database) {
            let what = format!("database \"{database}\" does not exist");
            return Err(SqlError::new(SqlState::UNDEFINED_DATABASE, what));
        }
        let user = shared.users.get(database);
        let hands = Hands::new(shared, user, database, Cancellation::default());
        Ok(Self { hands, context: Context::new(database, database) })
    }

    /// Boxed, as `tell`, so that other crates do not compile once more all that a
    /// session can do.
    pub fn catalog(&mut self) -> BoxFuture<'_, Result<Catalog, SqlError>> {
        let schema = asking::schema(&mut self.hands.first, &self.context);
        schema.map_ok(|(_, catalog)| catalog).boxed()
    }

    fn tell(&mut self, call: Call) -> BoxFuture<'_, Result<(), SqlError>> {
        self.hands.perform(Operation::Write(Arc::new(call)), None).map_ok(drop).boxed()
    }

    /// The tables with how they are spread; nothing for those on shard 0 alone.
    ///
    /// # Errors
    /// When the database does not answer.
    pub async fn tables(&mut self) -> Result<Vec<(String, Option<Spread>)>, SqlError> {
        let catalog = self.catalog().await?;
        let tables = catalog.relations.values().filter(|it| it.kind == RelationKind::Table);
        Ok(tables.map(|table| (table.name.clone(), spread_of(table))).collect())
    }

    /// Says how a table is spread, in its comment.
    ///
    /// # Errors
    /// When it cannot be spread like that.
    pub async fn spread(&mut self, table: &str, spread: Option<Spread>) -> Result<(), SqlError> {
        let catalog = self.catalog().await?;
        let relation = catalog.relation(table).ok_or_else(|| {
            let what = format!("relation \"{table}\" does not exist");
            SqlError::new(SqlState::UNDEFINED_TABLE, what)
        })?;
        let comment = comment_with(relation, spread.as_ref()).replace('\'', "''");
        let name = table.replace('"', "\"\"");
        let text = format!("COMMENT ON TABLE \"{name}\" IS '{comment}'");
        let call = Call {
            statement: parse(&text)?.remove(0),
            types: Arc::default(),
            parameters: Parameters::default(),
            formats: Formats::default(),
            context: self.context.clone(),
        };
        self.tell(call).await
    }

    /// Ways to spread the tables that suit these statements, the best one first.
    ///
    /// # Errors
    /// When the database does not answer.
    pub async fn advise(&mut self, seen: Vec<Seen>) -> Result<Vec<Advice>, SqlError> {
        let (catalog, context) = (self.catalog().await?, self.context.clone());
        // It parses and routes hundreds of statements in many ways.
        let advised = tokio::task::spawn_blocking(move || advise(&catalog, &seen, &context));
        advised.await.map_err(|error| {
            SqlError::new(
                SqlState::INTERNAL,
                format!("the shard key analysis was aborted: {error}"),
            )
        })
    }

    /// The slot and the shard of a key.
    ///
    /// # Errors
    /// When the table is not spread by one.
    pub async fn locate(&mut self, table: &str, key: &str) -> Result<(u16, u16), SqlError> {
        let catalog = self.catalog().await?;
        let slot = slot_of_key(&catalog, table, key, &self.context)?;
        Ok((slot, self.hands.owner(slot).unwrap_or(0)))
    }
}
