//! Patterns that select files, in the syntax of `.rungignore` with `{N}` after a character class.

use super::{Patterns, normalize};

const MAX_PATTERNS: usize = 32;
/// Of all patterns together, with repetitions expanded. Requests are matched against them.
const MAX_BYTES: usize = 2048;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("expected at most {MAX_PATTERNS} patterns, with {MAX_BYTES} bytes in total")]
    TooLarge,
    #[error("the pattern {pattern:?} is invalid: {why}")]
    Invalid { pattern: String, why: &'static str },
}

/// A set of files. The default is empty.
#[derive(Debug, Default)]
pub struct Selection(Patterns);

impl Selection {
    /// # Errors
    /// When a pattern is invalid, or the list exceeds a limit.
    pub fn new(patterns: &[String]) -> Result<Self, PatternError> {
        let (mut parsed, mut bytes) = (Vec::new(), 0);
        for pattern in patterns {
            if pattern.len() > MAX_BYTES || parsed.len() == MAX_PATTERNS {
                return Err(PatternError::TooLarge);
            }
            let invalid = |why| PatternError::Invalid { pattern: pattern.clone(), why };
            let expanded = expand(pattern)
                .ok_or_else(|| invalid("braces can only repeat a class, as in [0-9a-f]{12}"))?;
            bytes += expanded.len();
            if bytes > MAX_BYTES {
                return Err(PatternError::TooLarge);
            }
            parsed.push(
                normalize(&expanded).and_then(|it| it.ok_or("it is empty")).map_err(invalid)?,
            );
        }
        Patterns::new(&parsed).map(Self).map_err(|_| PatternError::TooLarge)
    }

    /// The last pattern that matches the file decides, or else that of its nearest folder.
    pub fn contains(&self, file: &str) -> bool {
        let folders = file.rmatch_indices('/').map(|(end, _)| (&file[..end], true));
        let mut paths = [(file, false)].into_iter().chain(folders);
        paths.find_map(|(path, is_directory)| self.0.verdict(path, is_directory)) == Some(true)
    }
}

/// Replaces `[a-z]{2}` with `[a-z][a-z]`.
fn expand(mut rest: &str) -> Option<String> {
    let mut expanded = String::new();
    while let Some((before, after)) = rest.split_once('{') {
        let (literal, class) = before.split_at(before.strip_suffix(']')?.rfind('[')?);
        let (count, after) = after.split_once('}')?;
        expanded += literal;
        expanded += &class.repeat(count.parse::<u8>().ok()?.into());
        rest = after;
    }
    Some(expanded + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_select_folders_and_hashed_names() {
        let patterns = ["/assets/", "*.[0-9a-f]{12}.*", "!sw.js"].map(String::from);
        let selection = Selection::new(&patterns).unwrap();
        for file in ["assets/a.js", "assets/[id]/b", "css/base.5af66c1b1797.css"] {
            assert!(selection.contains(file), "{file}");
        }
        for file in ["", "assets", "a/assets/b.js", "assets/sw.js", "jquery.autocomplete.js"] {
            assert!(!selection.contains(file), "{file}");
        }
    }

    /// Stored manifests are parsed again, so the matcher must not add limits of its own.
    #[test]
    fn every_pattern_within_the_limits_compiles() {
        for (part, count) in [("?", MAX_BYTES), ("*?", 1024), ("**/", 682), ("[z-a]", 9), ("}", 9)]
        {
            assert!(Selection::new(&[part.repeat(count)]).is_ok(), "{part}");
        }
    }

    #[test]
    fn invalid_and_oversized_patterns_are_rejected() {
        for pattern in ["", "../a", "[a", "*.{js,css}", "[a]{2", "[a]{999}", "[0-9a-zA-Z]{255}"] {
            assert!(Selection::new(&[pattern.to_owned()]).is_err(), "{pattern}");
        }
        assert_eq!(Selection::new(&vec!["a".to_owned(); 33]).unwrap_err(), PatternError::TooLarge);
    }
}
