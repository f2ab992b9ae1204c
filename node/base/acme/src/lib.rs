//! Obtains certificates from a certificate authority (CA) with ACME (RFC 8555).
//!
//! The CA verifies each name with a challenge: a response at a URL on the host (HTTP-01), or a
//! TXT record for a wildcard (DNS-01). The caller serves the challenges and stores the account
//! through [`Hooks`], and it stores the certificates.

mod client;
mod error;
mod http;
mod order;
mod stored;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use client::Client;
pub use error::{AcmeError, Cause};

/// The path below which CAs fetch HTTP-01 responses; the token follows.
pub const PROOF_PATH: &str = "/.well-known/acme-challenge/";

/// A CA, and the details with which accounts are registered there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Authority {
    /// The URL of its directory.
    pub directory: String,
    /// The only CAs to trust for its HTTPS server, in PEM. The default is the system's.
    pub ca: Option<String>,
    pub email: Option<String>,
    /// The ID and the base64url key of an external account binding.
    pub external: Option<(String, String)>,
}

/// The names of a certificate to order.
#[derive(Clone, Copy, Default, Debug)]
pub struct Request<'a> {
    pub required: &'a [String],
    /// Names that are left out if the CA refuses them or cannot validate them.
    pub optional: &'a [String],
    /// The chain that the certificate replaces, in PEM. CAs exempt renewals from rate limits.
    pub replaces: Option<&'a str>,
}

/// The response to a challenge. It is served at [`PROOF_PATH`] and the token, or for
/// `*.example.org` as a TXT record of `_acme-challenge.example.org`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proof {
    /// The name that the CA validates.
    pub name: String,
    pub token: String,
    pub answer: String,
}

/// What an order needs from its caller.
pub trait Hooks: Sync {
    /// Returns once every server that the CA may query serves the response.
    fn prove(&self, proof: Proof) -> impl Future<Output = Result<(), Cause>> + Send;

    /// Stores the account and its unfinished orders, which contain private keys.
    fn store_account(&self, credentials: String) -> impl Future<Output = Result<(), Cause>> + Send;
}

/// A new certificate.
#[derive(Debug)]
pub struct Certified {
    /// In PEM.
    pub chain: String,
    /// In PEM.
    pub key: String,
    /// The optional names that it lacks, each with the cause.
    pub omitted: Vec<(String, String)>,
}

/// The CA's advice on when to renew a certificate (RFC 9773).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RenewalWindow {
    /// Milliseconds since 1970.
    pub start_ms: u64,
    pub end_ms: u64,
    /// When to query again.
    pub poll_after: Duration,
}
