//! The ledger of a database as the state of its Raft group.

use std::io::{self, Cursor, Read};

use bytes::Bytes;
use rung_consensus::{Committed, SnapshotSource, StateMachine};
use rung_postgres::{Entry, Ledger};
use rung_proto::encoding;
use rung_runtime::set_if_different;
use tokio::sync::watch;

/// Larger than any ledger.
const MAX_SNAPSHOT_BYTES: u64 = 1 << 20;

/// Applies committed entries, and publishes the resulting ledger.
pub struct LedgerMachine(pub watch::Sender<Ledger>);

/// Decodes the result of a proposal: false if a competing entry came first.
pub fn was_applied(answer: &[u8]) -> bool {
    answer == [1]
}

impl StateMachine for LedgerMachine {
    fn apply(&mut self, entries: &[Committed]) -> io::Result<Vec<Bytes>> {
        let mut ledger = self.0.borrow().clone();
        let mut answers = Vec::with_capacity(entries.len());
        for entry in entries {
            let entry: Entry = encoding::decode(&entry.payload).map_err(io::Error::other)?;
            answers.push(Bytes::copy_from_slice(&[u8::from(ledger.apply(&entry))]));
        }
        set_if_different(&self.0, ledger);
        Ok(answers)
    }

    fn snapshot(&mut self) -> io::Result<SnapshotSource> {
        Ok(Box::new(Cursor::new(encoding::encode(&*self.0.borrow()))))
    }

    fn restore(&mut self, source: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        source.take(MAX_SNAPSHOT_BYTES).read_to_end(&mut bytes)?;
        set_if_different(&self.0, encoding::decode(&bytes).map_err(io::Error::other)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rung_postgres::Place;
    use rung_proto::NodeId;

    use super::*;

    #[test]
    fn a_snapshot_gives_the_same_ledger_back() {
        let mut machine = LedgerMachine(watch::Sender::default());
        let entry = Entry::Appoint { number: 1, node: NodeId(1), from: Place::default() };
        let payload = Bytes::from(encoding::encode(&entry));
        let committed = Committed { index: 1, term: 1, payload };
        let answers = machine.apply(&[committed.clone(), committed]).unwrap();
        assert_eq!(answers.iter().map(|it| was_applied(it)).collect::<Vec<_>>(), [true, false]);
        let mut other = LedgerMachine(watch::Sender::default());
        other.restore(&mut machine.snapshot().unwrap()).unwrap();
        assert_eq!(*other.0.borrow(), *machine.0.borrow());
        assert!(other.restore(&mut &b"junk"[..]).is_err());
    }
}
