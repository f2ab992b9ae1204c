//! Distributes tables and schemas. Planning needs no Citus, so a refusal changes nothing.

use rung_api::{TableSpread, TableSpreadRequest};
use rung_proto::{Code, Failure};

use super::conversion::{Conversion, TRUNCATE_LOCAL};
use super::migration::Migration;
use super::schema::{Keys, PENDING, Schema, Table};
use super::{Session, literal, with_tables};
use crate::server::sql::quoted;

/// Schemas with objects of extensions, or with the pending reference tables `$1`, are shared.
const TENANT_SCHEMAS: &str = "
    SELECT quote_ident(nspname) FROM pg_namespace n
    WHERE nspname <> 'public' AND pg_get_userbyid(nspowner) = current_database()
      AND n.oid NOT IN (SELECT schemaid FROM pg_dist_schema)
      AND n.oid NOT IN (SELECT extnamespace FROM pg_extension)
      AND n.oid NOT IN (SELECT relnamespace FROM pg_class WHERE oid = ANY ($1)
          OR oid IN (SELECT logicalrelid FROM pg_dist_partition WHERE colocationid <> 0))
    ORDER BY 1";
/// Policies that read a setting by a computed name, directly or in the app's functions.
const UNTRACKED_POLICIES: &str = r#"
    WITH RECURSIVE code (policy, source) AS (
        SELECT format('the policy %I on %s', polname, polrelid::regclass),
            concat(pg_get_expr(polqual, polrelid), ' ', pg_get_expr(polwithcheck, polrelid))
        FROM pg_policy WHERE coalesce(pg_partition_root(polrelid), polrelid::regclass) = ANY ($1)
        UNION SELECT policy, pg_get_functiondef(oid) FROM code, pg_proc
        WHERE pg_get_userbyid(proowner) = current_database() AND prokind = 'f'
            AND source ~* ($$\m$$ || regexp_replace(proname, $$\W$$, '.', 'g') || $$"?\s*\($$))
    SELECT policy FROM code WHERE source ~* $$\mcurrent_setting"?\s*\((?!\s*'[^']*'(::text)?\s*[,)])$$"#;

impl Session {
    /// Distributes a table, together with the pending reference tables.
    ///
    /// Citus rebuilds and restricts every table that foreign keys tie to a reference table. Such a reference table is pending until the first table or schema is sharded.
    pub async fn distribute(&self, request: &TableSpreadRequest) -> Result<(), Failure> {
        let mut conversion = self.plan_table(request).await?;
        let schema = Schema::read(self).await?;
        let table = schema.find(&request.table)?;
        let has_links =
            schema.links().any(|(from, _, to)| from.name == table.name || to.name == table.name);
        if conversion.tables.is_empty() {
            // An earlier attempt may have been interrupted after its commit.
            let unfinished = Vec::from_iter((!has_links).then(|| table.name.clone()));
            return self.execute(&with_tables(TRUNCATE_LOCAL, &unfinished)).await;
        }
        let is_sharded =
            |it: &Table| matches!(it.spread, Some(TableSpread::Key(_) | TableSpread::Schema));
        if request.spread != TableSpread::Reference || schema.tables.values().any(is_sharded) {
            for pending in
                schema.tables.values().filter(|it| it.is_pending && it.name != table.name)
            {
                conversion.add(pending, &TableSpread::Reference);
            }
        } else if has_links && !table.is_managed {
            return self.defer_reference(table).await;
        }
        self.check_policy_settings(&conversion.tables).await?;
        self.convert(&conversion).await
    }

    /// The mark follows the table through renames, and is not dumped.
    pub(super) async fn defer_reference(&self, table: &Table) -> Result<(), Failure> {
        self.execute(&format!("COMMENT ON TRIGGER rung_two_phase ON {} IS 'reference'", table.name))
            .await
    }

    /// Returns the conversion that distributes a table.
    pub async fn plan_table(&self, request: &TableSpreadRequest) -> Result<Conversion, Failure> {
        self.check_expressions().await?;
        let schema = Schema::read(self).await?;
        let (mut migration, conversion, keys) = schema.plan_table(request)?;
        for (reason, statement) in self.null_keys(&keys).await? {
            migration.alter(reason, statement);
        }
        migration.refuse(&schema.find(&request.table)?.name)?;
        self.check_policy_settings(&conversion.tables).await?;
        let is_member = |table: &Table| keys.contains_key(&*table.name);
        require_references(&schema, |table, target| {
            is_member(table) && !is_member(target) && target.spread.is_none()
        })?;
        Ok(conversion)
    }

    /// For each shard key with NULL values, that fact and the outline of a statement.
    pub(super) async fn null_keys(
        &self,
        keys: &Keys<'_>,
    ) -> Result<Vec<(String, String)>, Failure> {
        let mut found = Vec::new();
        for (name, key) in keys {
            let column = quoted(key, '"');
            let nulls = format!("SELECT 1 FROM {name} WHERE {column} IS NULL LIMIT 1");
            if self.first(&nulls).await?.is_some() {
                let statement = format!("UPDATE {name} SET {column} = ... WHERE {column} IS NULL");
                found.push((format!("{name}.{key} has NULL values"), statement));
            }
        }
        Ok(found)
    }

    async fn check_policy_settings(&self, tables: &[String]) -> Result<(), Failure> {
        let Some(policy) = self.first(&with_tables(UNTRACKED_POLICIES, tables)).await? else {
            return Ok(());
        };
        Err(Failure::new(Code::Precondition, format!("{policy} computes the name of a setting"))
            .because(
                "that setting may not reach the shards, where the policy would admit wrong rows",
            )
            .next("use a constant name, as in current_setting('app.tenant')"))
    }

    /// Fails if Citus would refuse a table outside the schema `public`.
    pub async fn check_schemas(&self) -> Result<(), Failure> {
        self.check_expressions().await?;
        let schema = Schema::read(self).await?;
        schema.plan_schemas().refuse("the schemas")?;
        let tables: Vec<_> = schema
            .tables
            .values()
            .filter(|it| moves(it) || it.is_pending)
            .map(|it| it.name.clone())
            .collect();
        self.check_policy_settings(&tables).await?;
        require_references(&schema, |table, target| {
            moves(table)
                && table.schema != target.schema
                && target.spread != Some(TableSpread::Reference)
        })
    }

    /// Distributes one more schema, and returns whether none was left. With pending reference
    /// tables it distributes all at once, or Citus would first rebuild the tables of the others.
    pub async fn distribute_schemas(&self) -> Result<bool, Failure> {
        let tables = self.rows(PENDING).await?.concat();
        let mut schemas = self.rows(&with_tables(TENANT_SCHEMAS, &tables)).await?.concat();
        if schemas.is_empty() {
            return Ok(true);
        } else if tables.is_empty() {
            schemas.truncate(1);
        }
        let reference = |name: &String| format!("SELECT create_reference_table({})", literal(name));
        let mut conversion = Conversion {
            commands: tables.iter().map(reference).collect(),
            tables,
            is_replay: false,
        };
        for schema in &schemas {
            let tables = format!(
                "SELECT oid::regclass FROM pg_class WHERE relnamespace = {}::regnamespace
                 AND relkind IN ('r', 'p') AND NOT relispartition",
                literal(schema)
            );
            conversion.tables.extend(self.rows(&tables).await?.concat());
            conversion.add_schema(schema);
        }
        self.convert(&conversion).await.map(|()| false)
    }
}

impl Schema {
    pub(super) fn plan_table<'a>(
        &'a self,
        request: &'a TableSpreadRequest,
    ) -> Result<(Migration, Conversion, Keys<'a>), Failure> {
        let table = self.find(&request.table)?;
        let (mut migration, mut conversion) = (Migration::default(), Conversion::default());
        let (name, mut keys) = (table.name.as_str(), Keys::new());
        match (table.spread.as_ref().filter(|_| !table.is_pending), &request.spread) {
            (Some(current), wanted) if current == wanted => {}
            (Some(_), _) => {
                let what = format!("{name} is already distributed differently");
                return Err(
                    Failure::new(Code::Precondition, what).next("run `ctl shard undo` first")
                );
            }
            (None, TableSpread::Key(key)) if table.type_of(key).is_none() => {
                let what = format!("{key} cannot be the shard key of {name}");
                return Err(Failure::new(Code::Usage, what)
                    .next("on PostgreSQL, specify one existing column that is not generated"));
            }
            (None, TableSpread::Key(key)) => {
                keys = self.with_related(Keys::from([(name, key.as_str())]));
                migration = Migration::for_keys(self, &keys);
                for (name, key) in &keys {
                    conversion.add(&self.tables[*name], &TableSpread::Key((*key).to_owned()));
                }
            }
            (None, TableSpread::Reference) => {
                migration.prepare(table);
                conversion.add(table, &request.spread);
            }
            (None, TableSpread::First | TableSpread::Schema) => {
                return Err(Failure::new(Code::Usage, "specify a shard key or a reference table"));
            }
        }
        Ok((migration, conversion, keys))
    }

    pub(super) fn plan_schemas(&self) -> Migration {
        let mut migration = Migration::default();
        for (table, link, target) in self.links() {
            if moves(target) && table.schema != target.schema {
                let why = format!("{} references the schema {}", table.name, target.schema);
                migration.drop_link(why, table, link);
            }
        }
        self.tables.values().filter(|it| moves(it)).for_each(|table| migration.prepare(table));
        migration
    }
}

pub(super) fn moves(table: &Table) -> bool {
    table.schema != "public" && table.spread.is_none()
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
