//! Certificates by server name.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::config::LbError;

/// A certificate chain, its key, and the names that it is shown for.
pub struct Certificate {
    /// Host names in lower case; `*.example.test` matches one label. No other certificate
    /// is shown for the first one.
    pub domains: Vec<String>,
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

#[derive(Debug, Default)]
pub(crate) struct Certificates {
    current: ArcSwap<ByName>,
    /// Each has one name. There can be thousands, so they are changed one by one.
    customers: RwLock<HashMap<String, Arc<CertifiedKey>>>,
}

#[derive(Debug, Default)]
struct ByName {
    names: HashMap<String, Arc<CertifiedKey>>,
    /// For names that have none of their own, and for clients that send none.
    default: Option<Arc<CertifiedKey>>,
    /// Those that no authority gave.
    self_signed: Vec<Arc<CertifiedKey>>,
}

impl Certificates {
    /// Replaces all certificates; the first serves unknown names.
    pub fn replace(&self, certificates: Vec<Certificate>) -> Result<(), LbError> {
        let mut by_name = ByName::default();
        let mut others = Vec::new();
        let provider = provider();
        for certificate in certificates {
            let mut names = certificate.domains.into_iter().map(|name| name.to_ascii_lowercase());
            let domain = names.next().unwrap_or_default();
            let key = CertifiedKey::from_der(certificate.chain, certificate.key, &provider)
                .map_err(|source| LbError::Certificate { domain: domain.clone(), source })?;
            let key = Arc::new(key);
            if key.cert.first().is_none_or(is_self_signed) {
                by_name.self_signed.push(Arc::clone(&key));
            }
            others.extend(names.map(|name| (name, key.clone())));
            by_name.names.insert(domain, key.clone());
            by_name.default.get_or_insert(key);
        }
        for (name, key) in others {
            by_name.names.entry(name).or_insert(key);
        }
        self.current.store(Arc::new(by_name));
        Ok(())
    }

    /// Installs or removes the certificate of a customer's domain.
    pub fn set_customer(
        &self,
        domain: &str,
        certificate: Option<Certificate>,
    ) -> Result<(), LbError> {
        let key =
            certificate.map(|it| CertifiedKey::from_der(it.chain, it.key, &provider())).transpose();
        match key.map_err(|source| LbError::Certificate { domain: domain.to_owned(), source })? {
            Some(key) => self.customers.write().insert(domain.to_owned(), Arc::new(key)),
            None => self.customers.write().remove(domain),
        };
        Ok(())
    }

    fn find(&self, current: &ByName, name: &str) -> Option<Arc<CertifiedKey>> {
        let exact =
            current.names.get(name).cloned().or_else(|| self.customers.read().get(name).cloned());
        exact.or_else(|| current.names.get(&wildcard(name)?).cloned())
    }

    /// Whether an authority gave the certificate that clients get for `host`.
    pub fn has_issued(&self, host: &str) -> bool {
        let current = self.current.load();
        let is_issued = |key: &Arc<CertifiedKey>| {
            !current.self_signed.iter().any(|other| Arc::ptr_eq(other, key))
        };
        self.find(&current, host).as_ref().is_some_and(is_issued)
    }

    /// Whether the certificate that clients get for `name` is the one for `host` as well.
    pub fn serves_both(&self, name: &str, host: &str) -> bool {
        let current = self.current.load();
        let (one, other) = (self.find(&current, name), self.find(&current, host));
        one.zip(other).is_some_and(|(one, other)| Arc::ptr_eq(&one, &other))
    }
}

/// The wildcard that covers `name`.
fn wildcard(name: &str) -> Option<String> {
    Some(format!("*.{}", name.split_once('.')?.1))
}

/// Whether no CA stands behind a certificate.
fn is_self_signed(certificate: &CertificateDer<'_>) -> bool {
    let parsed = X509Certificate::from_der(certificate).ok();
    parsed.is_none_or(|(_, parsed)| parsed.issuer() == parsed.subject())
}

/// Whether one of `names`, such as `*.example.test`, is `host`'s.
pub fn covers(names: &[String], host: &str) -> bool {
    let parent = host.split_once('.').map(|(_, parent)| parent);
    names.iter().any(|name| name == host || (parent.is_some() && name.strip_prefix("*.") == parent))
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let current = self.current.load();
        let Some(name) = hello.server_name() else { return current.default.clone() };
        let name = name.to_ascii_lowercase();
        self.find(&current, &name).or_else(|| current.default.clone())
    }
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds quickly")]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// TLS 1.2 and 1.3, HTTP/2 preferred over HTTP/1.1.
pub(crate) fn server_config(certificates: Arc<Certificates>) -> Result<ServerConfig, LbError> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(|source| LbError::Certificate { domain: "any".into(), source })?
        .with_no_client_auth()
        .with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}
