//! Responses that edges keep.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// Longest URL or tag.
const MAX_BYTES: usize = 8 * 1024;

/// Which stored responses are to be forgotten before their time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Purge {
    /// By URL, over HTTP and HTTPS, whatever the port: the host in lower case, and path and
    /// query. A `*` at the end stands for the rest.
    Url { host: String, path: String },
    /// By a tag that the app gave in `Surrogate-Key` or `Cache-Tag`.
    Tag(String),
    /// Everything of an app.
    App(String),
}

impl Purge {
    /// Followed by an app's name, the tag of its cached pages. Older nodes match nothing with it.
    pub const PAGES_TAG: &'static str = "rung:pages:";

    /// The responses of an app that can link to the assets of one release.
    pub fn pages(app: &str) -> Purge {
        Purge::Tag(format!("{}{app}", Self::PAGES_TAG))
    }

    /// Reads a URL, with or without its scheme. Spaces and non-ASCII characters in the path are
    /// percent-encoded, as a browser sends them.
    ///
    /// # Errors
    /// Says what is wrong with it.
    pub fn url(text: &str) -> Result<Purge, &'static str> {
        let scheme = text.split_once("://").filter(|(scheme, _)| !scheme.contains('/'));
        let rest = scheme.map_or(text, |(_, rest)| rest);
        let (authority, path) = match rest.find('/') {
            Some(slash) => rest.split_at(slash),
            None => (rest, "/"),
        };
        // A fragment never leaves the browser.
        let path = percent_encoded(path.split('#').next().unwrap_or("/"));
        let host = without_port(authority).to_ascii_lowercase();
        let purge = Purge::Url { host, path };
        purge.check().map(|()| purge)
    }

    /// # Errors
    /// When it can name nothing.
    pub fn check(&self) -> Result<(), &'static str> {
        let is_good = |text: &str| {
            (1..=MAX_BYTES).contains(&text.len())
                && text.bytes().all(|byte| (0x21..0x7f).contains(&byte))
        };
        match self {
            Purge::Url { host, .. } if host.is_empty() => Err("the URL has no host"),
            Purge::Url { host, path } if !is_good(host) || !is_good(path) => {
                Err("the URL is too long, or contains a space or another invalid character")
            }
            Purge::Tag(tag) if !is_good(tag) => {
                Err("a tag must have 1 to 8192 letters, digits or punctuation marks, and no spaces")
            }
            Purge::Url { .. } | Purge::Tag(_) | Purge::App(_) => Ok(()),
        }
    }
}

fn percent_encoded(path: &str) -> String {
    let mut encoded = String::with_capacity(path.len());
    for byte in path.bytes() {
        if byte == b' ' || !byte.is_ascii() {
            encoded.push_str(&format!("%{byte:02X}"));
        } else {
            encoded.push(char::from(byte));
        }
    }
    encoded
}

/// `host:port` without its port; `[::1]` has colons of its own.
pub fn without_port(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    }
}

impl fmt::Display for Purge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Purge::Url { host, path } => write!(f, "{host}{path}"),
            Purge::Tag(tag) => write!(f, "responses tagged {tag}"),
            Purge::App(app) => write!(f, "all responses of {app}"),
        }
    }
}

/// What comes first in a list of stored responses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CdnOrder {
    /// What saved most bytes.
    Top,
    /// What was not wanted for longest.
    Cold,
}

/// Which stored responses a node is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CdnWanted {
    pub order: CdnOrder,
    pub most: u32,
}

/// What is stored on all nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CdnStored {
    pub nodes: Vec<CdnNode>,
    pub assets: Vec<CdnAsset>,
}

/// The cache of one node, since it started.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CdnNode {
    pub node: String,
    /// By app, the responses that would have been cached with `[cdn]`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub declined: BTreeMap<String, u64>,
    /// Requests that were answered from here.
    pub hits: u64,
    /// Those among them that got an answer past its time.
    pub stale: u64,
    /// Requests whose response the app made, and that might have been kept.
    pub misses: u64,
    /// Requests that are the app's alone.
    pub passed: u64,
    /// Bytes that went to clients from here, and not from the app.
    pub saved: u64,
    /// Bytes that were stored.
    pub fetched: u64,
    /// Responses that are stored now, and the memory that they take.
    pub stored: u64,
    pub bytes: u64,
}

/// A stored response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CdnAsset {
    pub app: String,
    /// Host and path.
    pub url: String,
    /// What it takes on each node that has it, at most.
    pub bytes: u64,
    /// Nodes that have it.
    pub nodes: u32,
    pub hits: u64,
    /// Bytes that went to clients from edges, and those that the app sent for it.
    pub saved: u64,
    pub fetched: u64,
    /// When it was last wanted, milliseconds since 1970.
    pub used_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_as_people_copy_them() {
        for text in [
            "https://Photos.test/a.png?v=1",
            "photos.test/a.png?v=1",
            "http://photos.test:8080/a.png?v=1#top",
        ] {
            let url = Purge::Url { host: "photos.test".into(), path: "/a.png?v=1".into() };
            assert_eq!(Purge::url(text), Ok(url), "{text}");
        }
        let root = Purge::Url { host: "[::1]".into(), path: "/".into() };
        assert_eq!(Purge::url("http://[::1]:8080"), Ok(root));
        let encoded = Purge::Url { host: "a.test".into(), path: "/%C3%A4%20b?u=http://b".into() };
        assert_eq!(Purge::url("a.test/\u{e4} b?u=http://b"), Ok(encoded));
        for bad in ["", "/a.png", "http:///x", "photos.test/a\nb", "photos test/"] {
            assert!(Purge::url(bad).is_err(), "{bad:?}");
        }
    }
}
