//! Certificates that balancers show, and how the cluster gets them.

use rung_api::IssuedCertificate;

use serde::{Deserialize, Serialize};

/// Certificates that a cluster may have.
pub const MAX_CERTIFICATES: usize = 1000;
/// Bytes of a chain, or of an authority's certificates.
pub const MAX_CHAIN_BYTES: usize = 64 * 1024;
/// Proofs that are given at once.
pub const MAX_PROOFS: usize = 64;

/// The certificate of a domain, or why there is none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CertificateRecord {
    #[serde(default)]
    pub issued: Option<IssuedCertificate>,
    /// The entry of the log that brought it: another one has another key.
    #[serde(default)]
    pub version: u64,
    /// A person gave it, and nobody renews it.
    #[serde(default)]
    pub given: bool,
    /// Somebody wants a new one now.
    #[serde(default)]
    pub wanted: bool,
    /// Why the last attempt to get one failed.
    #[serde(default)]
    pub trouble: Option<Trouble>,
    /// Before format 8 its private key was stored unencrypted, as part of the chain.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub key_was_exposed: bool,
}

/// An attempt that failed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Trouble {
    pub why: String,
    /// How many have, one after the other.
    pub tries: u32,
    /// When the next one is made, milliseconds since 1970.
    pub next_ms: u64,
}

/// What a balancer answers an authority that asks whether a domain is ours.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProofRecord {
    pub domain: String,
    pub answer: String,
    /// The entry of the log that brought it.
    pub index: u64,
}
