//! Distributes tables and schemas. Planning needs no Citus, so a refusal changes nothing.

use rung_proto::api::{TableSpread, TableSpreadRequest};
use rung_proto::{Code, Failure};

use super::schema::{Keys, Schema, Table, refuse};
use super::{Session, literal};
use crate::sql::quoted;

/// Schemas with objects of extensions are shared by all tenants.
const NEXT_SCHEMA: &str = "
    SELECT quote_ident(nspname) FROM pg_namespace n
    WHERE nspname <> 'public' AND pg_get_userbyid(nspowner) = current_database()
      AND n.oid NOT IN (SELECT schemaid FROM pg_dist_schema)
      AND n.oid NOT IN (SELECT extnamespace FROM pg_extension)
      AND n.oid NOT IN (SELECT relnamespace FROM pg_dist_partition
                        JOIN pg_class c ON c.oid = logicalrelid WHERE colocationid <> 0)
    ORDER BY 1 LIMIT 1";
/// Needed to change foreign keys to reference tables in the transaction that copies rows.
const SEQUENTIAL: &str = "SET LOCAL citus.multi_shard_modify_mode = sequential";

impl Session {
    /// Distributes a table. Citus cannot propagate DDL from a query with several statements.
    pub async fn distribute(&self, request: &TableSpreadRequest) -> Result<(), Failure> {
        for query in self.plan_table(request).await? {
            self.execute(&query).await?;
        }
        Ok(())
    }

    /// Returns the queries that distribute a table.
    pub async fn plan_table(&self, request: &TableSpreadRequest) -> Result<Vec<String>, Failure> {
        self.check_expressions().await?;
        let schema = Schema::read(self).await?;
        let table = schema.find(&request.table)?;
        let name = &table.name;
        match (&table.spread, &request.spread) {
            (Some(current), wanted) if current == wanted => {
                // An earlier attempt may have been interrupted before its last query.
                Ok(Vec::from_iter(
                    (!has_links(&schema, table)).then(|| truncate_local(&literal(name))),
                ))
            }
            (Some(_), _) => Err(Failure::new(
                Code::Precondition,
                format!("{name} is already distributed differently"),
            )
            .next(format!("run SELECT undistribute_table({}) first", quoted(name, '\'')))),
            (None, TableSpread::Key(key)) => self.plan_key(&schema, table, key).await,
            (None, TableSpread::Reference) => {
                refuse(name, table.obstacles.clone())?;
                let name = literal(name);
                Ok(vec![format!(
                    "{SEQUENTIAL}; SELECT create_reference_table({name}); {}",
                    truncate_local(&name)
                )])
            }
            (None, TableSpread::First | TableSpread::Schema) => {
                Err(Failure::new(Code::Usage, "specify a shard key or a reference table"))
            }
        }
    }

