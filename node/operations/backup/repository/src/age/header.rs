//! The text header of an `age` file.

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD as BASE64;
use ring::hmac;
use x25519_dalek::{PublicKey, SharedSecret, StaticSecret};

use super::{AgeError, Cipher, FileKey, derive_key};
use crate::RecoveryKey;

const INTRO: &str = "age-encryption.org/v1\n";
const X25519: &str = "X25519";
const SENDER: &str = "rung-sender-v1";
const MAX_HEADER_BYTES: usize = 16 << 10;
const BODY_COLUMNS: usize = 64;

pub(super) fn write(key: &RecoveryKey, name: &str, file_key: &FileKey) -> String {
    let ephemeral = StaticSecret::from(rand::random::<[u8; 32]>());
    let share = PublicKey::from(&ephemeral);
    let mut cipher = wrapping_cipher(&ephemeral.diffie_hellman(&key.public), &share, key);
    // Both bodies have 32 bytes, so each fits on one line.
    let text = format!(
        "{INTRO}-> {X25519} {}\n{}\n-> {SENDER}\n{}\n---",
        BASE64.encode(share.as_bytes()),
        BASE64.encode(cipher.seal(file_key.to_vec(), false)),
        BASE64.encode(key.sign(name, file_key)),
    );
    format!("{text} {}\n", BASE64.encode(hmac::sign(&mac_key(file_key), text.as_bytes())))
}

pub(super) struct Header<'a> {
    /// The number of bytes, including the final newline.
    pub length: usize,
    stanzas: Vec<Stanza<'a>>,
    /// The part that `mac` covers.
    covered: &'a [u8],
    mac: Vec<u8>,
}

struct Stanza<'a> {
    arguments: Vec<&'a str>,
    body: Vec<u8>,
}

impl<'a> Header<'a> {
    /// Returns `None` if the header is not complete yet.
    pub fn parse(bytes: &'a [u8]) -> Result<Option<Self>, AgeError> {
        let bytes = &bytes[..bytes.len().min(MAX_HEADER_BYTES)];
        if !bytes.starts_with(&INTRO.as_bytes()[..bytes.len().min(INTRO.len())]) {
            return Err(AgeError::Format);
        }
        let bounds = bytes.windows(5).position(|window| window == b"\n--- ").and_then(|footer| {
            let mac = footer + 5;
            Some((footer + 1, mac, mac + bytes[mac..].iter().position(|byte| *byte == b'\n')?))
        });
        let Some((footer, mac, end)) = bounds else {
            return if bytes.len() < MAX_HEADER_BYTES { Ok(None) } else { Err(AgeError::Format) };
        };
        let text =
            std::str::from_utf8(&bytes[INTRO.len()..footer]).map_err(|_| AgeError::Format)?;
        Ok(Some(Self {
            length: end + 1,
            stanzas: parse_stanzas(text)?,
            covered: &bytes[..mac - 1],
            mac: decode(&bytes[mac..end])?,
        }))
    }

    /// Decrypts the file key, and verifies the header and, given a name, the sender.
    pub fn open(&self, key: &RecoveryKey, name: Option<&str>) -> Result<FileKey, AgeError> {
        let mut unwrapped = self.of_type(X25519).map(|stanza| stanza.file_key(key));
        let file_key = unwrapped.find(|it| *it != Err(AgeError::WrongKey));
        let file_key = file_key.unwrap_or(Err(AgeError::WrongKey))?;
        hmac::verify(&mac_key(&file_key), self.covered, &self.mac)
            .map_err(|_| AgeError::Corrupt)?;
        if let Some(name) = name
            && !self.of_type(SENDER).any(|stanza| key.verify(name, &file_key, &stanza.body))
        {
            return Err(AgeError::Forged);
        }
        Ok(file_key)
    }

    fn of_type(&self, name: &str) -> impl Iterator<Item = &Stanza<'a>> {
        self.stanzas.iter().filter(move |stanza| stanza.arguments.first() == Some(&name))
    }
}

impl Stanza<'_> {
    fn file_key(&self, key: &RecoveryKey) -> Result<FileKey, AgeError> {
        let [_, share] = self.arguments.as_slice() else { return Err(AgeError::Format) };
        let share: [u8; 32] = decode(share.as_bytes())?.try_into().map_err(|_| AgeError::Format)?;
        let share = PublicKey::from(share);
        let secret = key.secret.diffie_hellman(&share);
        if !secret.was_contributory() {
            return Err(AgeError::Format);
        }
        let mut body = self.body.clone();
        let plain = wrapping_cipher(&secret, &share, key).open(&mut body, false);
        plain.map_err(|_| AgeError::WrongKey)?.try_into().map_err(|_| AgeError::Format)
    }
}

fn parse_stanzas(text: &str) -> Result<Vec<Stanza<'_>>, AgeError> {
    let (mut lines, mut stanzas) = (text.split_terminator('\n'), Vec::new());
    while let Some(line) = lines.next() {
        let arguments = line.strip_prefix("-> ").ok_or(AgeError::Format)?.split(' ').collect();
        let mut body = Vec::new();
        // The first line that is not full ends the body.
        loop {
            let line =
                lines.next().filter(|it| it.len() <= BODY_COLUMNS).ok_or(AgeError::Format)?;
            body.extend(decode(line.as_bytes())?);
            if line.len() < BODY_COLUMNS {
                break;
            }
        }
        stanzas.push(Stanza { arguments, body });
    }
    Ok(stanzas)
}

fn wrapping_cipher(secret: &SharedSecret, share: &PublicKey, key: &RecoveryKey) -> Cipher {
    let salt = [share.to_bytes(), key.public.to_bytes()].concat();
    Cipher::new(secret.as_bytes(), &salt, b"age-encryption.org/v1/X25519")
}

fn mac_key(file_key: &FileKey) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &derive_key(file_key, b"", b"header"))
}

fn decode(text: &[u8]) -> Result<Vec<u8>, AgeError> {
    BASE64.decode(text).map_err(|_| AgeError::Format)
}
