//! Finds every position at which an anchored match can end. The `regex` crate reports only one.

use std::ops::Range;

use regex_automata::nfa::thompson::{self, NFA, State, WhichCaptures};
use regex_automata::util::syntax;

use super::{MAX_COMPILED_BYTES, invalid};
use crate::{SqlError, SqlState};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scan {
    /// From the start of the range.
    Forward,
    /// The same, but stops at the first match.
    Shortest,
    /// From the end of the range.
    Backward,
}

pub(super) struct Automaton {
    nfa: NFA,
    /// For each state, the last step that visited it.
    visited: Vec<u64>,
    step: u64,
}

impl Automaton {
    pub fn new(pattern: &str, syntax: syntax::Config, scan: Scan) -> Result<Self, SqlError> {
        let config = thompson::Config::new()
            .reverse(scan == Scan::Backward)
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(MAX_COMPILED_BYTES));
        let nfa =
            NFA::compiler().syntax(syntax).configure(config).build(pattern).map_err(invalid)?;
        Ok(Self { visited: vec![0; nfa.states().len()], nfa, step: 0 })
    }

    pub fn memory_usage(&self) -> usize {
        self.nfa.memory_usage()
    }

    /// Calls `found` with the far end of each match, shortest first. Each visited state takes one
    /// unit of `budget`, because a statement cannot be canceled inside a function.
    pub fn scan(
        &mut self,
        input: &[u8],
        mut range: Range<usize>,
        scan: Scan,
        budget: &mut usize,
        mut found: impl FnMut(usize),
    ) -> Result<(), SqlError> {
        let (mut current, mut following) = (vec![self.nfa.start_anchored()], Vec::new());
        while !current.is_empty() {
            self.step += 1;
            let (at, index) = match scan {
                Scan::Backward => (range.end, range.next_back()),
                _ => (range.start, range.next()),
            };
            let byte = index.map(|index| input[index]);
            while let Some(id) = current.pop() {
                if std::mem::replace(&mut self.visited[id.as_usize()], self.step) == self.step {
                    continue;
                }
                *budget = budget.checked_sub(1).ok_or_else(too_expensive)?;
                match self.nfa.state(id) {
                    State::ByteRange { trans } => {
                        following.extend(
                            byte.filter(|it| trans.matches_byte(*it)).and(Some(trans.next)),
                        );
                    }
                    State::Sparse(set) => {
                        following.extend(byte.and_then(|it| set.matches_byte(it)))
                    }
                    State::Dense(set) => following.extend(byte.and_then(|it| set.matches_byte(it))),
                    State::Look { look, next } => {
                        let look = if scan == Scan::Backward { look.reversed() } else { *look };
                        current.extend(
                            self.nfa.look_matcher().matches(look, input, at).then_some(next),
                        );
                    }
                    State::Union { alternates } => current.extend(alternates),
                    State::BinaryUnion { alt1, alt2 } => current.extend([alt1, alt2]),
                    State::Capture { next, .. } => current.push(*next),
                    State::Fail => {}
                    State::Match { .. } => {
                        found(at);
                        if scan == Scan::Shortest {
                            return Ok(());
                        }
                    }
                }
            }
            std::mem::swap(&mut current, &mut following);
        }
        Ok(())
    }
}

fn too_expensive() -> SqlError {
    SqlError::new(SqlState::LIMIT_EXCEEDED, "the regular expression takes too long on this string")
        .hint("Simplify the pattern, or match a shorter string.")
}
