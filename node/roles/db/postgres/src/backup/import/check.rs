//! The checks of a source. They change nothing there.

use rung_api::import::{ImportOptions, ImportPlan};
use rung_api::{Finding, Locale, Severity};

use super::ImportError;
use super::source::{Source, cleanup_statements};
use crate::backup::upgrade::check_space;
use crate::server::extensions::is_available;
use crate::server::roles::summary;

/// The first version that can limit the WAL of a slot.
const OLDEST_FOLLOWED: u32 = 13;
const FACTS: &str = "SELECT jsonb_build_array(current_setting('server_version_num')::int / 10000, \
    pg_database_size(oid), coalesce(to_jsonb(d) ->> 'daticulocale', to_jsonb(d) ->> 'datlocale', \
    datcollate::text), (SELECT count(*) FROM (:tables) t)) \
    FROM pg_database d WHERE datname = current_database()";
const EXTENSIONS: &str = "SELECT jsonb_build_array(extname, ARRAY(SELECT oid::regclass FROM pg_class \
    WHERE oid = ANY (extconfig) AND relnamespace NOT IN (:excluded))) FROM pg_extension";

pub(super) fn finding(check: &str, message: String, next: &str) -> Finding {
    Finding::new(Severity::Problem, check, message, next)
}

pub(super) fn refuse_problems(findings: &[Finding]) -> Result<(), ImportError> {
    let problem = findings.iter().find(|it| it.severity == Severity::Problem);
    problem.map_or(Ok(()), |it| Err(ImportError::refused("a check failed", &it.message, &it.next)))
}

impl Source<'_> {
    /// Groups the rows of a script by their message.
    async fn findings(&mut self, script: &str) -> Result<Vec<Finding>, ImportError> {
        let query = format!(
            "SELECT jsonb_build_array(kind, message, next, \
                 array_remove(array_agg(DISTINCT subject), NULL)) \
             FROM ({script}) f (kind, message, next, subject) GROUP BY kind, message, next LIMIT 50"
        );
        let rows: Vec<(String, String, String, Vec<String>)> = self.values(&query).await?;
        let findings = rows.into_iter().map(|(kind, message, next, subjects)| {
            let separator = if subjects.is_empty() { "" } else { ": " };
            finding(&kind, format!("{message}{separator}{}", summary(&subjects)), &next)
        });
        Ok(findings.collect())
    }

    /// The extensions that the copy cannot have, each with the tables that a dump would include.
    pub(super) async fn skipped_extensions(
        &mut self,
    ) -> Result<Vec<(String, Vec<String>)>, ImportError> {
        let mut all: Vec<(String, _)> = self.values(EXTENSIONS).await?;
        all.retain(|(name, _)| !is_available(self.service.version.major, name));
        Ok(all)
    }

    /// Everything that prevents an import or that it would miss, and its changes of the source.
    pub async fn check(&mut self, options: &ImportOptions) -> Result<ImportPlan, ImportError> {
        let (major, bytes, locale, tables): (u32, u64, String, u64) = self.value(FACTS).await?;
        let (own, name) = (self.service.version.major, &self.service.name);
        let mut findings = self.findings(include_str!("check_dump.sql")).await?;
        if major > own {
            let message = format!("the source runs PostgreSQL {major}, and the copy only {own}");
            let next = "install that version on the nodes, and import into a new database";
            findings.push(finding("server", message, next));
        }
        if let Err(error) = check_space(bytes, &self.service.scratch) {
            let message = format!("the node cannot hold the copy: {error}");
            findings.push(finding("disk", message, "free disk space on the database nodes"));
        }
        for (name, tables) in self.skipped_extensions().await? {
            let message = format!("the extension {name} will be skipped");
            findings.push(if name == "pg_cron" {
                finding("advice", message, "declare its jobs under [cron] in rung.toml")
            } else if tables.is_empty() {
                finding("advice", message, "if the app needs it, see the supported extensions")
            } else {
                let next =
                    "leave out their schema with --exclude-schema, or use --accept-data-loss";
                finding("unreplicated", format!("{message}, with {}", summary(&tables)), next)
            });
        }
        let mut changes = Vec::new();
        if options.plain {
            let message = "a plain copy lacks all later writes, and the source stays writable";
            let next = "stop the writers first, unless this is a rehearsal";
            findings.push(finding("advice", message.to_owned(), next));
        } else if major < OLDEST_FOLLOWED {
            let message = format!("Rung follows only PostgreSQL {OLDEST_FOLLOWED} and newer");
            findings.push(finding("server", message, "stop the writers, and use --plain"));
        } else {
            findings.extend(self.check_replication().await?);
            changes = vec![
                format!("now: create the publication {name} for {tables} tables"),
                format!("now: create the replication slot {name}, which retains WAL"),
            ];
            let later = self.plan_finish().await?.changes;
            changes.extend(later.iter().map(|change| format!("with --finish: {change}")));
        }
        for finding in &mut findings {
            let is_accepted = match &*finding.check {
                "unlimited-wal" => options.accept_unlimited_wal,
                "unreplicated" => options.accept_data_loss,
                check => matches!(check, "advice" | "writers"),
            };
            if is_accepted {
                finding.severity = Severity::Warning;
            }
        }
        Ok(ImportPlan { findings, changes, locale: Locale::closest_to(&locale), undo: None })
    }

    async fn check_replication(&mut self) -> Result<Vec<Finding>, ImportError> {
        let mut findings = self.findings(include_str!("check.sql")).await?;
        findings.extend(self.findings(include_str!("check_fence.sql")).await?);
        // Hosted services grant this right in their own ways.
        if let Err(error) = self.service.replication().await {
            let next = "run ALTER ROLE ... REPLICATION, check max_wal_senders, or use --plain";
            findings.push(finding("login", format!("the login cannot replicate: {error}"), next));
        }
        Ok(findings)
    }

    /// The changes that a finish makes on the source.
    pub async fn plan_finish(&mut self) -> Result<ImportPlan, ImportError> {
        let (fence, cleanup) = (self.plan_fence().await?, cleanup_statements(&self.service.name));
        let changes = vec![fence.apply, "close the database's other sessions".to_owned(), cleanup];
        Ok(ImportPlan { changes, undo: Some(fence.undo), ..ImportPlan::default() })
    }

    /// Fails if something could write in spite of the fence.
    pub async fn check_writers(&mut self) -> Result<(), ImportError> {
        refuse_problems(&self.findings(include_str!("check_fence.sql")).await?)
    }
}
