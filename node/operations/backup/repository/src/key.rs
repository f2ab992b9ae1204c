//! The recovery key, which is an `age` X25519 identity.

use std::fmt;

use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use age_core::primitives::hkdf;
use bech32::{Bech32, Hrp};
use ring::hmac;

use crate::{RepositoryError, Result};

const IDENTITY: Hrp = Hrp::parse_unchecked("age-secret-key-");

#[derive(Clone)]
pub struct RecoveryKey {
    pub(crate) identity: Identity,
    authentication: hmac::Key,
}

impl RecoveryKey {
    pub fn generate() -> Self {
        Self::from_bytes(rand::random())
    }

    fn from_bytes(bytes: [u8; 32]) -> Self {
        let text = bech32::encode_upper::<Bech32>(IDENTITY, &bytes).ok();
        let identity = text.and_then(|it| it.parse().ok()).expect("any 32 bytes are an identity");
        let authentication = hkdf(b"", b"rung/backup/v1/authentication", &bytes);
        let authentication = hmac::Key::new(hmac::HMAC_SHA256, &authentication);
        Self { identity, authentication }
    }

    /// Reads a key file of Rung or `age-keygen`, or the key alone.
    pub fn parse(file: &[u8]) -> Result<Self> {
        let invalid = |why: &str| RepositoryError::InvalidKey { why: why.to_owned() };
        let text = rung_bundle::text::decode(file).map_err(|error| invalid(&error.to_string()))?;
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        let mut keys: Vec<_> = lines
            .flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric() && c != '-'))
            .map(str::to_ascii_lowercase)
            .filter(|word| word.starts_with(IDENTITY.as_str()))
            .collect();
        keys.dedup();
        let key = match keys.as_slice() {
            [key] => key,
            [] => return Err(invalid("no line starts with AGE-SECRET-KEY-1")),
            _ => return Err(invalid("the file contains more than one key")),
        };
        let decoded = bech32::decode(key).ok().filter(|(prefix, _)| *prefix == IDENTITY);
        let bytes = decoded.and_then(|(_, bytes)| bytes.try_into().ok());
        bytes
            .map(Self::from_bytes)
            .ok_or_else(|| invalid("it is mistyped, incomplete or not X25519"))
    }

    /// The secret key: `AGE-SECRET-KEY-1...`.
    pub fn expose(&self) -> String {
        self.identity.to_string().expose_secret().to_owned()
    }

    /// The public key: `age1...`.
    pub fn recipient(&self) -> String {
        self.identity.to_public().to_string()
    }

    /// The contents of a key file, which `age -d -i` also reads.
    pub fn to_file_text(&self) -> String {
        format!(
            "# Rung recovery key. The backups cannot be restored without it.\n\
             # Keep it secret, and store it outside the cluster.\n\
             # public key: {}\n{}\n",
            self.recipient(),
            self.expose()
        )
    }

    /// Proves that a holder of the secret key wrote `data` for the object `name`.
    pub(crate) fn sign(&self, name: &str, data: &[u8]) -> hmac::Tag {
        hmac::sign(&self.authentication, &message(name, data))
    }

    pub(crate) fn verify(&self, name: &str, data: &[u8], tag: &[u8]) -> bool {
        hmac::verify(&self.authentication, &message(name, data), tag).is_ok()
    }
}

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecoveryKey({})", self.recipient())
    }
}

fn message(name: &str, data: &[u8]) -> Vec<u8> {
    [&(name.len() as u64).to_be_bytes(), name.as_bytes(), data].concat()
}
