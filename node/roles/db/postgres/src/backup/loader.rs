//! Fills a new database with generated scripts, and compares its rows with their source.
//!
//! The scripts contain the app's expressions, so they run as the app.

use std::io::{self, BufRead, BufReader, PipeWriter, Read};
use std::process::Command;

use crate::Problem;
use crate::backup::dump::{UNHINDERED, program_as};
use crate::backup::upgrade::Source;
use crate::server::home::Home;
use crate::server::install::{installed, newest};
use crate::server::process::run;
use crate::server::sql::quoted;

/// The note that identifies the only loader of a server.
const LOADER: &str = "loader";
const DISABLE_TRIGGERS: &str = "SET ON PARAMETER session_replication_role";

pub struct Loader<'a> {
    pub primary: &'a Source,
    /// The working directory of `psql`.
    pub scratch: &'a Home,
    pub database: &'a str,
}

impl Loader<'_> {
    /// Lets scripts disable foreign keys. Returns false if another loader has begun before.
    pub async fn begin(&self) -> Result<bool, Problem> {
        let admin = self.primary.admin().await?;
        let id: String = admin.value("SELECT gen_random_uuid()").await?;
        admin.put_notes(&[(LOADER, &id)]).await?;
        if admin.note(LOADER).await? != Some(id) {
            return Ok(false);
        }
        admin.ask(&format!("GRANT {DISABLE_TRIGGERS} TO {}", quoted(self.database, '"'))).await?;
        Ok(true)
    }

    /// Revokes that right. Its commit waits for a majority, which then has all rows.
    pub async fn end(&self) -> Result<(), Problem> {
        let revoke = format!("REVOKE {DISABLE_TRIGGERS} FROM {}", quoted(self.database, '"'));
        let admin = self.primary.admin().await?;
        admin.ask(&revoke).await?;
        admin.confirm_primary().await
    }

    /// Runs the script from `write` in one transaction. If `write` fails, a part may be committed.
    pub async fn execute<E: From<Problem>, F: Future<Output = Result<(), E>>>(
        &self,
        write: impl FnOnce(PipeWriter) -> F,
    ) -> Result<(), E> {
        let (mut psql, (reader, writer)) = (self.psql()?, io::pipe().map_err(broken)?);
        psql.args(["-1", "-f", "-"]).stdin(reader);
        let (executed, written) = tokio::join!(run(psql), write(writer));
        executed?;
        written
    }

    /// Whether a `COPY ... TO stdout` returns the lines from `write`, in any order.
    pub async fn returns<E: From<Problem>, F: Future<Output = Result<(), E>>>(
        &self,
        copy: &str,
        write: impl FnOnce(PipeWriter) -> F,
    ) -> Result<bool, E> {
        let hashing = || {
            let (reader, writer) = io::pipe().map_err(broken)?;
            let task = tokio::task::spawn_blocking(|| digest(reader));
            Ok::<_, Problem>((writer, async { task.await.map_err(io::Error::other).flatten() }))
        };
        let (mut psql, (output, actual), (input, expected)) =
            (self.psql()?, hashing()?, hashing()?);
        psql.args(["-c", copy]).stdout(output);
        let (executed, written) = tokio::join!(run(psql), write(input));
        executed?;
        written?;
        Ok(actual.await.map_err(broken)? == expected.await.map_err(broken)?)
    }

    /// The bytes of WAL that the slowest connected standby has not replayed.
    pub async fn replay_lag(&self) -> Result<u64, Problem> {
        let query = "SELECT greatest(max(pg_current_wal_lsn() - replay_lsn), 0) \
                     FROM pg_stat_replication";
        self.primary.admin().await?.value(query).await
    }

    fn psql(&self) -> Result<Command, Problem> {
        let Self { primary, scratch, database } = *self;
        scratch.prepare()?;
        let major = newest(&installed())?.major;
        let mut psql = program_as(database, major, scratch, "psql", &primary.sockets)?;
        psql.args(["-X", "-q", "-v", "ON_ERROR_STOP=1", "-v", "VERBOSITY=terse", "-d", database]);
        psql.env("PGOPTIONS", format!("{UNHINDERED} -c jit=off")).env("PGCLIENTENCODING", "UTF8");
        psql.env("PGCONNECT_TIMEOUT", "20");
        Ok(psql)
    }
}

fn broken(error: io::Error) -> Problem {
    Problem::io("a pipe to psql failed", error)
}

/// The sum of the hashes of all lines.
fn digest(lines: impl Read) -> io::Result<u128> {
    let (mut lines, mut line, mut sum) =
        (BufReader::with_capacity(1 << 16, lines), Vec::new(), 0u128);
    while lines.read_until(b'\n', &mut line)? > 0 {
        let hash = blake3::hash(&line);
        sum = sum.wrapping_add(u128::from_le_bytes(hash.as_bytes().as_chunks().0[0]));
        line.clear();
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_digest_ignores_only_the_order_of_lines() {
        let of = |lines: &str| super::digest(lines.as_bytes()).unwrap();
        assert_eq!(of("a\nb\nb\n"), of("b\na\nb\n"));
        for other in ["a\n", "a\nb\n", "a\nc\nc\n", "ab\n\nb\n"] {
            assert_ne!(of("a\nb\nb\n"), of(other));
        }
    }
}
