//! Checks the values of a manifest, and reports errors with their line.

use std::time::Duration;

use toml::Spanned;

use super::{ManifestError, line_of, milliseconds, parse_duration};

/// The text of the manifest.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a>(pub &'a str);

impl Reader<'_> {
    pub fn read<T, R>(
        self,
        value: &Spanned<T>,
        read: impl FnOnce(&T) -> Result<R, String>,
    ) -> Result<R, ManifestError> {
        let line = || Some(line_of(self.0, value.span().start));
        read(value.get_ref()).map_err(|message| ManifestError { line: line(), message })
    }

    pub fn error(self, error: &toml::de::Error) -> ManifestError {
        let line = error.span().map(|span| super::line_of(self.0, span.start));
        ManifestError { line, message: error.message().to_owned() }
    }

    pub fn optional<T, R>(
        self,
        value: &Option<Spanned<T>>,
        read: impl FnOnce(&T) -> Result<R, String>,
    ) -> Result<Option<R>, ManifestError> {
        value.as_ref().map(|value| self.read(value, read)).transpose()
    }

    /// A duration from one second to one year, in milliseconds.
    pub fn lifetime(self, value: &Option<Spanned<String>>) -> Result<Option<u64>, ManifestError> {
        self.optional(value, |text| {
            let range = Duration::from_secs(1)..=rung_duration::YEAR;
            rung_duration::parse_in(text, range).map(milliseconds).map_err(|why| why.to_string())
        })
    }

    /// A duration of at most one hour, in milliseconds.
    pub fn duration(
        self,
        value: Option<&Spanned<String>>,
        default: Duration,
    ) -> Result<u64, ManifestError> {
        let parse = |text: &String| parse_duration(text).map_err(|why| why.to_string());
        Ok(milliseconds(value.map_or(Ok(default), |value| self.read(value, parse))?))
    }
}
