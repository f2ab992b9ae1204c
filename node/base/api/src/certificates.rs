//! Certificates of apps' domains.

use serde::{Deserialize, Serialize};

/// A certificate as the cluster keeps it; its key is kept apart.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// The host names that it is made for; `*.photos.test` stands for one label.
    pub names: Vec<String>,
    /// The whole chain in PEM.
    pub chain: String,
    /// From when until when it is valid, milliseconds since 1970.
    pub from_ms: u64,
    pub until_ms: u64,
}

/// Who gives certificates by ACME (RFC 8555), and how the cluster introduces itself there.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateAuthority {
    /// The URL of its directory.
    pub directory: String,
    /// The certificates that its own is checked against, in PEM; without them it must be
    /// known to browsers.
    #[serde(default)]
    pub ca: Option<String>,
    /// Whom it may write to.
    #[serde(default)]
    pub email: Option<String>,
}

/// An account that somebody has with an authority, by which it knows the cluster's.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExternalAccount {
    pub id: String,
    /// In base64url, as authorities show it.
    pub key: String,
}

/// What is to become of certificates.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateChange {
    /// Every domain of an app gets one from this authority by itself.
    Automatic {
        authority: CertificateAuthority,
        #[serde(default)]
        external: Option<ExternalAccount>,
    },
    /// No more are asked for. Those that are there stay.
    Manual,
    /// Shows this one, until it is removed.
    Add {
        certificate: IssuedCertificate,
        /// In PEM.
        key: String,
    },
    Remove {
        domain: String,
    },
    /// Asks for a new one now.
    Renew {
        domain: String,
    },
}

/// A certificate with its key that a node is to look at.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CertificateFiles {
    pub chain: String,
    pub key: String,
}

/// Where a certificate comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CertificateSource {
    /// Asked for and renewed by the cluster.
    Automatic,
    /// Given by `ctl cert add`.
    Added,
    /// In `tls/` of the data directory of the node that was asked.
    File,
    /// There is none but what each balancer has made for itself.
    SelfSigned,
}

/// A domain that balancers serve, and the certificate that the cluster has for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DomainCertificate {
    pub domain: String,
    pub source: CertificateSource,
    #[serde(default)]
    pub until_ms: Option<u64>,
    /// Why there is none, or no newer one.
    #[serde(default)]
    pub problem: Option<String>,
    /// When it is asked for again.
    #[serde(default)]
    pub next_ms: Option<u64>,
}

/// All of them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Certificates {
    /// Who is asked for them.
    pub authority: Option<CertificateAuthority>,
    pub domains: Vec<DomainCertificate>,
}
