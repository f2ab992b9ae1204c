//! Which files of a folder are left out of its bundle: a few that never belong
//! there, and what `.rungignore` names.
//!
//! The file has one pattern a line, in gitignore's language: `*`, `?` and `[a-z]` within a
//! name, `**` for any folders, a final `/` for folders only, a leading or inner `/` to
//! begin at the top, `!` to take something back in, `#` for comments.
//!
//! What git would take for a name that nobody gives is read as it was meant, since a line
//! that matches nothing lets a secret into the bundle: `./` at the start, `\` between
//! folders, quotes around a pattern, a comment behind it.

use crate::manifest;

mod git;
mod selection;

pub use git::GitIgnore;
pub use selection::{PatternError, Selection};

/// The line of a `.rungignore` that also excludes what Git ignores.
pub const INCLUDE_GITIGNORE: &str = "#!include:.gitignore";
const NAMED_CLASS: &str = "named character classes are not supported";

/// Its name in an app's folder.
pub const FILE_NAME: &str = ".rungignore";
const MAX_BYTES: usize = 64 * 1024;
const MAX_PATTERNS: usize = 1000;

const ALWAYS: [&str; 7] =
    [".git", ".hg", ".svn", ".rung", ".rungignore", ".DS_Store", crate::layer::MARKER];
/// Excluded unless a pattern with `!` includes them.
const DEFAULTS: [&str; 2] = ["__pycache__", "*.pyc"];

/// A part of a name.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Token {
    Letter(char),
    One,
    Any,
    Class { negated: bool, ranges: Vec<(char, char)> },
}

impl Token {
    fn takes(&self, letter: char) -> bool {
        match self {
            Token::Letter(wanted) => *wanted == letter,
            Token::One | Token::Any => true,
            Token::Class { negated, ranges } => {
                ranges.iter().any(|(from, to)| (*from..=*to).contains(&letter)) != *negated
            }
        }
    }
}

/// A part of a path.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Component {
    Name(Vec<Token>),
    /// `**`: any number of folders.
    Folders,
}

#[derive(Debug)]
struct Pattern {
    components: Vec<Component>,
    anchored: bool,
    directory_only: bool,
    /// It takes back in what an earlier one left out.
    negated: bool,
}

/// Patterns of names to leave out.
#[derive(Debug)]
pub struct IgnoreList {
    always: Vec<Vec<Token>>,
    patterns: Vec<Pattern>,
    pub(crate) includes_gitignore: bool,
}

impl IgnoreList {
    /// What is left out of every folder.
    pub fn standard() -> Self {
        let simple = |letter| if letter == '*' { Token::Any } else { Token::Letter(letter) };
        let always = ALWAYS.iter().map(|name| name.chars().map(simple).collect()).collect();
        let patterns = DEFAULTS.iter().filter_map(|line| parse_line(line).ok().flatten());
        Self { always, patterns: patterns.collect(), includes_gitignore: false }
    }

    /// Adds the patterns of a `.rungignore`.
    ///
    /// # Errors
    /// Names the line that is not understood.
    pub fn with_file(mut self, text: &str) -> Result<Self, String> {
        if text.len() > MAX_BYTES {
            return Err(format!("it is longer than {MAX_BYTES} bytes"));
        }
        for (index, line) in text.lines().enumerate() {
            let parsed = parse_line(line).map_err(|why| format!("line {}: {why}", index + 1))?;
            if self.patterns.len() >= MAX_PATTERNS + DEFAULTS.len() {
                return Err(format!("it has more than {MAX_PATTERNS} patterns"));
            }
            self.patterns.extend(parsed);
            self.includes_gitignore |= line.trim() == INCLUDE_GITIGNORE;
        }
        Ok(self)
    }

    /// Whether the entry at this relative path is left out. Parents are asked
    /// about before their children.
    pub fn matches(&self, path: &str, is_directory: bool) -> bool {
        self.verdict(path, is_directory) == Some(true)
    }

    /// Like [`Self::matches`], but `None` if no pattern applies.
    pub(crate) fn verdict(&self, path: &str, is_directory: bool) -> Option<bool> {
        let components: Vec<&str> = path.split('/').collect();
        let name = components[components.len() - 1];
        if self.always.iter().any(|pattern| matches_name(pattern, name)) {
            return Some(true);
        }
        // Without it there is no app; `*` is not meant for it.
        if path == manifest::FILE_NAME {
            return Some(false);
        }
        last_match(&self.patterns, &components, is_directory)
    }
}

/// Whether the last pattern that matches a path excludes it.
fn last_match(patterns: &[Pattern], path: &[&str], is_directory: bool) -> Option<bool> {
    let last = patterns.iter().rev().find(|pattern| {
        (is_directory || !pattern.directory_only)
            && match (pattern.components.as_slice(), path) {
                ([Component::Name(tokens)], [.., name]) if !pattern.anchored => {
                    matches_name(tokens, name)
                }
                (components, _) => matches_path(components, path),
            }
    });
    last.map(|pattern| !pattern.negated)
}

