//! Which files of a release are immutable, and which headers the app adds to them.

use std::collections::BTreeMap;

use rung_bundle::ignore::Selection;
use rung_bundle::manifest::FileRules;

use crate::file_set::MAX_DEPTH;
use crate::media_type;

/// Releases have no longer paths. This bounds the cost of matching a request.
const MAX_NAME_BYTES: usize = 1024;

/// [`FileRules`], prepared for requests.
#[derive(Debug, Default)]
pub struct Rules {
    immutable: Option<Selection>,
    pub(crate) headers: Headers,
    pub(crate) immutable_headers: Headers,
    pub(crate) omits_charset: bool,
    pub(crate) except: Vec<String>,
}

#[derive(Debug, Default)]
pub struct Headers {
    /// Replaces the default.
    pub cache_control: Option<String>,
    /// The others, each with its line break.
    pub lines: String,
}

impl Rules {
    pub fn new(rules: &FileRules) -> Self {
        let mut immutable_headers = rules.headers.clone();
        immutable_headers.remove("cache-control");
        immutable_headers.extend(rules.immutable_headers.clone());
        Self {
            // The deploy has validated the patterns.
            immutable: rules.immutable.as_ref().map(|it| Selection::new(it).unwrap_or_default()),
            headers: Headers::new(rules.headers.clone()),
            immutable_headers: Headers::new(immutable_headers),
            omits_charset: rules.omits_charset,
            except: rules.except.clone(),
        }
    }

    /// `None` if the release has no `immutable` key. A page never is, because it names the assets
    /// of its release.
    pub(crate) fn is_immutable(&self, name: &str) -> Option<bool> {
        let selection = self.immutable.as_ref()?;
        let may_exist = name.len() <= MAX_NAME_BYTES && name.matches('/').count() <= MAX_DEPTH;
        Some(may_exist && selection.contains(name) && media_type::essence(name) != "text/html")
    }
}

impl Headers {
    fn new(mut headers: BTreeMap<String, String>) -> Self {
        let cache_control = headers.remove("cache-control");
        headers.retain(|_, value| !value.is_empty());
        let lines = headers.iter().flat_map(|(name, value)| [name.as_str(), ": ", value, "\r\n"]);
        Self { cache_control, lines: lines.collect() }
    }
}
