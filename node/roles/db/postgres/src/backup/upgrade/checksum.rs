//! A checksum of everything that an app can write, which tells whether a rollback loses data.
//!
//! WAL positions and transaction IDs cannot: the node and autovacuum advance them too.

use std::io::{self, BufRead, BufReader, Read};

use tokio::task::spawn_blocking;

use crate::Problem;
use crate::backup::dump::program;
use crate::server::home::Home;
use crate::server::process::run;
use crate::server::sql::Admin;

/// Longer lines are read in pieces.
const MAX_PIECE_BYTES: u64 = 64 << 10;

/// Hashes a plain dump of the database, and the defaults of its sessions.
pub(super) async fn of(home: &Home, database: &str) -> Result<String, Problem> {
    let failed = |error: io::Error| Problem::io("the dump cannot be read", error);
    let (reader, writer) = io::pipe().map_err(failed)?;
    let mut dump = program(home, "pg_dump", &home.run())?;
    dump.args(["--no-subscriptions", "-d", database]).stdout(writer);
    let hashing = spawn_blocking(move || hash(reader));
    run(dump).await?;
    let mut hasher = hashing.await.map_err(io::Error::other).flatten().map_err(failed)?;
    let defaults = Admin::connect(home).await?.session_defaults(database, database).await?;
    let mut defaults: Vec<&str> = defaults.lines().collect();
    defaults.sort_unstable();
    Ok(hasher.update(defaults.concat().as_bytes()).finalize().to_string())
}

/// Omits the header, which has minor versions and a random key, and that key's repetition.
fn hash(dump: impl Read) -> io::Result<blake3::Hasher> {
    let (mut dump, mut hasher) = (BufReader::new(dump), blake3::Hasher::new());
    let (mut line, mut trailer, mut in_header) = (Vec::new(), Vec::new(), true);
    while dump.by_ref().take(MAX_PIECE_BYTES).read_until(b'\n', &mut line)? > 0 {
        in_header &= !line.starts_with(b"SET ");
        match line.strip_prefix(br"\restrict ") {
            Some(key) if in_header => trailer = [&br"\unrestrict "[..], key].concat(),
            _ if in_header || line == trailer => {}
            _ => _ = hasher.update(&line),
        }
        line.clear();
    }
    Ok(hasher)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checksum(version: &str, key: &str, row: &str) -> blake3::Hash {
        let dump = format!(
            "\\restrict {key}\n-- Dumped by {version}\nSET a = 0;\n{row}\n\\unrestrict {key}\n"
        );
        hash(dump.as_bytes()).unwrap().finalize()
    }

    #[test]
    fn only_the_contents_count() {
        assert_eq!(checksum("17.1", "a", "row"), checksum("17.2", "b", "row"));
        for prefix in ["", "-- Dumped by ", "\\restrict ", "\\unrestrict ", &"x".repeat(100_000)] {
            let of = |end: &str| checksum("17.1", "a", &format!("{prefix}{end}"));
            assert_ne!(of("1"), of("2"));
        }
    }
}
