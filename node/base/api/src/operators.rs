//! Operators: the people and CI systems that use the admin API over TLS, with a token.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rung_proto::Digest;
use serde::{Deserialize, Serialize};

/// The value of the `Upgrade` header of a request that forwards a TCP connection.
pub const TUNNEL_PROTOCOL: &str = "rung-tunnel";

const TOKEN_PREFIX: &str = "rungop1";
/// The length of 32 bytes in base64 without padding.
const PART_CHARS: usize = 43;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OperatorRole {
    /// Reads status and logs, but no secrets and no stored data.
    Viewer,
    /// Deploys and operates the named apps, and can therefore read their secrets.
    Deployer,
    Admin,
}

impl OperatorRole {
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Deployer, Self::Admin];

    pub fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for OperatorRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// What a token permits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Grant {
    pub role: OperatorRole,
    /// The apps of a deployer. `shop-pr-*` covers every name with that prefix.
    #[serde(default)]
    pub apps: BTreeSet<String>,
    /// The domains that a deployer may add to its apps. `*.example.org` covers every name below
    /// `example.org`.
    #[serde(default)]
    pub domains: BTreeSet<String>,
    /// Whether `ctl domain add` accepts any name that no app has, not even by a wildcard.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub any_domain: bool,
    /// Further apps or patterns whose logs a deployer may read, with their secrets masked.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub logs: BTreeSet<String>,
    /// Whether a deployer may run code only in releases with `sandbox = true`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub require_sandbox: bool,
}

impl Grant {
    /// Whether `apps` has the name, or a pattern that matches it.
    pub fn covers_app(&self, app: &str) -> bool {
        self.apps.iter().any(|granted| matches(granted, app))
    }

    /// Whether a pattern in `apps` matches the name, as it does those of previews.
    pub fn covers_preview(&self, name: &str) -> bool {
        self.apps.iter().any(|granted| granted.ends_with('*') && matches(granted, name))
    }

    pub fn covers_logs(&self, app: &str) -> bool {
        self.logs.iter().any(|granted| matches(granted, app))
    }
}

fn matches(granted: &str, app: &str) -> bool {
    // An app's further databases are part of it.
    let app = if app.contains('/') { app } else { crate::app_of_database(app) };
    // Other characters occur in the names of internal stores.
    let is_plain = |rest: &str| rest.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
    match granted.strip_suffix('*') {
        Some(prefix) => app.strip_prefix(prefix).is_some_and(is_plain),
        None => granted == app,
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Operator {
    pub name: String,
    pub grant: Grant,
    /// SHA-256 of the token's secret. The secret itself is never stored.
    pub token_hash: Digest,
    pub created_ms: u64,
    pub created_by: String,
    /// `None` for a token that does not expire.
    #[serde(default)]
    pub expires_ms: Option<u64>,
}

impl Operator {
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
    }
}

/// The response to `GET /api/v1/operators`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Operators {
    /// SHA-256 of the cluster CA's certificate, which every token contains.
    pub ca_hash: Digest,
    pub operators: Vec<Operator>,
    /// The cluster format, which determines the restrictions that a token can have. Nodes before
    /// format 17 omit it.
    #[serde(default)]
    pub format: u32,
}

/// The response to `GET /api/v1/login`: the owner of the request's token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Login {
    pub cluster: String,
    pub operator: Operator,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum OperatorChange {
    /// The client generates the token and sends only its hash.
    Add {
        name: String,
        grant: Grant,
        token_hash: Digest,
        #[serde(default)]
        ttl_ms: Option<u64>,
    },
    Remove {
        name: String,
    },
}

/// An operator's token: `rungop1.<SHA-256 of the CA>.<secret>`, both in unpadded base64url.
#[derive(Clone, PartialEq, Eq)]
pub struct OperatorToken {
    /// The client sends the token only to a server with a certificate from this CA.
    pub ca_hash: Digest,
    pub secret: [u8; 32],
}

/// A string that is not an operator token. The message never quotes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OperatorTokenError {
    #[error("it is a join token, which only admits nodes")]
    JoinToken,
    #[error("it does not begin with `rungop1.`")]
    Prefix,
    #[error("it is truncated or altered; expected rungop1.<43 characters>.<43 characters>")]
    Malformed,
}

impl OperatorToken {
    /// A token with a new random secret.
    pub fn random(ca_hash: Digest) -> Self {
        Self { ca_hash, secret: rand::random() }
    }
}

impl fmt::Display for OperatorToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ca_hash = URL_SAFE_NO_PAD.encode(self.ca_hash.0);
        write!(f, "{TOKEN_PREFIX}.{ca_hash}.{}", URL_SAFE_NO_PAD.encode(self.secret))
    }
}

impl fmt::Debug for OperatorToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OperatorToken(..)")
    }
}

impl FromStr for OperatorToken {
    type Err = OperatorTokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = match text.split_once('.') {
            Some((TOKEN_PREFIX, parts)) => parts,
            Some(("rung1", _)) => return Err(OperatorTokenError::JoinToken),
            _ => return Err(OperatorTokenError::Prefix),
        };
        let (ca_hash, secret) = parts.split_once('.').ok_or(OperatorTokenError::Malformed)?;
        Ok(Self { ca_hash: Digest(decode_part(ca_hash)?), secret: decode_part(secret)? })
    }
}

fn decode_part(text: &str) -> Result<[u8; 32], OperatorTokenError> {
    if text.len() != PART_CHARS {
        return Err(OperatorTokenError::Malformed);
    }
    let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| OperatorTokenError::Malformed)?;
    bytes.try_into().map_err(|_| OperatorTokenError::Malformed)
}
