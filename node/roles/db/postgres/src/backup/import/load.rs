//! The initial copy: a dump in the snapshot at which the replication slot begins.

use std::fs::File;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rung_api::import::{ImportOptions, ImportProgress};
use tokio::sync::watch;
use tokio::time::sleep;

use super::check::refuse_problems;
use super::session::Psql;
use super::source::Source;
use super::{ImportError, Target, literal, unsubscribe};
use crate::Problem;
use crate::backup::dump::{DumpRoles, Loaded, Stream, load, set_default};
use crate::server::home::Home;
use crate::server::process::run;
use crate::server::roles;
use crate::server::sql::quoted;

/// A new slot waits for all transactions that are writing.
const SLOT_TIMEOUT: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Replaces the contents of the primary in `home`.
pub struct Load<'a> {
    pub home: &'a Home,
    pub database: &'a str,
    pub options: &'a ImportOptions,
    /// See [`crate::privileges::revocations`].
    pub revocations: &'a str,
    /// Two empty scratch files.
    pub files: [File; 2],
    pub progress: &'a watch::Sender<ImportProgress>,
}

impl Load<'_> {
    /// Unless the copy is plain, it then has a disabled subscription.
    pub async fn run(&self, source: &mut Source<'_>) -> Result<Loaded, ImportError> {
        unsubscribe(self.home, self.database).await?;
        if self.options.plain {
            return self.copy(source, None).await;
        }
        source.clean_up().await?;
        refuse_problems(&source.check(self.options).await?.findings)?;
        source.publish().await?;
        self.report("waiting for the source's open transactions", None);
        let snapshot = create_slot(source).await?;
        let schema = source.schema().await?;
        let loaded = self.copy(source, Some(&format!("--snapshot={snapshot}"))).await?;
        source.run("COMMIT;").await?;
        Target::connect(self.home, self.database).await?.subscribe(source.service, &schema).await?;
        Ok(loaded)
    }

    fn report(&self, activity: &str, bytes: Option<u64>) {
        let activity = activity.to_owned();
        self.progress.send_replace(ImportProgress { activity, bytes, ..Default::default() });
    }

    async fn roles(&self, source: &mut Source<'_>) -> Result<DumpRoles, ImportError> {
        if !self.options.keep_roles {
            return Ok(DumpRoles::Existing);
        }
        let query = format!(
            "SELECT ARRAY[name::text, '', left(no_inherit::text, 1), groups] \
             FROM ({}) r (name, comment, no_inherit, groups) \
             WHERE quote_ident(name)::regrole IN (:roles)",
            roles::LIST
        );
        Ok(DumpRoles::Keep(roles::from_rows(source.values(&query).await?)))
    }

    /// The statements that give the copy the source's time zone and similar settings.
    async fn settings(&self, source: &mut Source<'_>) -> Result<String, ImportError> {
        let owner = "SELECT coalesce(mode() WITHIN GROUP (ORDER BY relowner), 0)::int8 \
            FROM pg_class WHERE oid IN (:tables)";
        let owner = source.value::<u32>(owner).await?.to_string();
        // The options of the import's other sessions hide some of these settings.
        let mut psql = source.service.program("psql", "")?;
        psql.env_remove("PGOPTIONS");
        let session = Psql::open(psql).await.map_err(ImportError::Source)?;
        let mut plain = Source { service: source.service, session };
        plain.run("SET search_path = pg_catalog;").await?;
        let query = include_str!("settings.sql").replace(":owner", &owner);
        let settings: Vec<(String, String)> = plain.values(&query).await?;
        let alter = format!("ALTER DATABASE {}", quoted(self.database, '"'));
        Ok(settings.iter().map(|(name, value)| set_default(&alter, name, value)).collect())
    }

    /// Loads the output of `pg_dump`, which gets `option`, while it is being written.
    pub(super) async fn copy(
        &self,
        source: &mut Source<'_>,
        option: Option<&str>,
    ) -> Result<Loaded, ImportError> {
        let Self { home, database, revocations, files: [contents, script], .. } = self;
        let (roles, settings) = (self.roles(source).await?, self.settings(source).await?);
        let epilogue = format!("{revocations}\nSET client_encoding = 'UTF8';\n{settings}");
        let (mut dump, (stream, output)) = (source.service.program("pg_dump", "")?, Stream::new()?);
        dump.args(["-Fc", "-Z0", "--no-publications", "--no-subscriptions"]);
        dump.arg("--lock-wait-timeout=60s").args(option).stdout(output);
        let (schemas, extensions) =
            (&self.options.excluded_schemas, source.skipped_extensions().await?);
        dump.args(schemas.iter().map(|it| format!("--exclude-schema={}", quoted(it, '"'))));
        dump.args(extensions.iter().flat_map(|it| &it.1).map(|it| format!("--exclude-table={it}")));
        let report = || match stream.loaded_bytes.load(Ordering::Relaxed) {
            0 => self.report("copying the schema", None),
            bytes => self.report("loading rows and building indexes", Some(bytes)),
        };
        let load =
            Box::pin(load(home, database, (contents, Some(&stream)), script, roles, &epilogue));
        // A failure of `pg_dump` also fails the load, but is reported before its output closes.
        let loaded = tokio::select! {
            biased;
            Err(problem) = run(dump) => return Err(ImportError::Source(problem)),
            loaded = with_reports(load, report) => loaded,
        };
        loaded.map_err(|problem| match problem.script_error() {
            Some(why) => ImportError::refused(
                "the dump cannot be loaded",
                why,
                "correct the cause, then try again",
            ),
            None => ImportError::Target(problem),
        })
    }
}

/// Leaves the session in a transaction with the slot's snapshot, and returns a name for that.
async fn create_slot(source: &mut Source<'_>) -> Result<String, ImportError> {
    let mut replication = source.service.replication().await?;
    let create = format!(
        "CREATE_REPLICATION_SLOT {} LOGICAL pgoutput EXPORT_SNAPSHOT;",
        source.service.name
    );
    let slot = replication.run(&create, SLOT_TIMEOUT).await.map_err(ImportError::Source)?.concat();
    let begin = format!(
        "SELECT format('BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT %L', {}) \\gexec",
        literal(slot.split('|').nth(2).unwrap_or_default())
    );
    source.run(&begin).await?;
    let unpublished = "SELECT oid::regclass FROM (:tables) t EXCEPT SELECT prrelid \
        FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid \
        WHERE pubname = current_setting('rung.import')";
    if let Some(table) = source.values::<String>(unpublished).await?.pop() {
        return Err(ImportError::Source(Problem::Unexpected(format!(
            "{table} was created meanwhile"
        ))));
    }
    source.value("SELECT pg_export_snapshot()").await
}

async fn with_reports<T>(work: impl Future<Output = T>, mut report: impl FnMut()) -> T {
    tokio::pin!(work);
    loop {
        report();
        tokio::select! {
            result = &mut work => return result,
            () = sleep(PROGRESS_INTERVAL) => {}
        }
    }
}
