//! The fence: neither the app's role nor a further login can log in. It is in the WAL, so it
//! outlasts a failover.
//!
//! The role's comment records the last step that changed the fence. A node that still runs an
//! earlier step, because it was paused or partitioned, can therefore change nothing.

use std::fmt;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::server::home::Home;
use crate::server::roles::set_all_logins;
use crate::server::sql::{Admin, quoted};
use crate::{Problem, SUPERUSER};

/// How long open transactions may take to finish.
const GRACE: Duration = Duration::from_secs(5);
/// How long terminated sessions may take to exit, and a majority to confirm a commit.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const TOKEN_PREFIX: &str = "rung-step-";
/// The `application_name` of a load that is about to commit.
const LOADER: &str = "rung-upgrade";
/// Sessions that are logging in have a lock before they appear in `pg_stat_activity`.
const LOGGING_IN: &str =
    "SELECT count(*) FROM pg_locks WHERE pid NOT IN (SELECT pid FROM pg_stat_activity)";

/// Orders the steps of all upgrades. Its string sorts in the same order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FenceToken {
    pub operation: u64,
    pub step: usize,
}

impl fmt::Display for FenceToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{TOKEN_PREFIX}{:020}-{:020}", self.operation, self.step)
    }
}

/// Refuses the app's logins on the primary, and ends its sessions. Afterwards, every commit that
/// it has made is on a majority of the replicas, and it can make no other.
///
/// # Errors
/// When a later step has begun, or the server is not the primary.
pub async fn fence(home: &Home, database: &str, token: FenceToken) -> Result<(), Problem> {
    let admin = Admin::connect(home).await?;
    let (sessions, began) = (clients(), Instant::now());
    let busy = format!("SELECT count(*) FROM {sessions} AND state <> 'idle'");
    while admin.value::<u32>(&busy).await? > 0 && began.elapsed() < GRACE {
        sleep(POLL_INTERVAL).await;
    }
    set_login(&admin, database, "NOLOGIN", token).await?;
    terminate(&admin, &sessions).await?;
    admin.confirm_primary().await
}

/// Permits the app's logins on the primary. Afterwards, no load of an earlier step can commit.
///
/// # Errors
/// When a later step has begun, or the server is not the primary.
pub async fn unfence(home: &Home, database: &str, token: FenceToken) -> Result<(), Problem> {
    let admin = Admin::connect(home).await?;
    set_login(&admin, database, "LOGIN", token).await?;
    let loaders = format!("{} AND application_name = '{LOADER}'", clients());
    terminate(&admin, &loaders).await?;
    admin.confirm_primary().await
}

/// The end of a load's transaction. A later step either finds the session by its name and
/// terminates it, or has changed the token before the session reads it.
pub(super) fn guard(database: &str, token: FenceToken) -> String {
    let check = refuse_if(&format!("{} <> '{token}'", current_token(database)));
    format!("SET application_name = '{LOADER}'; SET search_path = pg_catalog; {check};\n")
}

/// Checks that a server is fenced, and that it is still the primary.
pub(super) async fn confirm_fenced(admin: &Admin) -> Result<(), Problem> {
    if !admin.is_fenced().await? {
        return Err(Problem::Unexpected("the old version accepts writes".into()));
    }
    admin.confirm_primary().await
}

fn clients() -> String {
    format!("pg_stat_activity WHERE backend_type = 'client backend' AND usename <> '{SUPERUSER}'")
}

fn current_token(database: &str) -> String {
    let role = format!("(SELECT oid FROM pg_roles WHERE rolname = {})", quoted(database, '\''));
    format!("coalesce(shobj_description({role}, 'pg_authid'), '') COLLATE \"C\"")
}

fn refuse_if(condition: &str) -> String {
    let body = format!("BEGIN IF {condition} THEN RAISE 'a later step has begun'; END IF; END");
    format!("DO {}", quoted(&body, '\''))
}

async fn set_login(
    admin: &Admin,
    database: &str,
    login: &str,
    token: FenceToken,
) -> Result<(), Problem> {
    let (role, current) = (quoted(database, '"'), current_token(database));
    let check = refuse_if(&format!("{current} LIKE '{TOKEN_PREFIX}%' AND {current} > '{token}'"));
    let change = format!(
        "SELECT pg_advisory_xact_lock(1); {check}; \
         ALTER ROLE {role} {login}; COMMENT ON ROLE {role} IS '{token}'; {}",
        set_all_logins(login)
    );
    admin.ask(&change).await.map(drop)
}

/// Returns when these sessions have exited, including any that were logging in.
async fn terminate(admin: &Admin, sessions: &str) -> Result<(), Problem> {
    let terminate = format!("SELECT count(pg_terminate_backend(pid)) FROM {sessions}");
    let (began, mut have_logged_in) = (Instant::now(), false);
    while began.elapsed() < TIMEOUT {
        have_logged_in = have_logged_in || admin.value::<u32>(LOGGING_IN).await? == 0;
        if admin.value::<u32>(&terminate).await? == 0 && have_logged_in {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Problem::Timeout("a session did not exit".into()))
}

impl Admin {
    pub(crate) async fn is_fenced(&self) -> Result<bool, Problem> {
        let fenced = format!(
            "SELECT 1 FROM pg_roles WHERE NOT rolcanlogin \
             AND shobj_description(oid, 'pg_authid') LIKE '{TOKEN_PREFIX}%'"
        );
        Ok(self.ask(&fenced).await?.is_some())
    }

    /// Returns when a majority of the replicas has all of this server's WAL.
    pub(crate) async fn confirm_primary(&self) -> Result<(), Problem> {
        let confirmed = timeout(TIMEOUT, self.settle(0)).await;
        confirmed.map_err(|_| {
            Problem::Timeout("no majority of the replicas confirms its commits".into())
        })?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_sort_like_their_steps() {
        let steps = [(9, 2), (9, 10), (9, 10_000), (10, 0), (u64::MAX, 0)];
        let tokens = steps.map(|(operation, step)| FenceToken { operation, step }.to_string());
        assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    }
}