    async fn plan_key(
        &self,
        schema: &Schema,
        table: &Table,
        key: &str,
    ) -> Result<Vec<String>, Failure> {
        let name = table.name.as_str();
        if table.type_of(key).is_none() {
            return Err(Failure::new(
                Code::Usage,
                format!("{key} cannot be the shard key of {name}"),
            )
            .next("on PostgreSQL, specify one existing column that is not generated"));
        }
        let keys = schema.with_related(Keys::from([(name, key)]));
        let mut obstacles = schema.obstacles(&keys);
        for (name, key) in &keys {
            let column = quoted(key, '"');
            let nulls = format!("SELECT 1 FROM {name} WHERE {column} IS NULL LIMIT 1");
            if self.first(&nulls).await?.is_some() {
                let migration = format!("UPDATE {name} SET {column} = ... WHERE {column} IS NULL");
                obstacles.push((format!("{name}.{key} has NULL values"), migration));
            }
        }
        refuse(name, obstacles)?;
        let is_member = |table: &Table| keys.contains_key(&*table.name);
        require_references(schema, |table, target| {
            is_member(table) && !is_member(target) && target.spread.is_none()
        })?;
        if !has_links(schema, table) {
            // Writes wait. `create_distributed_table_concurrently` never catches up with updates
            // of rows that stay on the coordinator: their new tables get a primary key too late.
            let (name, key) = (literal(name), literal(key));
            let create = format!("SELECT create_distributed_table({name}, {key})");
            return Ok(vec![create, truncate_local(&name)]);
        }
        // No foreign key is ever unenforced, at the price of locking the tables during the copy.
        let names: Vec<&str> = keys.keys().copied().collect();
        let mut sql = vec![format!("BEGIN; {SEQUENTIAL}"), format!("LOCK {}", names.join(", "))];
        let links: Vec<_> = schema
            .links()
            .filter(|(table, _, target)| is_member(table) || is_member(target))
            .collect();
        sql.extend(links.iter().map(|(table, link, _)| table.drop_constraint(&link.name)));
        for (name, key) in &keys {
            let (name, key) = (literal(name), literal(key));
            sql.extend([
                format!("SELECT create_distributed_table({name}, {key})"),
                truncate_local(&name),
            ]);
        }
        sql.extend(links.iter().map(|(table, link, _)| {
            format!("ALTER TABLE {} ADD CONSTRAINT {} {}", table.name, link.name, link.definition)
        }));
        sql.push("COMMIT".to_owned());
        Ok(sql)
    }

    /// Fails if Citus would refuse a table outside the schema `public`.
    pub async fn check_schemas(&self) -> Result<(), Failure> {
        self.check_expressions().await?;
        let schema = Schema::read(self).await?;
        let moves = |table: &Table| table.schema != "public" && table.spread.is_none();
        let mut obstacles = Vec::new();
        for (table, link, target) in schema.links() {
            if moves(target) && table.schema != target.schema {
                let why = format!("{} references the schema {}", table.name, target.schema);
                obstacles.push((why, table.drop_constraint(&link.name)));
            }
        }
        obstacles.extend(
            schema.tables.values().filter(|it| moves(it)).flat_map(|it| it.obstacles.clone()),
        );
        refuse("the schemas", obstacles)?;
        require_references(&schema, |table, target| {
            moves(table)
                && table.schema != target.schema
                && target.spread != Some(TableSpread::Reference)
        })
    }

    /// Distributes one more schema, and those that later sessions create. Returns whether all are.
    pub async fn distribute_schemas(&self, database: &str) -> Result<bool, Failure> {
        let Some(schema) = self.first(NEXT_SCHEMA).await? else {
            let database = quoted(database, '"');
            self.execute(&format!(
                "SET LOCAL citus.enable_ddl_propagation = off;
                 ALTER DATABASE {database} SET citus.enable_schema_based_sharding = on"
            ))
            .await?;
            return Ok(true);
        };
        let schema = literal(&schema);
        self.execute(&format!(
            "{SEQUENTIAL}; SELECT citus_schema_distribute({schema});
             {} FROM pg_dist_partition JOIN pg_dist_schema USING (colocationid)
             WHERE schemaid = {schema}::regnamespace",
            truncate_local("logicalrelid")
        ))
        .await?;
        Ok(false)
    }
}

fn has_links(schema: &Schema, table: &Table) -> bool {
    schema.links().any(|(from, _, to)| from.name == table.name || to.name == table.name)
}

/// Citus leaves the original rows on the coordinator, where they would violate later constraints.
fn truncate_local(table: &str) -> String {
    format!("SELECT truncate_local_data_after_distributing_table({table})")
}

/// Refuses a foreign key whose target would be missing on other shards.
fn require_references(
    schema: &Schema,
    is_missing: impl Fn(&Table, &Table) -> bool,
) -> Result<(), Failure> {
    let Some((table, _, target)) =
        schema.links().find(|(table, _, target)| is_missing(table, target))
    else {
        return Ok(());
    };
    Err(Failure::new(Code::Precondition, format!("Citus cannot distribute {}", table.name))
        .because(format!("it references {}, which is not on every shard", target.name))
        .next(format!("run `ctl shard reference DATABASE {}` first", target.name)))
}