/// Reads a line; `None` if there is no pattern on it.
fn parse_line(line: &str) -> Result<Option<Pattern>, &'static str> {
    let line = without_comment(line.trim_start());
    let (negated, line) = match line.strip_prefix('!') {
        Some(rest) => (true, rest.trim_start()),
        None => (false, line),
    };
    let quoted = |quote: char| line.strip_prefix(quote)?.strip_suffix(quote);
    let line = quoted('"').or_else(|| quoted('\'')).unwrap_or(line);
    if line.is_empty() {
        return if negated { Err("expected a pattern after the !") } else { Ok(None) };
    }
    let (parts, ends_with_slash) = split(line)?;
    let slashes = parts.len() > 1;
    let name = |part: &Vec<Token>| part.iter().all(|token| *token == Token::Letter('.'));
    let mut components = Vec::new();
    for part in parts {
        match part.len() {
            // `a//b` and `./a` are a longer way to say the same.
            0 => {}
            1 if name(&part) => {}
            2 if name(&part) => return Err("the pattern points outside the folder"),
            2 if part.iter().all(|token| *token == Token::Any) => {
                components.push(Component::Folders);
            }
            _ => components.push(Component::Name(part)),
        }
    }
    if components.is_empty() {
        return Err("the pattern contains no file name");
    }
    Ok(Some(Pattern { components, anchored: slashes, directory_only: ends_with_slash, negated }))
}

/// A line up to its comment and the blanks before it.
fn without_comment(line: &str) -> &str {
    let is_comment = |at: usize| at == 0 || line[..at].ends_with([' ', '\t']);
    let comment = line.match_indices('#').map(|(at, _)| at).find(|at| is_comment(*at));
    let line = comment.map_or(line, |at| &line[..at]);
    let trimmed = line.trim_end();
    // A blank behind a backslash belongs to the name.
    let escaped = trimmed.ends_with('\\') && line[trimmed.len()..].starts_with([' ', '\t']);
    if escaped { &line[..=trimmed.len()] } else { trimmed }
}

/// Cuts a pattern at its slashes, and says whether one of them ends it.
fn split(line: &str) -> Result<(Vec<Vec<Token>>, bool), &'static str> {
    let mut parts = vec![Vec::new()];
    let mut letters = line.chars().peekable();
    while let Some(letter) = letters.next() {
        let escaped = letters.next_if(|next| letter == '\\' && "*?[]!#\\ ".contains(*next));
        let token = match (letter, escaped) {
            (_, Some(escaped)) => Token::Letter(escaped),
            ('/' | '\\', None) => {
                parts.push(Vec::new());
                continue;
            }
            ('*', None) => Token::Any,
            ('?', None) => Token::One,
            ('[', None) => class(&mut letters)?,
            (letter, None) => Token::Letter(letter),
        };
        if let Some(part) = parts.last_mut() {
            part.push(token);
        }
    }
    let ends_with_slash = parts.len() > 1 && parts.last().is_some_and(Vec::is_empty);
    if ends_with_slash {
        parts.pop();
    }
    Ok((parts, ends_with_slash))
}

/// Reads `[a-z]` from behind its first bracket.
fn class(letters: &mut std::iter::Peekable<std::str::Chars<'_>>) -> Result<Token, &'static str> {
    const OPEN: &str = "a [ is not closed";
    let negated = letters.next_if(|next| matches!(next, '!' | '^')).is_some();
    let mut ranges = Vec::new();
    loop {
        let mut from = letters.next().ok_or(OPEN)?;
        match from {
            ']' if !ranges.is_empty() => return Ok(Token::Class { negated, ranges }),
            '[' if letters.peek() == Some(&':') => {
                return Err(NAMED_CLASS);
            }
            '\\' => from = letters.next().ok_or(OPEN)?,
            _ => {}
        }
        let mut to = from;
        if letters.peek() == Some(&'-') {
            letters.next();
            match letters.peek() {
                Some(']') => ranges.push(('-', '-')),
                _ => to = letters.next().ok_or(OPEN)?,
            }
        }
        ranges.push((from, to));
    }
}

/// Matches a path in one pass over its names, whatever the number of `**`.
fn matches_path(pattern: &[Component], path: &[&str]) -> bool {
    let end = pattern.len();
    // Whether the names so far can be what the first so many components say. `**` may
    // stand for nothing, but not at the end: `a/**` is what is in `a`.
    let skip = |mut reached: Vec<bool>| {
        for at in 0..end.saturating_sub(1) {
            reached[at + 1] |= reached[at] && pattern[at] == Component::Folders;
        }
        reached
    };
    let mut reached = vec![false; end + 1];
    reached[0] = true;
    reached = skip(reached);
    for name in path {
        let mut next = vec![false; end + 1];
        for at in (0..end).filter(|at| reached[*at]) {
            match &pattern[at] {
                Component::Folders => {
                    next[at] = true;
                    next[at + 1] |= at + 1 == end;
                }
                Component::Name(tokens) => next[at + 1] |= matches_name(tokens, name),
            }
        }
        reached = skip(next);
    }
    reached[end]
}

/// Matches one name. Linear in the name for each star, never exponential.
fn matches_name(pattern: &[Token], name: &str) -> bool {
    let name: Vec<char> = name.chars().collect();
    let (mut p, mut n) = (0, 0);
    let mut retry: Option<(usize, usize)> = None;
    while n < name.len() {
        match pattern.get(p) {
            Some(Token::Any) => {
                retry = Some((p, n));
                p += 1;
            }
            Some(token) if token.takes(name[n]) => {
                p += 1;
                n += 1;
            }
            _ => match retry {
                Some((star, from)) => {
                    retry = Some((star, from + 1));
                    p = star + 1;
                    n = from + 1;
                }
                None => return false,
            },
        }
    }
    pattern[p..].iter().all(|token| *token == Token::Any)
}

#[cfg(test)]
mod tests;
