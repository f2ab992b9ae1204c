//! Read access to an app's source, and parsers for the formats of project files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use serde_json::Value;

use super::PlanError;
use crate::text;

const MAX_FILE_BYTES: u64 = 32 * 1024 * 1024;
/// The TOML parser stores every token before it builds the values.
const MAX_TOML_BYTES: usize = 12 * 1024 * 1024;
/// Bounds the parsed values of a file, each of which can take over a kilobyte of memory.
const MAX_DELIMITERS: usize = 500_000;
const MAX_ENTRIES: usize = 2000;

/// A tree of files. Paths are relative to its root, which is `""`.
pub trait Source {
    /// The contents of a regular file, if there is one.
    ///
    /// # Errors
    /// When the file exists but is unreadable or too large.
    fn read(&self, path: &str) -> io::Result<Option<Vec<u8>>>;

    /// Whether a file or directory exists.
    fn has(&self, path: &str) -> bool;

    /// The sorted names in a directory; none if it is not one.
    fn list(&self, directory: &str) -> Vec<String>;
}

/// A source on disk.
pub struct Folder<'a>(pub &'a Path);

impl Source for Folder<'_> {
    fn read(&self, path: &str) -> io::Result<Option<Vec<u8>>> {
        let path = self.0.join(path);
        if !path.is_file() {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > MAX_FILE_BYTES {
            return Err(io::Error::other(format!("it exceeds {} MiB", MAX_FILE_BYTES >> 20)));
        }
        Ok(Some(bytes))
    }

    fn has(&self, path: &str) -> bool {
        self.0.join(path).exists()
    }

    fn list(&self, directory: &str) -> Vec<String> {
        let entries = fs::read_dir(self.0.join(directory)).into_iter().flatten().flatten();
        let names = entries.take(MAX_ENTRIES).filter_map(|e| e.file_name().into_string().ok());
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

/// An unpacked bundle, whose files [`text::stored`] completes.
pub(super) struct Stored<'a>(pub Folder<'a>);

impl Source for Stored<'_> {
    fn read(&self, path: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.read(path)?.map(|bytes| text::stored(&bytes).into_owned()))
    }

    fn has(&self, path: &str) -> bool {
        self.0.has(path)
    }

    fn list(&self, directory: &str) -> Vec<String> {
        self.0.list(directory)
    }
}

/// A source in memory: contents by path.
impl Source for BTreeMap<&str, &[u8]> {
    fn read(&self, path: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.get(path).map(|bytes| bytes.to_vec()))
    }

    fn has(&self, path: &str) -> bool {
        self.contains_key(path) || !self.list(path).is_empty()
    }

    fn list(&self, directory: &str) -> Vec<String> {
        let prefix = if directory.is_empty() { String::new() } else { format!("{directory}/") };
        let names = self.keys().filter_map(|path| path.strip_prefix(&prefix)?.split('/').next());
        names.map(str::to_owned).collect::<BTreeSet<_>>().into_iter().collect()
    }
}

impl dyn Source + '_ {
    /// A text file, however its editor saved it.
    ///
    /// # Errors
    /// When the file is unreadable or is not text.
    pub fn text(&self, path: &str) -> Result<Option<String>, PlanError> {
        let bytes = self.read(path).map_err(|error| PlanError::Unreadable {
            path: path.to_owned(),
            reason: error.to_string(),
        })?;
        bytes.map(|bytes| text::decode(&bytes).map_err(|e| PlanError::invalid(path, e))).transpose()
    }

    /// A file with a JSON object.
    ///
    /// # Errors
    /// When the file is unreadable or malformed.
    pub fn json(&self, path: &str) -> Result<Option<Value>, PlanError> {
        let Some(text) = self.text(path)? else { return Ok(None) };
        check_complexity(path, &text, b"{[,")?;
        let object = serde_json::from_str(&text).map_err(|e| PlanError::invalid(path, e))?;
        Ok(Some(Value::Object(object)))
    }

    /// A TOML file, as a JSON value because indexing that never panics.
    ///
    /// # Errors
    /// When the file is unreadable or malformed.
    pub fn toml(&self, path: &str) -> Result<Option<Value>, PlanError> {
        let Some(text) = self.text(path)? else { return Ok(None) };
        if text.len() > MAX_TOML_BYTES {
            let reason = format!("it exceeds {} MiB", MAX_TOML_BYTES >> 20);
            return Err(PlanError::Unreadable { path: path.to_owned(), reason });
        }
        check_complexity(path, &text, b"{[,.\n")?;
        toml::from_str(&text).map(Some).map_err(|error: toml::de::Error| {
            let offset = error.span().map_or(0, |span| span.start);
            let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
            PlanError::invalid(path, format!("line {line}: {}", error.message()))
        })
    }

    /// A line-oriented file, which must be free of merge conflict markers.
    pub(super) fn merged_text(&self, path: &str) -> Result<Option<String>, PlanError> {
        let Some(text) = self.text(path)? else { return Ok(None) };
        match text.lines().position(|line| line.starts_with("<<<<<<<")) {
            Some(at) => Err(PlanError::invalid(path, format!("line {}: merge conflict", at + 1))),
            None => Ok(Some(text)),
        }
    }
}

fn check_complexity(path: &str, text: &str, delimiters: &[u8]) -> Result<(), PlanError> {
    let count = |delimiter: &u8| text.matches(char::from(*delimiter)).take(MAX_DELIMITERS).count();
    if delimiters.iter().map(count).sum::<usize>() < MAX_DELIMITERS {
        return Ok(());
    }
    let reason = format!("it is too large, with {MAX_DELIMITERS} or more delimiters");
    Err(PlanError::Unreadable { path: path.to_owned(), reason })
}

/// Reports an invalid file as a lock file that the command `regenerate` rewrites.
pub(super) fn broken_lock(regenerate: &'static str) -> impl Fn(PlanError) -> PlanError {
    move |error| match error {
        PlanError::Invalid { path, reason } => PlanError::BrokenLock { path, reason, regenerate },
        other => other,
    }
}

/// The strings in a JSON array.
pub(super) fn strings(value: &Value) -> impl Iterator<Item = &str> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// Resolves `path` against `directory`. `None` if the result lies outside the source.
pub(super) fn resolve(directory: &str, path: &str) -> Option<String> {
    if path.starts_with('/') {
        return None;
    }
    let mut parts = Vec::new();
    for part in directory.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop()?,
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_source_may_be_utf16_without_a_bom() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(".nvmrc"), b"2\x006\x00").unwrap();
        let read = |source: &dyn Source| source.text(".nvmrc");
        assert!(read(&Folder(folder.path())).unwrap_err().to_string().contains("zero byte"));
        assert_eq!(read(&Stored(Folder(folder.path()))).unwrap().unwrap(), "26");
    }

    #[test]
    fn oversized_files_get_a_short_refusal() {
        let values = "{},".repeat(MAX_DELIMITERS / 2);
        for (path, text) in [
            ("package.json", format!("{{\"a\": [{values} 0]}}")),
            ("pyproject.toml", format!("a = [{values}]")),
            ("package.json", format!("\"{}\"", "a".repeat(5000))),
        ] {
            let source = BTreeMap::from([(path, text.as_bytes())]);
            let error = crate::build::plan_source(&source, None).unwrap_err().to_string();
            assert!(error.contains(path) && error.len() < 500, "{error}");
            assert_eq!(error.contains("too large"), text.len() > MAX_DELIMITERS, "{error}");
        }
    }
}
