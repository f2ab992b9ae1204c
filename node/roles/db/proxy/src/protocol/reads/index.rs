//! What the primary shows to its clients at one time.

use rung_postgres::Connection;

use super::Reason;
use crate::protocol::link::Link;

/// The snapshot is taken before the position is read.
const INDEX: &str =
    "SELECT (pg_current_wal_flush_lsn() - '0/0') || ' ' || pg_current_snapshot() AS rung_reads";

#[derive(Clone, Debug, Default)]
pub struct ReadIndex {
    /// The WAL up to here has every synchronous commit of the snapshot.
    pub(super) position: u64,
    /// The first transaction ID above all completed ones, and the running ones below it.
    pub(super) next: u64,
    pub(super) running: Vec<u64>,
}

impl ReadIndex {
    fn parse(row: &str) -> Option<Self> {
        let mut numbers = row.split_terminator([' ', ':', ',']).map(|it| it.parse().ok());
        let (position, next) = (numbers.next()??, numbers.nth(1)??);
        Some(Self { position, next, running: numbers.collect::<Option<_>>()? })
    }

    /// Whether the primary shows all these committed transactions.
    pub fn includes(&self, commits: &[u64]) -> bool {
        commits.iter().all(|id| *id < self.next && !self.running.contains(id))
    }
}

/// The node's own session on the primary. After an error it must be closed.
pub struct IndexSession {
    link: Link,
    last: ReadIndex,
}

impl IndexSession {
    pub async fn open(server: Connection, database: &str) -> Result<Self, Reason> {
        let mut link = Link::own(server, database).await?;
        link.prepare("index", INDEX);
        Ok(Self { link, last: ReadIndex::default() })
    }

    pub fn last(&self) -> &ReadIndex {
        &self.last
    }

    pub async fn refresh(&mut self) -> Result<(), Reason> {
        self.link.execute("index", &[]);
        let row = self.link.rows().await?.concat();
        let index = ReadIndex::parse(&row).ok_or(Reason::Unavailable)?;
        // WAL without a commit need not be replayed, and may end in the middle of a record.
        if (index.next, &index.running) != (self.last.next, &self.last.running) {
            self.last = index;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_and_later_transactions_are_not_included() {
        let index = ReadIndex::parse("4096 10:20:10,14").unwrap();
        assert_eq!(index.position, 4096);
        assert!(index.includes(&[9, 11, 19]));
        assert!([10, 14, 20].iter().all(|id| !index.includes(&[9, *id])));
        assert!(ReadIndex::parse("1 20:20:").unwrap().includes(&[19]));
        assert!(ReadIndex::parse("").is_none());
    }
}
