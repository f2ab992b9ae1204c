//! Registry authentication: challenges, and the credentials that `docker login` stores.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use serde::Deserialize;

use super::RegistryError;
use crate::reference::canonical_registry;

const MAX_CONFIG_BYTES: u64 = 1 << 20;

/// The value of a `WWW-Authenticate` header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Challenge {
    Basic,
    /// `realm` is the URL of the token service.
    Bearer {
        realm: String,
        service: Option<String>,
        /// The scopes to request, separated by spaces.
        scope: Option<String>,
    },
}

impl Challenge {
    /// Returns `None` for other schemes and malformed headers.
    pub fn parse(header: &str) -> Option<Self> {
        let (scheme, mut rest) = header.split_once(' ').unwrap_or((header, ""));
        if !scheme.eq_ignore_ascii_case("bearer") {
            return scheme.eq_ignore_ascii_case("basic").then_some(Challenge::Basic);
        }
        let mut parameters = BTreeMap::new();
        while let Some((name, after)) = rest.split_once('=') {
            let (value, after) = match after.strip_prefix('"') {
                Some(quoted) => quoted.split_once('"')?,
                None => after.split_once(',').unwrap_or((after, "")),
            };
            let name = name.trim_matches([' ', ',']).to_ascii_lowercase();
            parameters.entry(name).or_insert_with(|| value.to_owned());
            rest = after;
        }
        let service = parameters.remove("service");
        let scope = parameters.remove("scope").filter(|scope| !scope.is_empty());
        Some(Challenge::Bearer { realm: parameters.remove("realm")?, service, scope })
    }
}

pub(super) fn token_url(realm: &str, service: Option<&str>, scope: &str) -> String {
    let separator = if realm.contains('?') { '&' } else { '?' };
    let scope = scope.split_whitespace().map(percent_encode).collect::<Vec<_>>().join("&scope=");
    let service = service.map(|service| format!("&service={}", percent_encode(service)));
    format!("{realm}{separator}scope={scope}{}", service.unwrap_or_default())
}

fn percent_encode(text: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}

pub(super) fn header(scheme: &str, secret: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(&format!("{scheme} {secret}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[derive(Deserialize)]
struct DockerConfig {
    auths: Option<BTreeMap<String, Login>>,
}

#[derive(Deserialize)]
struct Login {
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
}

/// Returns the basic `Authorization` header for `registry`, if the file has one.
pub(super) fn credentials(
    path: &Path,
    registry: &str,
) -> Result<Option<HeaderValue>, RegistryError> {
    let unusable = |why: String| RegistryError::File { path: path.to_owned(), why };
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(MAX_CONFIG_BYTES).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unusable(error.to_string())),
        Ok(0) => return Ok(None),
        Ok(_) => {}
    }
    let text = rung_bundle::text::decode(&bytes).map_err(|error| unusable(error.to_string()))?;
    // The parser's own message may quote a password.
    let config: DockerConfig = serde_json::from_str(&text)
        .map_err(|error| unusable(format!("line {} is invalid", error.line())))?;
    Ok(config.auths.into_iter().flatten().find_map(|(url, login)| {
        let host =
            url.split_once("://").map_or(url.as_str(), |(_, rest)| rest).split('/').next()?;
        if canonical_registry(host) != registry {
            return None;
        }
        let joined = || Some(STANDARD.encode(format!("{}:{}", login.username?, login.password?)));
        header("Basic", &login.auth.filter(|auth| !auth.is_empty()).or_else(joined)?)
    }))
}
