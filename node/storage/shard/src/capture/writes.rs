//! When which table was written last. Whoever keeps answers of queries asks the primary, and
//! sees whether they still hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rung_sql::Written;

use crate::token::Token;

/// What was written, as the primary knew it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Writes {
    /// All that was committed before the question is known up to here.
    pub seen: Token,
    /// The sequence up to which any table may have been written.
    pub all: u64,
    /// The sequences at which tables were written after that.
    pub tables: BTreeMap<Arc<str>, u64>,
}

impl Writes {
    /// Whether something that was read there from these tables still is as it was.
    pub fn leave(&self, read_at: Token, tables: &[Arc<str>]) -> bool {
        let is_same_life =
            (read_at.generation, read_at.shard) == (self.seen.generation, self.seen.shard);
        let written = tables.iter().filter_map(|table| self.tables.get(table)).max();
        is_same_life && read_at.sequence >= self.all.max(written.copied().unwrap_or(0))
    }
}

/// Notes what the primary writes.
#[derive(Default)]
pub(crate) struct WriteLog {
    /// Somebody has asked, so it is worth to look which tables are written.
    is_read: AtomicBool,
    noted: Mutex<Noted>,
}

#[derive(Default)]
struct Noted {
    /// The epoch that somebody has asked in last.
    epoch: u64,
    all: u64,
    tables: BTreeMap<Arc<str>, u64>,
}

impl Noted {
    fn anything(&mut self, sequence: u64) {
        if sequence >= self.all {
            self.all = sequence;
            self.tables.retain(|_, written| *written > sequence);
        }
    }
}

impl WriteLog {
    /// Whether tables shall be told apart.
    pub fn is_read(&self) -> bool {
        self.is_read.load(Ordering::Relaxed)
    }

    /// Something was written, and will be seen at this sequence.
    pub fn note(&self, sequence: u64, written: Written) {
        let mut noted = self.noted.lock();
        match written {
            Written::Anything => noted.anything(sequence),
            Written::Tables(tables) => {
                for table in tables {
                    noted.tables.insert(table, sequence);
                }
            }
        }
    }

    /// What this primary has written in its epoch, and has `seen`. It does not know what
    /// others wrote before it.
    pub fn told(&self, epoch: u64, seen: Token) -> Writes {
        self.is_read.store(true, Ordering::Relaxed);
        let mut noted = self.noted.lock();
        if noted.epoch != epoch {
            noted.epoch = epoch;
            noted.anything(seen.sequence);
        }
        Writes { seen, all: noted.all, tables: noted.tables.clone() }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rung_proto::Generation;

    use super::*;

    fn at(sequence: u64) -> Token {
        Token { generation: Generation(1), shard: 0, epoch: 3, sequence }
    }

    fn tables(names: &[&str]) -> Written {
        Written::Tables(names.iter().map(|name| Arc::from(*name)).collect::<BTreeSet<_>>())
    }

    #[test]
    fn what_was_read_holds_until_its_tables_are_written() {
        let log = WriteLog::default();
        let orders = [Arc::from("orders")];
        assert!(!log.is_read());
        log.note(4, Written::Anything);
        assert!(log.told(3, at(5)).leave(at(5), &orders));
        assert!(log.is_read());
        log.note(6, tables(&["people"]));
        assert!(log.told(3, at(6)).leave(at(5), &orders));
        log.note(7, tables(&["people", "orders"]));
        let writes = log.told(3, at(7));
        assert!(!writes.leave(at(6), &orders));
        assert!(writes.leave(at(7), &orders));
        log.note(8, Written::Anything);
        let writes = log.told(3, at(8));
        assert!(!writes.leave(at(7), &[]) && writes.leave(at(8), &orders));
        assert!(writes.tables.is_empty());
    }

    #[test]
    fn a_new_primary_knows_nothing_of_what_was_before_it() {
        let log = WriteLog::default();
        log.told(3, at(5));
        assert!(!log.told(4, at(9)).leave(at(8), &[]));
        let other = Token { generation: Generation(2), ..at(20) };
        assert!(!log.told(4, at(9)).leave(other, &[]));
    }
}
