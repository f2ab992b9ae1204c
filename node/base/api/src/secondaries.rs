//! Secondary name servers outside the cluster, which transfer zones with a TSIG key.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// A TSIG key, without its secret, and what its holder may transfer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Secondary {
    /// The key's name: a domain name in lower case, without the final dot.
    pub name: String,
    pub algorithm: TsigAlgorithm,
    /// The zones that it may transfer. An empty set allows all.
    #[serde(default)]
    pub domains: BTreeSet<String>,
    /// The servers that receive a NOTIFY when a zone changes.
    #[serde(default)]
    pub notify: BTreeSet<SocketAddr>,
    /// The host names that are added to the NS records of its zones.
    #[serde(default)]
    pub name_servers: BTreeSet<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TsigAlgorithm {
    HmacSha256,
    HmacSha384,
    HmacSha512,
}

impl TsigAlgorithm {
    pub const ALL: [Self; 3] = [Self::HmacSha256, Self::HmacSha384, Self::HmacSha512];

    /// A random secret that is as long as the algorithm's output.
    pub fn generate_secret(self) -> TsigSecret {
        let length = match self {
            Self::HmacSha256 => 32,
            Self::HmacSha384 => 48,
            Self::HmacSha512 => 64,
        };
        TsigSecret((0..length).map(|_| rand::random()).collect())
    }

    /// Its name in RFC 8945.
    pub fn name(self) -> &'static str {
        match self {
            Self::HmacSha256 => "hmac-sha256",
            Self::HmacSha384 => "hmac-sha384",
            Self::HmacSha512 => "hmac-sha512",
        }
    }
}

/// The shared secret of a TSIG key. It never appears in a log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TsigSecret(pub Vec<u8>);

impl fmt::Debug for TsigSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TsigSecret(..)")
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecondaryChange {
    Add {
        secondary: Secondary,
        secret: TsigSecret,
        /// Allows replacing a key of the same name.
        replace: bool,
    },
    Remove {
        name: String,
    },
}
