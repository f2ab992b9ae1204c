//! `ctl releases`, and the commit that a deploy records for it.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rung_api::endpoints::GetReleaseHistory;
use rung_api::{ReleaseOutcome, ReleaseSummary};

use crate::client::Client;
use crate::output::{Exit, Screen, Trouble};
use crate::render::table::Table;
use crate::render::time;

const GIT_TIMEOUT: Duration = Duration::from_secs(5);
const DIRTY: &str = "-dirty";

pub async fn list(screen: &Screen, client: &Client, app: &str) -> Result<Exit, Trouble> {
    let releases = client.fetch(GetReleaseHistory::new(app)).await?;
    screen.show(
        &releases,
        |releases| releases.iter().map(|release| release.number.to_string()).collect(),
        |releases| screen.table(&table(releases)),
    );
    Ok(Exit::Done)
}

fn table(releases: &[ReleaseSummary]) -> Table {
    let mut table =
        Table::new(&["RELEASE", "CREATED", "OUTCOME", "RETAINED", "COMMIT", "OPERATOR", "IMAGE"]);
    for release in releases {
        let outcome = match release.outcome {
            ReleaseOutcome::Deploying => "deploying",
            ReleaseOutcome::Current => "current",
            ReleaseOutcome::Superseded => "superseded",
            ReleaseOutcome::RolledBack => "rolled-back",
            ReleaseOutcome::Failed => "failed",
        };
        let commit = release.source.commit.as_deref().unwrap_or("-");
        let dirty = if commit.ends_with(DIRTY) { DIRTY } else { "" };
        table.row(vec![
            release.number.to_string().into(),
            time::short(release.created_ms).into(),
            outcome.into(),
            if release.is_retained { "yes" } else { "no" }.into(),
            format!("{commit:.10}{dirty}").into(),
            release.operator.as_deref().unwrap_or("-").into(),
            release.source.image.as_deref().unwrap_or("-").into(),
        ]);
    }
    table
}

/// The commit that is checked out in `folder`, if Git is installed and reports one.
pub async fn commit(folder: &Path) -> Option<String> {
    let commit = git(folder, &["rev-parse", "--verify", "HEAD"]).await?;
    let changes = git(folder, &["status", "--porcelain", "."]).await?;
    Some(if changes.is_empty() { commit } else { commit + DIRTY })
}

async fn git(folder: &Path, arguments: &[&str]) -> Option<String> {
    let mut git = tokio::process::Command::new("git");
    git.args(["--no-optional-locks", "-c", "core.fsmonitor="]).args(arguments);
    git.current_dir(folder).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(GIT_TIMEOUT, git.output()).await.ok()?.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
