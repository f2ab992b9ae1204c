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

use ::ignore::gitignore::{Gitignore, GitignoreBuilder};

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

/// A byte of a character that is not ASCII.
const HIGH_BYTE: &str = "[!\0-\x7f]";

/// Compiled patterns, of which the last that matches decides.
#[derive(Debug, Default)]
struct Patterns(Option<Gitignore>);

impl Patterns {
    /// Compiles the results of [`normalize`].
    fn new(globs: &[String]) -> Result<Self, ::ignore::Error> {
        let mut builder = GitignoreBuilder::new(".");
        for glob in globs {
            builder.add_line(None, glob)?;
        }
        builder.build().map(Some).map(Self)
    }

    /// Whether a relative path is excluded; `None` if no pattern matches it.
    fn verdict(&self, path: &str, is_directory: bool) -> Option<bool> {
        let found = self.0.as_ref()?.matched(path, is_directory);
        (!found.is_none()).then(|| found.is_ignore())
    }
}

/// Patterns of names to leave out.
#[derive(Debug)]
pub struct IgnoreList {
    patterns: Patterns,
    pub(crate) includes_gitignore: bool,
}

impl IgnoreList {
    /// The patterns of a `.rungignore`, and what is left out of every folder.
    ///
    /// # Errors
    /// Names the line that is not understood.
    pub fn new(text: &str) -> Result<Self, String> {
        if text.len() > MAX_BYTES {
            return Err(format!("it is longer than {MAX_BYTES} bytes"));
        }
        let mut globs = DEFAULTS.map(String::from).to_vec();
        for (number, line) in (1..).zip(text.lines()) {
            globs.extend(normalize(line).map_err(|why| format!("line {number}: {why}"))?);
        }
        if globs.len() > MAX_PATTERNS + DEFAULTS.len() {
            return Err(format!("it has more than {MAX_PATTERNS} patterns"));
        }
        let patterns = Patterns::new(&globs).map_err(|error| error.to_string())?;
        let includes_gitignore = text.lines().any(|line| line.trim() == INCLUDE_GITIGNORE);
        Ok(Self { patterns, includes_gitignore })
    }

    /// Whether the entry at this relative path is left out. Parents are asked
    /// about before their children.
    pub fn matches(&self, path: &str, is_directory: bool) -> bool {
        self.verdict(path, is_directory) == Some(true)
    }

    /// Like [`Self::matches`], but `None` if no pattern applies.
    pub(crate) fn verdict(&self, path: &str, is_directory: bool) -> Option<bool> {
        if path.rsplit('/').next().is_some_and(|name| ALWAYS.contains(&name)) {
            return Some(true);
        }
        // Without it there is no app; `*` is not meant for it.
        if path == manifest::FILE_NAME {
            return Some(false);
        }
        self.patterns.verdict(path, is_directory)
    }
}

/// Rewrites a line in the syntax of the `ignore` crate; `None` if there is no pattern on it.
fn normalize(line: &str) -> Result<Option<String>, &'static str> {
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
    let glob = translate(line)?;
    let (glob, end) = glob.strip_suffix('/').map_or((glob.as_str(), ""), |it| (it, "/"));
    let names: Vec<_> = glob.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    if names.is_empty() {
        return Err("the pattern contains no file name");
    } else if names.contains(&"..") {
        return Err("the pattern points outside the folder");
    }
    let start = if glob.contains('/') { "/" } else { "**/" };
    Ok(Some(format!("{}{start}{}{end}", if negated { "!" } else { "" }, names.join("/"))))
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

/// Turns `\` into `/`, and protects what the crate would misread. It takes braces for
/// alternatives, and trims white space.
fn translate(pattern: &str) -> Result<String, &'static str> {
    let mut glob = String::new();
    let mut letters = pattern.chars().peekable();
    while let Some(letter) = letters.next() {
        let escaped = letters.next_if(|next| letter == '\\' && "*?[]!#\\ ".contains(*next));
        let special = Some(letter).filter(|it| "{}".contains(*it) || it.is_whitespace());
        match (letter, escaped.or(special)) {
            (_, Some(literal)) => glob.extend(['{', '\\', literal, '}']),
            ('\\', None) => glob.push('/'),
            ('?', None) => glob += &one_of(true, &[]),
            ('[', None) => glob += &class(&mut letters)?,
            (letter, None) => glob.push(letter),
        }
    }
    Ok(glob)
}

/// Reads `[a-z]` from behind its first bracket. The crate's classes have no escapes.
fn class(letters: &mut std::iter::Peekable<std::str::Chars<'_>>) -> Result<String, &'static str> {
    const OPEN: &str = "a [ is not closed";
    let negated = letters.next_if(|next| matches!(next, '!' | '^')).is_some();
    let mut ranges = Vec::new();
    loop {
        let mut from = letters.next().ok_or(OPEN)?;
        match from {
            ']' if !ranges.is_empty() => return Ok(one_of(negated, &ranges)),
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

/// A glob for one character of a name. The crate matches bytes, so a class with any character
/// beyond ASCII matches all of them.
fn one_of(negated: bool, ranges: &[(char, char)]) -> String {
    let is_member =
        |it: &char| ranges.iter().any(|(from, to)| (from..=to).contains(&it)) != negated;
    let mut members: Vec<_> = ('\x01'..='\x7f').filter(|it| *it != '/' && is_member(it)).collect();
    // No name has a zero byte. It keeps the class from being empty, or from starting with `!`.
    members.insert(0, '\0');
    members.sort_by_key(|it| (*it != ']', *it == '-'));
    let ascii = format!("[{}]", String::from_iter(members));
    if !negated && ranges.iter().all(|(_, to)| to.is_ascii()) {
        return ascii;
    }
    format!("{{{ascii},{}}}", [2, 3, 4].map(|bytes| HIGH_BYTE.repeat(bytes)).join(","))
}

#[cfg(test)]
mod tests;
