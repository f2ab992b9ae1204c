//! The recovery key, which is an `age` X25519 identity.

use std::fmt;

use bech32::{Bech32, Hrp};
use ring::{hkdf, hmac};
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};

use crate::{RepositoryError, Result};

const IDENTITY: Hrp = Hrp::parse_unchecked("age-secret-key-");
const RECIPIENT: Hrp = Hrp::parse_unchecked("age");

#[derive(Clone)]
pub struct RecoveryKey {
    secret: [u8; 32],
    authentication: hmac::Key,
}

impl RecoveryKey {
    pub fn generate() -> Self {
        Self::from_bytes(rand::random())
    }

    fn from_bytes(secret: [u8; 32]) -> Self {
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, b"").extract(&secret);
        let derived = extracted.expand(&[b"rung/backup/v1/authentication"], hmac::HMAC_SHA256);
        Self { secret, authentication: derived.expect("HKDF can derive one block").into() }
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
        encode(IDENTITY, &self.secret).to_ascii_uppercase()
    }

    /// The public key: `age1...`.
    pub fn recipient(&self) -> String {
        encode(RECIPIENT, &x25519(self.secret, X25519_BASEPOINT_BYTES))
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
    pub fn sign(&self, name: &str, data: &[u8]) -> hmac::Tag {
        hmac::sign(&self.authentication, &message(name, data))
    }

    pub fn verify(&self, name: &str, data: &[u8], tag: &[u8]) -> bool {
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

fn encode(prefix: Hrp, key: &[u8; 32]) -> String {
    bech32::encode_lower::<Bech32>(prefix, key).expect("32 bytes fit into Bech32")
}
