//! The newest committed replies, which a client may not have received.

use std::collections::VecDeque;

use rung_resp::{Receipt, ReplyPosition};

const MAX_RECEIPTS: usize = 16_384;
const MAX_BYTES: usize = 8 << 20;

#[derive(Default)]
pub struct Receipts {
    /// In commit order.
    all: VecDeque<Receipt>,
    bytes: usize,
}

impl Receipts {
    /// Adds the receipts of one commit, all of which are retained at least until the next.
    pub fn extend(&mut self, receipts: Vec<Receipt>) {
        while !receipts.is_empty() && (self.all.len() > MAX_RECEIPTS || self.bytes > MAX_BYTES) {
            self.bytes -= self.all.pop_front().map_or(0, |oldest| oldest.reply.len());
        }
        self.bytes += receipts.iter().map(|receipt| receipt.reply.len()).sum::<usize>();
        self.all.extend(receipts);
    }

    /// The output of a connection from a position on, as far as it is known without a gap.
    pub fn output_from(&self, from: ReplyPosition) -> Vec<u8> {
        let mut output = Vec::new();
        for receipt in self.all.iter().filter(|it| it.position.connection == from.connection) {
            let next = from.offset.saturating_add(output.len() as u64);
            let received = next.checked_sub(receipt.position.offset);
            let rest = received.and_then(|it| receipt.reply.get(usize::try_from(it).ok()?..));
            output.extend_from_slice(rest.unwrap_or_default());
        }
        output
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_continues_exactly_where_it_stopped_and_ends_at_a_gap() {
        let at = |connection, offset| ReplyPosition { connection, offset };
        let all = [(1, 5, "abc"), (2, 8, "xyz"), (1, 8, "de"), (1, 11, "f")];
        let mut receipts = Receipts::default();
        for (connection, offset, reply) in all {
            receipts
                .extend(vec![Receipt { position: at(connection, offset), reply: reply.into() }]);
        }
        for (offset, expected) in [(4, ""), (5, "abcde"), (7, "cde"), (10, ""), (12, "")] {
            assert_eq!(receipts.output_from(at(1, offset)), expected.as_bytes(), "{offset}");
        }
    }
}
