//! The initial copy: a dump in the snapshot at which the replication slot begins.

use std::fs::File;
use std::io::Seek;
use std::time::Duration;

use rung_api::import::{ImportOptions, ImportProgress};
use tokio::sync::watch;
use tokio::time::sleep;

use super::check::refuse_problems;
use super::source::{Service, Source, expand};
use super::{ImportError, Target, literal, unsubscribe};
use crate::Problem;
use crate::backup::dump::{DumpRoles, Loaded, restore_with};
use crate::server::home::Home;
use crate::server::process::run;
use crate::server::roles::{self, summary};

/// A new slot waits for all transactions that are writing.
const SLOT_TIMEOUT: Duration = Duration::from_secs(600);
const COUNT_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
const COUNT_ROWS: &str = "SET statement_timeout = 0; SET search_path = pg_catalog; \
    SELECT format('SELECT jsonb_build_array(%L, %L, count(*)) FROM ONLY %1$I.%2$I', nspname, relname) \
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid IN (:tables) \\gexec";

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
        let roles = self.roles(source).await?;
        if self.options.plain {
            self.dump(source.service, None).await?;
            return self.restore(roles).await;
        }
        source.clean_up().await?;
        refuse_problems(&source.check(self.options).await?.findings)?;
        source.publish().await?;
        self.report("waiting for the source's open transactions", None, None);
        let snapshot = create_slot(source).await?;
        let schema = source.schema().await?;
        self.dump(source.service, Some(&snapshot)).await?;
        let count = expand(COUNT_ROWS) + "\nCOMMIT;";
        let counting =
            async { source.session.run(&count, COUNT_TIMEOUT).await.map_err(ImportError::Source) };
        let (loaded, mut expected) = tokio::try_join!(Box::pin(self.restore(roles)), counting)?;
        self.report("comparing row counts", None, None);
        let target = Target::connect(self.home, self.database).await?;
        target.subscribe(source.service, &schema).await?;
        let mut actual = target.session().await?.run(&count, COUNT_TIMEOUT).await?;
        actual.sort_unstable();
        expected.retain(|table| actual.binary_search(table).is_err());
        if !expected.is_empty() {
            let what = "the copy does not have the row counts of the source";
            return Err(ImportError::refused(what, summary(&expected), "start the import again"));
        }
        Ok(loaded)
    }

    fn report(&self, activity: &str, bytes: Option<u64>, total_bytes: Option<u64>) {
        let activity = activity.to_owned();
        self.progress.send_replace(ImportProgress {
            activity,
            bytes,
            total_bytes,
            ..Default::default()
        });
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

    fn dump_file(&self) -> Result<File, Problem> {
        self.files[0].try_clone().map_err(|error| Problem::because("a scratch file", error))
    }

    async fn dump(&self, service: &Service, snapshot: Option<&str>) -> Result<(), ImportError> {
        let mut dump = service.program("pg_dump", "")?;
        dump.args([
            "-Fc",
            "-Z0",
            "--no-publications",
            "--no-subscriptions",
            "--lock-wait-timeout=60s",
        ]);
        dump.args(snapshot.map(|it| format!("--snapshot={it}"))).stdout(self.dump_file()?);
        let report = || self.report("reading the source", length(&self.files[0]), None);
        with_reports(run(dump), report).await.map_err(ImportError::Source)
    }

    async fn restore(&self, roles: DumpRoles) -> Result<Loaded, ImportError> {
        let (mut script, mut has_begun) = (&self.files[1], false);
        let Self { home, database, revocations, .. } = *self;
        let load =
            Box::pin(restore_with(home, database, self.dump_file()?, script, roles, revocations));
        // The programs that write and read the script share its offset.
        let report = || {
            let (total, position) = (length(script), script.stream_position().ok());
            has_begun |= position < total;
            if has_begun {
                self.report("loading rows and building indexes", position, total);
            } else {
                self.report("preparing the load", position, None);
            }
        };
        // `psql` exits with 3 after an error in its script, and with 2 if it loses the server.
        with_reports(load, report).await.map_err(|problem| {
            match problem.0.split_once("(exit status: 3): ") {
                Some((_, why)) => ImportError::refused(
                    "the dump cannot be loaded",
                    why,
                    "correct the cause, then try again",
                ),
                None => ImportError::Target(problem),
            }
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
        return Err(ImportError::Source(Problem::new(format!("{table} was created meanwhile"))));
    }
    source.value("SELECT pg_export_snapshot()").await
}

fn length(file: &File) -> Option<u64> {
    file.metadata().ok().map(|it| it.len())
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
