//! The checks of a source. They change nothing there.

use rung_api::import::{ImportOptions, ImportPlan};
use rung_api::{Finding, Severity};

use super::ImportError;
use super::source::{Source, cleanup_statements};
use crate::backup::upgrade::check_space;
use crate::server::install::has_extension;
use crate::server::roles::summary;

/// The first version that can limit the WAL of a slot.
const OLDEST_FOLLOWED: u32 = 13;
const FACTS: &str = "SELECT jsonb_build_array(current_setting('server_version_num')::int / 10000, \
    pg_database_size(oid), coalesce(to_jsonb(d) ->> 'daticulocale', to_jsonb(d) ->> 'datlocale', \
    datcollate::text), (SELECT count(*) FROM (:tables) t), ARRAY(SELECT extname FROM pg_extension)) \
    FROM pg_database d WHERE datname = current_database()";

fn finding(check: &str, message: String, next: &str) -> Finding {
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

    /// Everything that prevents an import or that it would miss, and its changes of the source.
    pub async fn check(&mut self, options: &ImportOptions) -> Result<ImportPlan, ImportError> {
        let (major, bytes, locale, tables, mut extensions): (u32, u64, String, u64, Vec<String>) =
            self.value(FACTS).await?;
        let (own, name) = (self.service.version.major, &self.service.name);
        let mut findings = self.findings(include_str!("check_dump.sql")).await?;
        if major > own {
            let message = format!("the source runs PostgreSQL {major}, and the copy only {own}");
            let next = "install that version on the nodes, and import into a new database";
            findings.push(finding("server", message, next));
        }
        // Unlike that of an upgrade, the dump is not compressed.
        if let Err(error) = check_space(bytes.saturating_add(bytes / 3), &self.service.scratch) {
            let message = format!("the node cannot hold the copy: {error}");
            findings.push(finding("disk", message, "free disk space on the database nodes"));
        }
        extensions.retain(|name| !has_extension(own, name));
        if !extensions.is_empty() {
            let message = format!("these extensions will be skipped: {}", summary(&extensions));
            findings.push(finding(
                "advice",
                message,
                "install those that the app needs on the nodes",
            ));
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
        let language = locale.split(['.', '@']).next().unwrap_or_default().replace('_', "-");
        let locale = locale.parse().or_else(|_| language.parse()).ok();
        Ok(ImportPlan { findings, changes, locale, undo: None })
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
