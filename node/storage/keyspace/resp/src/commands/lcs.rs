//! LCS: the longest common subsequence of two strings.

use crate::commands::Call;
use crate::protocol::{Outcome, Refusal, Reply};

/// The cells of the table of prefix pairs, of four bytes each, that Redis allows.
const MAX_CELLS: usize = 128 * 1024 * 1024;

/// Consecutive bytes that both strings have.
struct Match {
    in_first: usize,
    in_second: usize,
    length: usize,
}

/// The matches that make up the subsequence, the last one first.
fn matches(first: &[u8], second: &[u8]) -> Vec<Match> {
    // Two rows of lengths suffice, with one bit per cell for the way back.
    let width = second.len();
    let mut skips_first = vec![0_u64; (first.len() * width).div_ceil(64)];
    let (mut above, mut row) = (vec![0_u32; width + 1], vec![0_u32; width + 1]);
    for (i, left) in first.iter().enumerate() {
        for (j, right) in second.iter().enumerate() {
            row[j + 1] = if left == right { above[j] + 1 } else { above[j + 1].max(row[j]) };
            let cell = i * width + j;
            skips_first[cell / 64] |= u64::from(above[j + 1] > row[j]) << (cell % 64);
        }
        std::mem::swap(&mut above, &mut row);
    }
    let (mut found, mut i, mut j) = (Vec::<Match>::new(), first.len(), width);
    while i > 0 && j > 0 {
        let cell = (i - 1) * width + j - 1;
        if first[i - 1] == second[j - 1] {
            let continued = found.pop_if(|last| (last.in_first, last.in_second) == (i, j));
            (i, j) = (i - 1, j - 1);
            let length = continued.map_or(1, |last| last.length + 1);
            found.push(Match { in_first: i, in_second: j, length });
        } else if (skips_first[cell / 64] >> (cell % 64)) & 1 == 1 {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    found
}

fn string(call: &mut Call, place: usize) -> Result<Vec<u8>, Refusal> {
    let text = call.store.text(call.key(place));
    let text = text.map_err(|_| Refusal::text("ERR The specified keys must contain string values"));
    Ok(text?.unwrap_or_default().to_vec())
}

pub fn lcs(call: &mut Call) -> Outcome {
    let (first, second, mut options) = (string(call, 1)?, string(call, 2)?, call.options(3));
    let (mut wants_length, mut wants_indexes, mut with_lengths) = (false, false, false);
    let mut min_length = 0;
    while !options.is_done() {
        if options.take("len") {
            wants_length = true;
        } else if options.take("idx") {
            wants_indexes = true;
        } else if options.take("withmatchlen") {
            with_lengths = true;
        } else if options.take("minmatchlen") {
            min_length = usize::try_from(options.integer()?).unwrap_or(0);
        } else {
            return Err(Refusal::Syntax);
        }
    }
    if wants_length && wants_indexes {
        let text = "ERR If you want both the length and indexes, please just use IDX.";
        return Err(Refusal::text(text));
    }
    if (first.len() + 1).saturating_mul(second.len() + 1) > MAX_CELLS {
        let text = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
        return Err(Refusal::text(text));
    }
    let (mut found, reply) = (matches(&first, &second), &mut *call.reply);
    let length = found.iter().map(|it| it.length).sum();
    if wants_length {
        reply.count(length);
    } else if wants_indexes {
        found.retain(|it| it.length >= min_length);
        reply.map(2);
        reply.bulk(b"matches");
        reply.array(found.len());
        found.iter().for_each(|it| it.write(with_lengths, reply));
        reply.bulk(b"len");
        reply.count(length);
    } else {
        let parts = found.iter().rev().map(|it| &first[it.in_first..][..it.length]);
        reply.bulk(&parts.collect::<Vec<_>>().concat());
    }
    Ok(())
}

impl Match {
    fn write(&self, with_length: bool, reply: &mut Reply) {
        reply.array(2 + usize::from(with_length));
        for start in [self.in_first, self.in_second] {
            reply.array(2);
            reply.count(start);
            reply.count(start + self.length - 1);
        }
        if with_length {
            reply.count(self.length);
        }
    }
}
