//! Reads certificate chains and private keys as CAs send them and people save them.
//!
//! [`Material`] collects the certificates and keys of any number of files, in any order.
//! [`Material::assemble`] finds the certificate that belongs to the key and orders its issuers.
//! The chain is encoded anew from the parsed certificates, so it never contains a key.

mod der;
mod error;
mod keyed_chain;
mod material;
mod pem;
#[cfg(test)]
mod tests;

pub use error::CertificateError;
pub use keyed_chain::KeyedChain;
pub use material::{MAX_FILE_BYTES, Material};

/// Reads a chain and its key from the contents of files.
///
/// # Errors
/// As [`Material::add`] and [`Material::assemble`].
pub fn read(files: &[&[u8]]) -> Result<KeyedChain, CertificateError> {
    let mut material = Material::default();
    files.iter().try_for_each(|file| material.add(file))?;
    material.assemble()
}
