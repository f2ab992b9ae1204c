//! A session through `psql`, so that it has the same TLS and authentication as `pg_dump` and the
//! subscription, and can use the replication protocol.

use std::io;
use std::process::Command;
use std::time::Duration;

use rung_runtime::Task;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::time::timeout;

use crate::Problem;
use crate::server::process::run;

pub const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_RESULT_BYTES: u64 = 64 << 20;
/// Follows each result. Values are printed as JSON, so no row looks like it.
const END: &str = "rung-end";

/// It ends with its first error.
pub struct Psql {
    input: Sender,
    output: BufReader<Receiver>,
    process: Option<Task<Result<(), Problem>>>,
}

impl Psql {
    pub async fn open(mut psql: Command) -> Result<Self, Problem> {
        let broken = |error: io::Error| Problem::io("a pipe to psql failed", error);
        let (stdin, input) = io::pipe().map_err(broken)?;
        let (output, stdout) = io::pipe().map_err(broken)?;
        psql.args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-v", "VERBOSITY=terse"]);
        psql.env("PGCLIENTENCODING", "UTF8").stdin(stdin).stdout(stdout);
        let mut session = Self {
            input: Sender::from_owned_fd(input.into()).map_err(broken)?,
            output: BufReader::new(Receiver::from_owned_fd(output.into()).map_err(broken)?),
            process: Some(rung_runtime::spawn(run(psql))),
        };
        // Older servers would reject these as options of the connection.
        let no_timeouts = "SELECT set_config(name, '0', false) FROM pg_settings \
            WHERE name IN ('idle_session_timeout', 'transaction_timeout');";
        session.run(no_timeouts, QUERY_TIMEOUT).await?;
        Ok(session)
    }

    /// The lines that a script prints. Strings from outside must be in a [`super::literal`].
    pub async fn run(&mut self, script: &str, limit: Duration) -> Result<Vec<String>, Problem> {
        let mut process = self.process.take().ok_or(Problem::Unavailable("psql has exited"))?;
        let exchange = async {
            if let Ok(lines) = self.exchange(script).await {
                return Ok(lines);
            }
            Err(match (&mut process).await {
                Ok(Err(Problem::Program { log, .. })) => Problem::Sql(log),
                Ok(Err(problem)) => problem,
                _ => Problem::Unavailable("psql has exited"),
            })
        };
        let silence =
            |_| Problem::Timeout(format!("no complete response in {} s", limit.as_secs()));
        let lines = timeout(limit, exchange).await.map_err(silence)??;
        self.process = Some(process);
        Ok(lines)
    }

    async fn exchange(&mut self, script: &str) -> io::Result<Vec<String>> {
        self.input.write_all(format!("{script}\n\\echo {END}\n").as_bytes()).await?;
        let (mut output, mut lines) =
            ((&mut self.output).take(MAX_RESULT_BYTES).lines(), Vec::new());
        loop {
            match output.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)? {
                line if line == END => return Ok(lines),
                line => lines.push(line),
            }
        }
    }
}
