//! The newest committed replies, which a client may not have received.

use std::collections::VecDeque;

use rung_resp::Receipt;

use crate::link::{Outcome, Unanswered};

const MAX_RECEIPTS: usize = 16_384;
const MAX_BYTES: usize = 8 << 20;

#[derive(Clone, Default)]
pub struct Receipts {
    /// In commit order, with the sequence numbers of their commits.
    all: VecDeque<(u64, Receipt)>,
    bytes: usize,
    /// The last commit.
    sequence: u64,
    /// The receipts of all later commits are here. `None` before the first record.
    complete_after: Option<u64>,
}

impl Receipts {
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Notes that receipts up to this commit are missing, unless some were added already.
    pub fn start_after(&mut self, sequence: u64) {
        self.complete_after.get_or_insert(sequence);
    }

    /// Adds the receipts of one commit, all of which are retained at least until the next.
    pub fn extend(&mut self, sequence: u64, receipts: Vec<Receipt>) {
        self.start_after(sequence.saturating_sub(1));
        self.sequence = sequence;
        while !receipts.is_empty()
            && (self.all.len() > MAX_RECEIPTS || self.bytes > MAX_BYTES)
            && let Some((sequence, oldest)) = self.all.pop_front()
        {
            self.bytes -= oldest.output.len();
            self.complete_after = Some(sequence);
        }
        self.bytes += receipts.iter().map(|receipt| receipt.output.len()).sum::<usize>();
        self.all.extend(receipts.into_iter().map(|receipt| (sequence, receipt)));
    }

    /// The committed output that a client lacks, as far as it is known without a gap, and how its
    /// session can continue after that.
    pub fn recover(&self, from: Unanswered) -> (Vec<u8>, Outcome) {
        let is_complete = from.sent_after >= self.complete_after.unwrap_or(0);
        let mut outcome = if is_complete { Outcome::NothingCommitted } else { Outcome::Closed };
        let mut output = Vec::new();
        let receipts = self.all.iter().map(|(_, receipt)| receipt);
        for receipt in receipts.filter(|it| it.connection == from.connection) {
            let next = from.output.saturating_add(output.len() as u64);
            if receipt.input <= from.input {
                continue;
            }
            let Some(received) = next.checked_sub(receipt.offset) else {
                return (output, Outcome::Closed);
            };
            let rest = usize::try_from(received).ok().and_then(|it| receipt.output.get(it..));
            output.extend_from_slice(rest.unwrap_or_default());
            outcome = rest.and(receipt.checkpoint).map_or(Outcome::Closed, Outcome::Checkpoint);
        }
        (output, outcome)
    }
}

#[cfg(test)]
mod tests {
    use rung_resp::Checkpoint;

    use super::*;

    fn checkpoint(input: u64) -> Checkpoint {
        Checkpoint { input, database: 0, protocol: 2 }
    }

    fn receipt(connection: u64, input: u64, offset: u64, output: &str) -> Receipt {
        let checkpoint = (output != "tied").then(|| checkpoint(input));
        Receipt { connection, input, offset, output: output.into(), checkpoint }
    }

    #[test]
    fn output_continues_exactly_where_it_stopped_and_a_gap_ends_the_session() {
        let mut receipts = Receipts::default();
        receipts.extend(1, vec![receipt(1, 10, 5, "abc"), receipt(2, 10, 0, "tied")]);
        receipts.extend(2, vec![receipt(1, 20, 8, "de"), receipt(3, 10, 0, "x")]);
        receipts.extend(3, vec![receipt(3, 30, 2, "z")]);
        let at = |input| Outcome::Checkpoint(checkpoint(input));
        for (connection, input, output, expected, outcome) in [
            (1, 0, 4, "", Outcome::Closed),
            (1, 0, 5, "abcde", at(20)),
            (1, 0, 7, "cde", at(20)),
            (1, 10, 10, "", at(20)),
            (1, 10, 11, "", Outcome::Closed),
            (1, 20, 10, "", Outcome::NothingCommitted),
            (2, 0, 0, "tied", Outcome::Closed),
            (3, 0, 0, "x", Outcome::Closed),
            (4, 0, 0, "", Outcome::NothingCommitted),
        ] {
            let from = Unanswered { connection, input, output, sent_after: 0 };
            assert_eq!(receipts.recover(from), (expected.into(), outcome), "{from:?}");
        }
    }

    #[test]
    fn a_request_is_not_repeated_if_its_receipt_may_be_gone() {
        let outcome = |receipts: &Receipts, sent_after| {
            receipts.recover(Unanswered { connection: 1, input: 0, output: 0, sent_after }).1
        };
        let mut receipts = Receipts::default();
        receipts.start_after(5);
        assert_eq!(outcome(&receipts, 4), Outcome::Closed);
        assert_eq!(outcome(&receipts, 5), Outcome::NothingCommitted);
        receipts.extend(6, vec![receipt(1, 10, 0, "+OK")]);
        receipts.extend(7, vec![receipt(2, 10, 0, "+OK"); MAX_RECEIPTS]);
        receipts.extend(8, vec![receipt(2, 10, 0, "+OK")]);
        assert_eq!(outcome(&receipts, 5), Outcome::Closed);
        assert_eq!(outcome(&receipts, 6), Outcome::NothingCommitted);
    }
}
