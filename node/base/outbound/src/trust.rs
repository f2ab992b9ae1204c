//! The certificate authorities (CAs) against which servers are verified.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use rung_text::TextError;
use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::Environment;

/// The CA bundles of Debian, Red Hat, SUSE and Alpine.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
const MAX_FILE_BYTES: u64 = 16 << 20;
const MAX_FILES_PER_DIRECTORY: usize = 4096;

/// Which CAs to trust.
#[derive(Clone, Copy, Debug)]
pub enum Trust<'a> {
    /// The built-in public CAs, and those of the system. Unreadable files are skipped.
    System,
    /// The same, and those in a file that must be readable.
    SystemAnd(&'a Path),
    /// Only these, in PEM.
    Only(&'a str),
}

/// Why CA certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    #[error(transparent)]
    NotText(#[from] TextError),
    #[error("it contains no certificate")]
    Empty,
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

impl Trust<'_> {
    pub(crate) fn roots(self, environment: &Environment) -> Result<RootCertStore, TrustError> {
        let (mut roots, required) = match self {
            Self::System => return Ok(system(environment)),
            Self::SystemAnd(path) => (system(environment), read(path)?),
            Self::Only(pem) => (RootCertStore::empty(), pem.to_owned()),
        };
        match roots.add_parsable_certificates(certificates(&required)).0 {
            0 => Err(TrustError::Empty),
            _ => Ok(roots),
        }
    }
}

fn system(environment: &Environment) -> RootCertStore {
    let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    roots.add_parsable_certificates(system_certificates(environment));
    roots
}

/// The usable CA certificates of the system, without the built-in ones. It reads files.
pub fn system_certificates(environment: &Environment) -> Vec<CertificateDer<'static>> {
    let default = || SYSTEM_BUNDLES.iter().map(PathBuf::from).find(|path| path.is_file());
    let bundle = environment.cert_file.clone().or_else(default);
    let in_directories = environment.cert_dirs.iter().flat_map(|directory| {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        entries.take(MAX_FILES_PER_DIRECTORY).map(|entry| entry.path()).filter(|it| it.is_file())
    });
    let files = bundle.into_iter().chain(in_directories).filter_map(|path| read(&path).ok());
    let is_usable = |it: &CertificateDer<'_>| RootCertStore::empty().add(it.clone()).is_ok();
    files.flat_map(|pem| certificates(&pem)).filter(is_usable).collect()
}

fn read(path: &Path) -> Result<String, TrustError> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    let (pem, error) = rung_text::decode_lossy(&bytes);
    error.filter(TextError::affects_ascii).map_or(Ok(pem), |error| Err(error.into()))
}

fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok).collect()
}
