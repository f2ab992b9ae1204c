//! Rehearses a change on a temporary server that has the database's schema and no rows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;

use rung_api::{ShardRehearsal, TableSpreadRequest};
use rung_proto::{Code, Failure};

use super::conversion::Conversion;
use super::schema::{Keys, Table};
use super::tables::moves;
use super::trial::Trial;
use super::{FIRST_PORT, Login, Schema, Session, literal};
use crate::Problem;
use crate::backup::dump;
use crate::backup::upgrade::Source;
use crate::server::access::connect_as_app;
use crate::server::citus_settings::configuration;
use crate::server::home::Home;
use crate::server::process;
use crate::server::running::Running;

const MAX_STATEMENTS: usize = 5000;
const SETTINGS: &str = "fsync = off\nshared_buffers = 32MB\nwal_keep_size = 0\nmax_connections = 40\n\
    max_locks_per_transaction = 2048\ncitus.shard_count = 8\n";

/// The inputs of a rehearsal.
pub struct Rehearsal<'a> {
    /// The app's session on the real coordinator, which is only read.
    pub live: &'a Session,
    pub source: &'a Source,
    pub scratch: &'a Home,
    pub database: &'a str,
    pub major: u32,
    /// Two empty scratch files.
    pub files: [File; 2],
}

impl Rehearsal<'_> {
    /// Distributes a table, or else the schemas. `calls` has the statements of the replicas. Blocks
    /// on file operations.
    pub async fn run(
        &self,
        request: Option<&TableSpreadRequest>,
        mut calls: BTreeMap<String, u64>,
    ) -> Result<ShardRehearsal, Failure> {
        self.live.check_roles().await?;
        self.live.check_expressions().await?;
        let before = Schema::read(self.live).await?;
        let (mut migration, keys) = match request.map(|it| before.plan_table(it)).transpose()? {
            Some((migration, _, keys)) => (migration, keys),
            None => (before.plan_schemas(), Keys::new()),
        };
        let nulls = self.live.null_keys(&keys).await?;
        let is_member = |it: &Table| keys.contains_key(&*it.name) || request.is_none() && moves(it);
        let missing = before
            .links()
            .filter(|(from, _, to)| is_member(from) && !is_member(to) && to.spread.is_none());
        let references: BTreeSet<_> = missing.map(|(.., to)| to.name.clone()).collect();
        for name in &references {
            migration.prepare(&before.tables[name]);
        }
        self.add_recorded(&mut calls).await.map_err(failed)?;
        let _server = Box::pin(self.start()).await.map_err(failed)?;
        let app = self.session(Login::App).await?;
        let trial = Trial::prepare(&app, &before, calls).await?;
        let old = Schema::read(&app).await?.rules();
        self.copy_distribution(&app, &before).await?;
        app.execute_each(&migration.statements()).await?;
        let new = Schema::read(&app).await?.rules();
        for name in &references {
            app.defer_reference(&before.tables[name]).await?;
        }
        if let Some(request) = request {
            app.distribute(request).await?;
        } else {
            app.check_schemas().await?;
            while !app.distribute_schemas().await? {}
        }
        let mut report = trial.run(&app).await?;
        report.migration = nulls.into_iter().map(|it| it.1).chain(migration.statements()).collect();
        let command = |name| format!("-- then run: ctl shard reference {} {name}", self.database);
        report.migration.extend(references.iter().map(command));
        for (name, old) in old {
            match new.get(&name) {
                None => report.lost.push(format!("{name}{old}")),
                Some(new) if *new != old => {
                    report.weakened.push(format!("{name}{old} becomes{new}"))
                }
                Some(_) => {}
            }
        }
        let tables = Schema::read(&app).await?.tables.into_values();
        report.managed = tables.filter(|it| it.is_managed).map(|it| it.name).collect();
        Ok(report)
    }

    /// Adds the primary's statements. Unlike those that nodes report, they are not truncated.
    async fn add_recorded(&self, calls: &mut BTreeMap<String, u64>) -> Result<(), Problem> {
        let query = format!(
            "SELECT query, calls FROM pg_stat_statements WHERE pg_get_userbyid(userid) = {}
             AND length(query) < 20000 ORDER BY calls DESC LIMIT {MAX_STATEMENTS}",
            literal(self.database)
        );
        for row in self.source.admin().await?.rows(&query).await? {
            let [text, count] = &row[..] else { continue };
            let reported = calls.remove(
                &text.chars().take(crate::server::statistics::MAX_TEXT).collect::<String>(),
            );
            calls.insert(text.clone(), reported.or(count.parse().ok()).unwrap_or_default());
        }
        Ok(())
    }

    async fn start(&self) -> Result<Running, Problem> {
        let (home, database) = (self.scratch, self.database);
        let file_error = |error| Problem::io("a scratch file", error);
        let settings = configuration(self.major) + SETTINGS;
        let server = dump::temporary_server(home, database, self.major, &settings).await?;
        // The server is its own shard 0.
        let endpoint = home.link().join(format!(".s.PGSQL.{FIRST_PORT}"));
        std::os::unix::fs::symlink(home.socket(), endpoint).map_err(file_error)?;
        let dump_file = || self.files[0].try_clone().map_err(file_error);
        let mut export = dump::program(home, "pg_dump", &self.source.sockets)?;
        export.args(["-Fc", "--schema-only", "-d", database]).stdout(dump_file()?);
        process::run(export).await?;
        dump::restore(home, database, dump_file()?, &self.files[1], dump::DumpRoles::Existing)
            .await?;
        Ok(server)
    }

    async fn session(&self, login: Login) -> Result<Session, Failure> {
        let stream = match login {
            Login::App => connect_as_app(&self.scratch.socket()).await,
            Login::Superuser => tokio::net::UnixStream::connect(self.scratch.socket()).await,
        };
        Session::open(Box::new(stream.map_err(failed)?), self.database, login).await
    }

    /// Enables Citus, and distributes the tables that the real database has distributed.
    async fn copy_distribution(&self, app: &Session, schema: &Schema) -> Result<(), Failure> {
        // A migration may have changed the schema since the first check.
        app.check_expressions().await?;
        let superuser = self.session(Login::Superuser).await?;
        superuser.install(self.database, 0).await?;
        superuser.register(0).await?;
        superuser.allow_conversions(self.database).await?;
        superuser.enable_two_phase_commit().await?;
        let mut conversion = Conversion { is_replay: true, ..Default::default() };
        for table in schema.tables.values() {
            match &table.spread {
                Some(_) if table.is_pending => app.defer_reference(table).await?,
                Some(spread) => conversion.add(table, spread),
                None => {}
            }
        }
        app.convert(&conversion).await
    }
}

fn failed(problem: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Precondition, "the schema cannot be copied to a temporary server")
        .because(problem)
        .next("correct the cause, then try again")
}
