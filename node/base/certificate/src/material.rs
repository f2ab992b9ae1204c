//! Collects the certificates and private keys of files.

use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::der::{self, Element};
use crate::keyed_chain::parse;
use crate::pem::{self, Section};
use crate::{CertificateError, KeyedChain};

/// The size limit of one file.
pub const MAX_FILE_BYTES: usize = 1 << 20;
/// The limit for certificates and keys together.
const MAX_ITEMS: usize = 64;

/// Certificates and private keys in no particular order.
#[derive(Default)]
pub struct Material {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    keys: Vec<PrivateKeyDer<'static>>,
}

impl Material {
    /// Adds the contents of a file: PEM, DER or bare base64, of certificates, PKCS#7 bundles and
    /// private keys.
    ///
    /// # Errors
    /// When the file has none of these, or a part of it is damaged or encrypted.
    pub fn add(&mut self, file: &[u8]) -> Result<(), CertificateError> {
        if file.len() > MAX_FILE_BYTES {
            return Err(CertificateError::TooLarge);
        }
        if der::is_pkcs12(file) || der::sequences(file).is_some() {
            return self.add_der(file);
        }
        let (text, error) = rung_text::decode_lossy(file);
        if let Some(error) = error.filter(rung_text::TextError::affects_ascii) {
            return Err(CertificateError::NotText(error));
        }
        let sections: Vec<Section<'_>> = pem::sections(&text).collect();
        if sections.is_empty() {
            return self.add_der(&pem::decode(&text).unwrap_or_default());
        }
        let is_request = |section: &Section<'_>| section.label.ends_with("CERTIFICATE REQUEST");
        match (sections.iter().any(is_relevant), sections.iter().any(is_request)) {
            (false, true) => Err(CertificateError::SigningRequest),
            (false, false) => Err(CertificateError::UnknownFormat),
            (true, _) => {
                sections.iter().filter(|it| is_relevant(it)).try_for_each(|it| self.add_section(it))
            }
        }
    }

    /// Finds the certificate that belongs to a key, and orders its issuers.
    ///
    /// # Errors
    /// When there is no such pair, or TLS cannot use it.
    pub fn assemble(self) -> Result<KeyedChain, CertificateError> {
        KeyedChain::assemble(&self.certificates, self.keys)
    }

    fn add_section(&mut self, section: &Section<'_>) -> Result<(), CertificateError> {
        let damaged = || CertificateError::DamagedSection { line: section.line };
        let body = section.body.ok_or_else(damaged)?;
        if section.label.starts_with("ENCRYPTED") || body.contains("Proc-Type:") {
            return Err(CertificateError::EncryptedKey);
        }
        if section.label.starts_with("OPENSSH") {
            return Err(CertificateError::UnsupportedKey);
        }
        let bytes = pem::decode(body).ok_or_else(damaged)?;
        let added = match (section.label, der::sequences(&bytes).as_deref()) {
            // OpenSSL's trust settings follow the certificate.
            ("TRUSTED CERTIFICATE", Some([certificate, ..])) => self.add_element(*certificate),
            _ => self.add_der(&bytes),
        };
        added.map_err(|error| match error {
            CertificateError::UnknownFormat => damaged(),
            error => error,
        })
    }

    fn add_der(&mut self, bytes: &[u8]) -> Result<(), CertificateError> {
        if der::is_pkcs12(bytes) {
            return Err(CertificateError::Pkcs12);
        }
        for element in der::sequences(bytes).ok_or(CertificateError::UnknownFormat)? {
            match element.pkcs7_certificates() {
                Some(mut bundle) => bundle.try_for_each(|element| self.add_element(element))?,
                None => self.add_element(element)?,
            }
        }
        Ok(())
    }

    /// Classifies by content, since labels can be wrong.
    fn add_element(&mut self, element: Element<'_>) -> Result<(), CertificateError> {
        if parse(element.encoded).is_some() {
            let certificate = CertificateDer::from(element.encoded.to_vec());
            if !self.certificates.contains(&certificate) {
                self.certificates.push(certificate);
            }
        } else if let Ok(key) = PrivateKeyDer::try_from(element.encoded) {
            self.keys.push(key.clone_key());
        } else if element.is_encrypted_key() {
            return Err(CertificateError::EncryptedKey);
        } else {
            return Err(CertificateError::UnknownFormat);
        }
        match self.certificates.len() + self.keys.len() {
            ..=MAX_ITEMS => Ok(()),
            _ => Err(CertificateError::TooLarge),
        }
    }
}

/// Other sections, such as `EC PARAMETERS` and `DH PARAMETERS`, are skipped. One without an end
/// must be reported, whatever is left of its label.
fn is_relevant(section: &Section<'_>) -> bool {
    let endings = ["CERTIFICATE", "PRIVATE KEY", "PKCS7"];
    section.body.is_none() || endings.iter().any(|ending| section.label.ends_with(ending))
}
