//! Image references, with Docker's rules for short names.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use http::uri::Authority;

use crate::ImageError;
use crate::stream::OciDigest;

pub(crate) const DOCKER_HUB: &str = "registry-1.docker.io";
const MAX_BYTES: usize = 512;

/// `[https://][HOST[:PORT]/]NAME[:TAG][@DIGEST]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reference {
    /// The host, with its port if there is one.
    pub(crate) registry: String,
    pub(crate) repository: String,
    pub(crate) tag: String,
    pub(crate) digest: Option<OciDigest>,
    /// False only for a loopback registry that is named without `https://`.
    pub(crate) tls: bool,
}

impl FromStr for Reference {
    type Err = ImageError;

    fn from_str(text: &str) -> Result<Self, ImageError> {
        let invalid =
            |why| ImageError::Reference { reference: text.chars().take(200).collect(), why };
        if text.len() > MAX_BYTES {
            return Err(invalid("it is too long"));
        }
        let rest = text.strip_prefix("https://").or(text.strip_prefix("docker://")).unwrap_or(text);
        let (rest, digest) = rest.split_once('@').map_or((rest, None), |(a, b)| (a, Some(b)));
        let digest = digest.map(|digest| OciDigest::try_from(digest.to_owned())).transpose();
        let digest = digest.map_err(|_| invalid("expected sha256: and 64 hex digits after @"))?;
        let (registry, rest) = match rest.split_once('/') {
            Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => (host, rest),
            _ => (DOCKER_HUB, rest),
        };
        let registry = canonical_registry(registry);
        let authority: Authority = registry.parse().map_err(|_| invalid("the host is invalid"))?;
        if authority.host().is_empty()
            || (authority.host() != registry && authority.port().is_none())
        {
            return Err(invalid("expected HOST or HOST:PORT before the first slash"));
        }
        let (name, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
        if !name.split('/').all(|part| is_word(part) && part == part.to_ascii_lowercase()) {
            return Err(invalid("a name has lowercase letters, digits, '.', '_', '-' and '/'"));
        }
        if !is_word(tag) || tag.len() > 128 {
            return Err(invalid("a tag has up to 128 letters, digits, '.', '_' and '-'"));
        }
        let is_official = registry == DOCKER_HUB && !name.contains('/');
        Ok(Self {
            registry: registry.to_owned(),
            repository: if is_official { format!("library/{name}") } else { name.to_owned() },
            tag: tag.to_owned(),
            digest,
            tls: text.starts_with("https://") || !is_loopback(authority.host()),
        })
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        match &self.digest {
            Some(digest) => write!(f, "@{digest}"),
            None => write!(f, ":{}", self.tag),
        }
    }
}

pub(crate) fn canonical_registry(host: &str) -> &str {
    if ["docker.io", "index.docker.io"].contains(&host) { DOCKER_HUB } else { host }
}

pub(crate) fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

fn is_word(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Source;

    #[test]
    fn short_names_are_expanded_and_only_loopback_uses_plain_http() {
        let pinned = format!("ghcr.io/a/b@sha256:{}", "0".repeat(64));
        for (text, expected, tls) in [
            ("nginx", "registry-1.docker.io/library/nginx:latest", true),
            ("docker.io/nginx:1.27", "registry-1.docker.io/library/nginx:1.27", true),
            ("acme/shop:V1", "registry-1.docker.io/acme/shop:V1", true),
            ("localhost/shop", "localhost/shop:latest", false),
            ("127.0.0.1:5000/a/b:1", "127.0.0.1:5000/a/b:1", false),
            ("[::1]:5000/a", "[::1]:5000/a:latest", false),
            ("https://localhost:5000/a", "localhost:5000/a:latest", true),
            ("localhost.example.org/a", "localhost.example.org/a:latest", true),
            (&pinned, &pinned, true),
        ] {
            let reference: Reference = text.parse().unwrap();
            assert_eq!((reference.to_string().as_str(), reference.tls), (expected, tls));
        }
        for bad in ["", "Shop", "a/../b", "a:", "a@sha256:1", "a b", "http://a.b/c", "a.b:x/c"] {
            assert!(bad.parse::<Reference>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_missing_file_is_not_a_reference() {
        for name in ["shop.tar", "./shop", "/tmp/shop", "out/shop.tar.gz"] {
            assert_eq!(Source::parse(name).unwrap(), Source::Archive(name.into()));
        }
    }
}
