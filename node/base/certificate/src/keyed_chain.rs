//! A server certificate with its issuers and its private key.

use std::fmt;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, DnsName, PrivateKeyDer};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use crate::{CertificateError, Material, pem};

/// The encoded OID of the curve P-521.
const P521: &[u8] = b"\x06\x05\x2b\x81\x04\x00\x23";
/// How far the CA's clock may be ahead of ours.
const CLOCK_SKEW_MS: u64 = 300_000;
/// The limit for issuers that [`KeyedChain::complete`] adds.
const MAX_ADDED_ISSUERS: usize = 4;

/// A server certificate with its issuers and its private key, in a form that rustls accepts.
pub struct KeyedChain {
    /// The server's certificate first.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
    /// Its DNS names in lower case; `*.example.org` stands for one label.
    pub names: Vec<String>,
    /// Its validity, in milliseconds since 1970.
    pub from_ms: u64,
    pub until_ms: u64,
}

impl fmt::Debug for KeyedChain {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("KeyedChain").field("names", &self.names).finish_non_exhaustive()
    }
}

impl KeyedChain {
    pub(crate) fn assemble(
        certificates: &[CertificateDer<'static>],
        keys: Vec<PrivateKeyDer<'static>>,
    ) -> Result<Self, CertificateError> {
        let parsed: Vec<Parsed<'_>> =
            certificates.iter().filter_map(|der| Some((der, parse(der)?))).collect();
        if parsed.is_empty() {
            return Err(CertificateError::NoCertificate);
        }
        let mut error = CertificateError::NoKey;
        for key in keys {
            match Self::with_key(&parsed, key) {
                Ok(assembled) => return Ok(assembled),
                Err(cause) => error = cause,
            }
        }
        Err(error)
    }

    fn with_key(all: &[Parsed<'_>], key: PrivateKeyDer<'static>) -> Result<Self, CertificateError> {
        let signer = any_supported_type(&key).map_err(|_| {
            match key.secret_der().windows(P521.len()).any(|window| window == P521) {
                true => CertificateError::P521,
                false => CertificateError::UnsupportedKey,
            }
        })?;
        let public = signer.public_key().ok_or(CertificateError::UnsupportedKey)?.to_vec();
        // A renewed certificate may have been appended to the old one, with the same key.
        let leaf = (all.iter().filter(|(_, it)| it.public_key().raw == public))
            .max_by_key(|(_, it)| it.validity().not_after)
            .ok_or(CertificateError::KeyMismatch)?;
        let chain = ordered(leaf, all);
        let checked = CertifiedKey::new(chain.clone(), signer).keys_match();
        checked.map_err(|error| CertificateError::Rejected(error.to_string()))?;
        let validity = leaf.1.validity();
        let (from_ms, until_ms) = (ms(validity.not_before), ms(validity.not_after));
        Ok(Self { chain, key, names: names(&leaf.1), from_ms, until_ms })
    }

    /// Checks that clients would accept the certificate at `now_ms`, if they trust its CA.
    ///
    /// # Errors
    /// The first reason for which they would not.
    pub fn check(&self, now_ms: u64) -> Result<(), CertificateError> {
        let parsed: Vec<_> = self.chain.iter().filter_map(|der| parse(der)).collect();
        let (leaf, others) = parsed.split_first().ok_or(CertificateError::NoCertificate)?;
        if self.until_ms <= now_ms {
            return Err(CertificateError::Expired { date: leaf.validity().not_after.to_string() });
        }
        if self.from_ms > now_ms.saturating_add(CLOCK_SKEW_MS) {
            let date = leaf.validity().not_before.to_string();
            return Err(CertificateError::NotYetValid { date });
        }
        if self.names.is_empty() {
            return Err(CertificateError::NoNames);
        }
        let usage = leaf.extended_key_usage().ok().flatten();
        if usage.is_some_and(|usage| !usage.value.server_auth && !usage.value.any) {
            return Err(CertificateError::NotForServers);
        }
        // Only the direct issuer counts: clients may trust a root before the chain's end.
        let issuers = others.iter().filter(|it| is_issuer(it, leaf));
        match issuers.map(|issuer| issuer.validity().not_after).max() {
            Some(end) if ms(end) <= now_ms => {
                Err(CertificateError::IssuerExpired { date: end.to_string() })
            }
            _ => Ok(()),
        }
    }

    /// If the chain has no issuer, adds those among the PEM chains in `known` whose signatures
    /// match. A renewed certificate often comes without the intermediates of its predecessor.
    pub fn complete<'a>(&mut self, known: impl Iterator<Item = &'a str>, now_ms: u64) {
        if self.chain.len() > 1 {
            return;
        }
        let mut candidates = Vec::new();
        for chain in known {
            let mut material = Material::default();
            if material.add(chain.as_bytes()).is_ok() {
                candidates.extend(material.certificates.into_iter().skip(1));
            }
        }
        candidates.sort_by(|one, other| one[..].cmp(other));
        candidates.dedup();
        for _ in 0..MAX_ADDED_ISSUERS {
            let Some(last) = self.chain.last().and_then(|der| parse(der)) else { return };
            let has_signed = |issuer: X509Certificate<'_>| {
                is_issuer(&issuer, &last)
                    && ms(issuer.validity().not_after) > now_ms
                    && last.verify_signature(Some(issuer.public_key())).is_ok()
            };
            let found = candidates.iter().position(|der| parse(der).is_some_and(has_signed));
            let Some(position) = found else { return };
            self.chain.push(candidates.swap_remove(position));
        }
    }

    /// The certificates in PEM, and nothing else.
    pub fn chain_pem(&self) -> String {
        self.chain.iter().map(|der| pem::encode("CERTIFICATE", der)).collect()
    }

    /// The private key in PEM.
    pub fn key_pem(&self) -> String {
        let label = match self.key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        pem::encode(label, self.key.secret_der())
    }
}

type Parsed<'a> = (&'a CertificateDer<'static>, X509Certificate<'a>);

pub(crate) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

/// The leaf, then each certificate after the one that it issued. CA certificates that cannot be
/// placed come last, since clients compare names less strictly. Other leaves are dropped.
fn ordered(leaf: &Parsed<'_>, all: &[Parsed<'_>]) -> Vec<CertificateDer<'static>> {
    let mut rest: Vec<&Parsed<'_>> =
        all.iter().filter(|(_, it)| it.public_key().raw != leaf.1.public_key().raw).collect();
    let (mut chain, mut next) = (vec![leaf], 0);
    while let Some((_, subject)) = chain.get(next).copied() {
        chain.extend(rest.extract_if(.., |(_, it)| is_issuer(it, subject)));
        next += 1;
    }
    chain.extend(rest.into_iter().filter(|(_, it)| it.is_ca()));
    chain.into_iter().map(|(der, _)| (*der).clone()).collect()
}

fn is_issuer(issuer: &X509Certificate<'_>, of: &X509Certificate<'_>) -> bool {
    issuer.subject().as_raw() == of.issuer().as_raw()
}

fn names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let alternatives = certificate.subject_alternative_name().ok().flatten();
    let mut names = Vec::new();
    for name in alternatives.iter().flat_map(|it| &it.value.general_names) {
        let GeneralName::DNSName(name) = name else { continue };
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let is_valid = DnsName::try_from(name.strip_prefix("*.").unwrap_or(&name)).is_ok();
        if is_valid && !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

fn ms(time: ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or_default().saturating_mul(1000)
}
