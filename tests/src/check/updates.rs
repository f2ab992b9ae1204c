//! Lost updates: a committed read-modify-write whose read missed an acknowledged write.
//!
//! Concurrent updates may overwrite each other at READ COMMITTED, so only writes that were
//! acknowledged before the read began are counted.

use std::collections::HashMap;

use super::{Nanos, Timed};

/// A read of a row, and the unique value that then replaced it. The row begins with 0.
#[derive(Clone, Copy, Debug)]
pub struct Update {
    pub read: i64,
    pub written: i64,
}

/// Each lost write, and the first update that overwrote it unseen.
pub fn check(history: &[Timed<Update>]) -> Vec<(Update, Update)> {
    // A value was committed before it was acknowledged, and before it was read.
    let mut committed_by: HashMap<i64, Nanos> = HashMap::from([(0, 0)]);
    for update in history {
        let written = update.is_acknowledged().then_some(update.what.written);
        for value in written.into_iter().chain([update.what.read]) {
            let time = committed_by.entry(value).or_insert(update.completed);
            *time = update.completed.min(*time);
        }
    }
    let mut writes: Vec<_> = history.iter().filter(|it| it.is_acknowledged()).collect();
    writes.sort_by_key(|write| write.invoked);
    let mut lost = vec![None; writes.len()];
    for update in history.iter().filter(|it| committed_by.contains_key(&it.what.written)) {
        let after = |time: Nanos| writes.partition_point(|write| write.invoked <= time);
        let between = after(committed_by[&update.what.read])..after(update.invoked);
        for at in between.filter(|at| writes[*at].completed < update.invoked) {
            lost[at].get_or_insert((writes[at].what, update.what));
        }
    }
    lost.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::given::{done, refused, unknown};

    fn update(read: i64, written: i64) -> Update {
        Update { read, written }
    }

    fn lost_with(others: &[Timed<Update>]) -> usize {
        let first = [done(1, 1, 2, update(0, 1)), done(1, 3, 5, update(1, 2))];
        check(&[&first[..], others].concat()).len()
    }

    #[test]
    fn a_committed_update_of_a_stale_value_loses_the_writes_in_between() {
        assert_eq!(lost_with(&[done(2, 6, 7, update(1, 3))]), 1);
        assert_eq!(lost_with(&[done(2, 6, 7, update(0, 3))]), 2);
        assert_eq!(lost_with(&[unknown(2, 6, 7, update(1, 3)), done(1, 8, 9, update(3, 4))]), 1);
    }

    #[test]
    fn current_concurrent_and_uncommitted_updates_lose_nothing() {
        assert_eq!(lost_with(&[done(2, 6, 7, update(2, 3))]), 0);
        assert_eq!(lost_with(&[done(2, 4, 7, update(1, 3))]), 0);
        assert_eq!(lost_with(&[refused(2, 6, 7, update(0, 3)), unknown(2, 8, 9, update(0, 4))]), 0);
    }
}
