//! Predicts whether the dump of a source will load, without changing the source or the copy.

use std::fs::File;
use std::time::Duration;

use rung_api::Severity;
use rung_api::import::{ImportOptions, ImportPlan};
use rung_proto::Failure;
use tokio::sync::watch;
use tokio::time::timeout;

use super::check::{finding, refuse_problems};
use super::{ImportError, Load, Source};
use crate::Problem;
use crate::backup::dump::temporary_server;
use crate::server::home::Home;
use crate::server::running::SERVICE_FILE;
use crate::server::settings::MAX_CONNECTIONS;
use crate::server::sql::Admin;

/// The whole plan must arrive within a minute.
const REHEARSAL_TIMEOUT: Duration = Duration::from_secs(40);
const REHEARSAL_SETTINGS: &str = "fsync = off\nshared_buffers = 32MB\nwal_keep_size = 0\n\
    max_connections = 40\nmax_locks_per_transaction = 2048\n";
/// The load is one transaction, which locks each relation that it creates.
const CREATED: &str = "SELECT count(*) + 2 * count(nullif(reltoastrelid, 0)) FROM pg_class \
    WHERE oid IN (:relations)";
/// It also locks each object that it drops.
const DROPPED: &str = "SELECT count(DISTINCT (classid, objid)) FROM pg_depend WHERE objid >= 16384";
const DEFAULT_LOCKS: u64 = 64;

impl Source<'_> {
    /// Adds to `plan` why the load would fail. `target` is the primary, if the database exists.
    pub async fn predict_load(
        &mut self,
        options: &ImportOptions,
        database: &str,
        target: Option<&Home>,
        plan: &mut ImportPlan,
    ) -> Result<(), ImportError> {
        let mut locks: u64 = self.value(CREATED).await?;
        let (mut each, mut connections, mut next) =
            (DEFAULT_LOCKS, u64::from(MAX_CONNECTIONS), String::new());
        if let Some(home) = target {
            let admin = Admin::as_superuser_in(&home.run(), database).await?;
            locks += admin.value::<u64>(DROPPED).await?;
            each = admin.value("SHOW max_locks_per_transaction").await?;
            connections = admin.value("SHOW max_connections").await?;
        } else {
            let locale = plan.locale.map(|it| format!(" --locale {it}")).unwrap_or_default();
            next = format!("`ctl db create {database} --engine postgres{locale}` and ");
        }
        // The lock table can grow to about 1.8 times its nominal size, and other sessions need a part.
        if locks > each * connections * 3 / 2 {
            // A repeated import also drops what this one creates.
            let needed = (4 * locks / connections).next_power_of_two();
            let message =
                format!("the load needs about {locks} locks, more than {database} allows");
            let next =
                format!("run {next}`ctl db set {database} max_locks_per_transaction={needed}`");
            plan.findings.push(finding("target", message, &next));
        }
        if !options.rehearse || refuse_problems(&plan.findings).is_err() {
            return Ok(());
        }
        match timeout(REHEARSAL_TIMEOUT, Box::pin(self.rehearse(options, database))).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                let Failure { what, why, next, .. } = error.into();
                plan.findings.push(finding("load", format!("{what}: {why}"), &next));
            }
            Err(_) => {
                let message = "the trial load of the schema did not end in time".to_owned();
                let mut finding = finding("advice", message, "rehearse with --plain");
                finding.severity = Severity::Warning;
                plan.findings.push(finding);
            }
        }
        Ok(())
    }

    /// Loads the schema into a temporary server. On the real one, even a load that rolls back
    /// would lock the app out of its tables.
    async fn rehearse(
        &mut self,
        options: &ImportOptions,
        database: &str,
    ) -> Result<(), ImportError> {
        let (home, major) = (&self.service.scratch, self.service.version.major);
        let _server = temporary_server(home, database, major, REHEARSAL_SETTINGS).await?;
        // A starting server removes it.
        home.write(SERVICE_FILE, &self.service.definition)?;
        let file =
            |name| File::create_new(home.path().join(name)).map_err(|it| Problem::io(name, it));
        let keep_roles = options.keep_roles || !self.restricted_roles().await?.is_empty();
        let options = &ImportOptions { keep_roles, ..options.clone() };
        let (files, progress) = ([file("dump")?, file("script")?], &watch::Sender::default());
        let load = Load { home, database, options, revocations: "", files, progress };
        load.copy(self, Some("--schema-only")).await.map(drop)
    }
}
