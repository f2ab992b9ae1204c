//! Why a certificate cannot be served.

/// Why a certificate cannot be served. No message contains key material.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("the file contains no certificate or private key in PEM or DER")]
    UnknownFormat,
    #[error("the file is neither DER nor text (line {}: {})", .0.line, .0.cause)]
    NotText(rung_text::TextError),
    #[error("the file is larger than 1 MiB, or has more than 64 certificates and keys")]
    TooLarge,
    #[error("the PEM section that begins on line {line} is incomplete or damaged")]
    DamagedSection { line: usize },
    #[error("the file is a PKCS#12 archive (.pfx or .p12)")]
    Pkcs12,
    #[error("the file is a certificate signing request, not a certificate")]
    SigningRequest,
    #[error("the private key is encrypted with a passphrase")]
    EncryptedKey,
    #[error("there is a private key but no certificate")]
    NoCertificate,
    #[error("there is a certificate but no private key")]
    NoKey,
    #[error("the private key uses the curve P-521, which browsers do not support")]
    P521,
    #[error("the private key is damaged, or its algorithm, size or curve is not supported")]
    UnsupportedKey,
    #[error("the private key belongs to another certificate")]
    KeyMismatch,
    #[error("TLS cannot use the certificate: {0}")]
    Rejected(String),
    #[error("the certificate has no DNS name among its subject alternative names")]
    NoNames,
    #[error("the certificate's extended key usage excludes TLS servers")]
    NotForServers,
    #[error("the certificate expired on {date}")]
    Expired { date: String },
    #[error("the certificate is not valid before {date}")]
    NotYetValid { date: String },
    #[error("the certificate of its issuer expired on {date}")]
    IssuerExpired { date: String },
}

impl CertificateError {
    /// What the operator can do about it.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::UnknownFormat | Self::TooLarge | Self::NoCertificate | Self::SigningRequest => {
                "specify the certificate that the CA issued, and its private key"
            }
            Self::NotText(_) => "download the file again, or save it as UTF-8",
            Self::DamagedSection { .. } => "copy or download the file again",
            Self::Pkcs12 => "convert it to PEM: `openssl pkcs12 -in FILE -nodes -out site.pem`",
            Self::EncryptedKey => "decrypt it: `openssl pkey -in FILE -out site.key`",
            Self::NoKey | Self::KeyMismatch => {
                "specify the private key with which the certificate was requested"
            }
            Self::P521 | Self::UnsupportedKey => {
                "use RSA with 2048 to 4096 bits, or ECDSA with the curve P-256 or P-384"
            }
            Self::Rejected(_) | Self::NoNames | Self::NotForServers => {
                "request a TLS server certificate that lists the host names"
            }
            Self::Expired { .. } => "renew the certificate, and specify the new file",
            Self::NotYetValid { .. } => "check the node's clock, or add the certificate later",
            Self::IssuerExpired { .. } => "download the CA's current intermediate certificates",
        }
    }
}
