//! The structure of a regular expression that decides which substring each group captures.

use regex_syntax::ast::{self, Ast, GroupKind, RepetitionKind, RepetitionRange};

use super::invalid;
use crate::SqlError;

#[derive(Default)]
pub(super) struct Node {
    /// In the syntax of the `regex` crate.
    pub pattern: String,
    /// `None` if it has neither alternatives nor a variable quantifier.
    pub is_greedy: Option<bool>,
    /// It has groups, or both greedy and non-greedy parts, so it is not merged with its neighbors.
    is_separate: bool,
    pub kind: Kind,
}

#[derive(Default)]
pub(super) enum Kind {
    /// Captures nothing.
    #[default]
    Plain,
    Group(usize, Box<Node>),
    Sequence(Vec<Node>),
    Alternatives(Vec<Node>),
    /// From zero to an optional maximum of repetitions.
    Repeat(Box<Node>, Option<u32>),
}

impl Node {
    pub fn parse(pattern: &str) -> Result<Self, SqlError> {
        let ast = ast::parse::Parser::new().parse(pattern).map_err(|it| invalid(it.kind()))?;
        Self::of(&ast, pattern)
    }

    pub fn prefers_shortest(&self) -> bool {
        self.is_greedy == Some(false)
    }

    pub fn repeated(&self, min: u32, max: Option<u32>) -> String {
        format!(
            "(?:{}){{{min},{}}}",
            self.pattern,
            max.map(|it| it.to_string()).unwrap_or_default()
        )
    }

    fn conflicts_with(&self, is_greedy: Option<bool>) -> bool {
        self.is_greedy.zip(is_greedy).is_some_and(|(own, other)| own != other)
    }

    fn of(ast: &Ast, source: &str) -> Result<Self, SqlError> {
        let child = |ast: &Ast| stacker::maybe_grow(64 << 10, 1 << 20, || Self::of(ast, source));
        let children = |all: &[Ast]| all.iter().map(child).collect::<Result<Vec<_>, _>>();
        let misplaced = || invalid("quantifier operand invalid");
        let mut node = match ast {
            Ast::Flags(_) => return Err(misplaced()),
            Ast::Group(group) => match &group.kind {
                GroupKind::CaptureIndex(number) => {
                    let inner = child(&group.ast)?;
                    Self::separate(inner.is_greedy, Kind::Group(*number as usize, Box::new(inner)))
                }
                GroupKind::NonCapturing(flags) if flags.items.is_empty() => child(&group.ast)?,
                _ => return Err(misplaced()),
            },
            Ast::Alternation(alternation) => {
                let branches = children(&alternation.asts)?;
                match branches.iter().any(|it| it.is_separate || it.prefers_shortest()) {
                    true => Self::separate(Some(true), Kind::Alternatives(branches)),
                    false => Self { is_greedy: Some(true), ..Self::default() },
                }
            }
            Ast::Concat(concat) => Self::sequence(children(&concat.asts)?),
            Ast::Repetition(repetition) => match &*repetition.ast {
                Ast::Repetition(_) | Ast::Assertion(_) => return Err(misplaced()),
                operand => child(operand)?.quantified(repetition),
            },
            _ => Self::default(),
        };
        source[ast.span().start.offset..ast.span().end.offset].clone_into(&mut node.pattern);
        Ok(node)
    }

    fn separate(is_greedy: Option<bool>, kind: Kind) -> Self {
        Self { pattern: String::new(), is_greedy, is_separate: true, kind }
    }

    /// Adjacent items without groups and with equal greediness are matched as one.
    fn sequence(items: Vec<Self>) -> Self {
        let mut parts: Vec<Self> = Vec::new();
        for item in items {
            match parts.last_mut().filter(|last| !last.is_separate && !item.is_separate) {
                Some(last) if !last.conflicts_with(item.is_greedy) => {
                    last.pattern += &item.pattern;
                    last.is_greedy = last.is_greedy.or(item.is_greedy);
                }
                Some(_) => parts.push(Self { is_separate: true, ..item }),
                None => parts.push(item),
            }
        }
        match parts.len() {
            1 => parts.remove(0),
            _ => Self::separate(parts.iter().find_map(|it| it.is_greedy), Kind::Sequence(parts)),
        }
    }

    fn quantified(self, repetition: &ast::Repetition) -> Self {
        let own = Some(repetition.greedy);
        let (min, max, own) = match repetition.op.kind {
            RepetitionKind::ZeroOrOne => (0, Some(1), own),
            RepetitionKind::ZeroOrMore => (0, None, own),
            RepetitionKind::OneOrMore => (1, None, own),
            RepetitionKind::Range(RepetitionRange::Exactly(count)) => (count, Some(count), None),
            RepetitionKind::Range(RepetitionRange::AtLeast(min)) => (min, None, own),
            RepetitionKind::Range(RepetitionRange::Bounded(min, max)) => (min, Some(max), own),
        };
        let is_greedy = own.or(self.is_greedy);
        if max == Some(0) {
            Self::default()
        } else if !self.is_separate {
            Self { is_greedy, is_separate: self.conflicts_with(own), ..Self::default() }
        } else if min == 0 {
            Self::separate(is_greedy, Kind::Repeat(Box::new(self), max))
        } else {
            // Only the last repetition captures.
            let pattern = self.repeated(min - 1, max.map(|max| max - 1));
            let earlier = Self { pattern, is_greedy, ..Self::default() };
            Self::separate(is_greedy, Kind::Sequence(vec![earlier, self]))
        }
    }
}
