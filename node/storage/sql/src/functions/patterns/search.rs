//! Chooses among the possible matches of a regular expression as PostgreSQL does.
//!
//! The `regex` crate finds where a match starts, but prefers earlier alternatives, as Perl does.
//! PostgreSQL takes the longest match, or the shortest if the first quantifier is non-greedy. It
//! then divides that match among the subexpressions, from left to right, by the same rule.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::Range;

use regex::Regex;
use regex_automata::util::syntax;

use super::MAX_COMPILED_BYTES;
use super::automaton::{Automaton, Scan};
use super::tree::{Kind, Node};
use crate::SqlError;

/// The automaton states that one function call may visit, plus an allowance per input byte.
const BASE_BUDGET: usize = 200_000_000;
const BUDGET_PER_BYTE: usize = 100;

/// The whole match, followed by the groups.
pub(super) type Captures<'t> = Vec<Option<&'t str>>;

pub(super) struct Pattern {
    pub regex: Regex,
    /// Whether `g` was among the flags.
    pub global: bool,
    syntax: syntax::Config,
    /// An error here does not prevent testing for a match.
    tree: Result<Node, SqlError>,
    /// Forward and backward automata by subexpression, compiled on first use.
    automata: RefCell<[HashMap<String, Automaton>; 2]>,
}

impl Pattern {
    pub fn new(regex: Regex, syntax: syntax::Config, global: bool) -> Self {
        let tree = Node::parse(regex.as_str());
        Self { regex, global, syntax, tree, automata: RefCell::default() }
    }

    /// Searches `input` after its first `skip` characters, which anchors still see.
    pub fn search<'t>(&self, input: &'t str, skip: usize) -> Result<Search<'_, 't>, SqlError> {
        let tree = self.tree.as_ref().map_err(Clone::clone)?;
        let position = input.char_indices().map(|(at, _)| at).chain([input.len()]).nth(skip);
        let budget = BASE_BUDGET + BUDGET_PER_BYTE * input.len();
        Ok(Search { pattern: self, tree, input, position, budget })
    }
}

pub(super) struct Search<'p, 't> {
    pattern: &'p Pattern,
    tree: &'p Node,
    input: &'t str,
    /// `None` beyond the end of the input.
    position: Option<usize>,
    budget: usize,
}

impl<'t> Search<'_, 't> {
    /// The next match. It can be empty, even directly after another match.
    pub fn next_match(&mut self) -> Result<Option<Range<usize>>, SqlError> {
        let (tree, input) = (self.tree, self.input);
        let found = self.position.and_then(|at| self.pattern.regex.find_at(input, at));
        let Some(mut range) = found.map(|it| it.range()) else { return Ok(None) };
        if let Some(is_greedy) = tree.is_greedy {
            let scan = if is_greedy { Scan::Forward } else { Scan::Shortest };
            self.scan(&tree.pattern, range.start..input.len(), scan, |end| range.end = end)?;
        }
        self.position = match range.is_empty() {
            true => input[range.end..].chars().next().map(|it| range.end + it.len_utf8()),
            false => Some(range.end),
        };
        Ok(Some(range))
    }

    /// Skips `count` matches and returns the next one.
    pub fn nth_match(&mut self, count: usize) -> Result<Option<Range<usize>>, SqlError> {
        for _ in 0..count {
            if self.next_match()?.is_none() {
                return Ok(None);
            }
        }
        self.next_match()
    }

    pub fn captures(&mut self, range: Range<usize>) -> Result<Captures<'t>, SqlError> {
        let mut captures = vec![None; self.pattern.regex.captures_len()];
        captures[0] = self.input.get(range.clone());
        let mut queue = vec![(self.tree, range)];
        while let Some((node, mut range)) = queue.pop() {
            match &node.kind {
                Kind::Plain => {}
                Kind::Group(number, inner) => {
                    captures[*number] = self.input.get(range.clone());
                    queue.push((inner, range));
                }
                Kind::Alternatives(branches) => {
                    for branch in branches {
                        if self.matches_exactly(branch, &range)? {
                            queue.push((branch, range));
                            break;
                        }
                    }
                }
                Kind::Sequence(parts) => {
                    for (index, part) in parts.iter().enumerate() {
                        let rest: String =
                            parts[index + 1..].iter().map(|it| &*it.pattern).collect();
                        let fits = self.suffixes(&rest, &range)?;
                        let end = self.preferred_end(part, &range, |at| fits[range.end - at])?;
                        queue.push((part, range.start..end));
                        range.start = end;
                    }
                }
                Kind::Repeat(inner, max) => {
                    queue
                        .extend(self.last_repetition(inner, *max, range)?.map(|it| (&**inner, it)));
                }
            }
        }
        Ok(captures)
    }

    fn last_repetition(
        &mut self,
        node: &Node,
        mut max: Option<u32>,
        mut range: Range<usize>,
    ) -> Result<Option<Range<usize>>, SqlError> {
        if range.is_empty() {
            let matches = !node.prefers_shortest() && self.matches_exactly(node, &range)?;
            return Ok(matches.then_some(range));
        }
        let mut fits = Vec::new();
        loop {
            if fits.is_empty() || max.is_some() {
                max = max.map(|max| max.saturating_sub(1));
                fits = self.suffixes(&node.repeated(0, max), &range)?;
            }
            let end =
                self.preferred_end(node, &range, |at| at > range.start && fits[range.end - at])?;
            if end == range.end {
                return Ok(Some(range));
            }
            range.start = end;
        }
    }

    fn matches_exactly(&mut self, node: &Node, range: &Range<usize>) -> Result<bool, SqlError> {
        let mut matches = false;
        self.scan(&node.pattern, range.clone(), Scan::Forward, |at| matches = at == range.end)?;
        Ok(matches)
    }

    /// For each length, whether the pattern matches that suffix of the range.
    fn suffixes(&mut self, pattern: &str, range: &Range<usize>) -> Result<Vec<bool>, SqlError> {
        let mut matches = vec![false; range.len() + 1];
        self.scan(pattern, range.clone(), Scan::Backward, |at| matches[range.end - at] = true)?;
        Ok(matches)
    }

    /// The allowed end that a node prefers for its match at the start of the range.
    fn preferred_end(
        &mut self,
        node: &Node,
        range: &Range<usize>,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Result<usize, SqlError> {
        let mut end = None;
        self.scan(&node.pattern, range.clone(), Scan::Forward, |at| {
            if is_allowed(at) && (end.is_none() || !node.prefers_shortest()) {
                end = Some(at);
            }
        })?;
        Ok(end.unwrap_or(range.end))
    }

    fn scan(
        &mut self,
        pattern: &str,
        range: Range<usize>,
        scan: Scan,
        found: impl FnMut(usize),
    ) -> Result<(), SqlError> {
        let cache = &mut self.pattern.automata.borrow_mut()[usize::from(scan == Scan::Backward)];
        let automaton = match cache.get_mut(pattern) {
            Some(cached) => cached,
            None => {
                let size: usize = cache.iter().map(|(key, it)| key.len() + it.memory_usage()).sum();
                if size > MAX_COMPILED_BYTES {
                    cache.clear();
                }
                let new = Automaton::new(pattern, self.pattern.syntax, scan)?;
                self.budget = self.budget.saturating_sub(new.memory_usage());
                cache.entry(pattern.to_owned()).or_insert(new)
            }
        };
        automaton.scan(self.input.as_bytes(), range, scan, &mut self.budget, found)
    }
}
