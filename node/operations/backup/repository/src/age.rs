//! The `age` v1 file format (<https://age-encryption.org/v1>) with one X25519 recipient.
//!
//! Anyone who knows the public key can write a valid `age` file. The header therefore has one more
//! stanza, which other programs ignore: an HMAC of the object's name and its file key, under a key
//! derived from the secret key. The file key in turn authenticates the header and the payload.

mod header;

use std::io::{self, Cursor, Read};

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;

use self::header::Header;
use crate::RecoveryKey;

const CHUNK_BYTES: usize = 64 << 10;
const SEALED_CHUNK_BYTES: usize = CHUNK_BYTES + 16;
const NONCE_BYTES: usize = 16;

type FileKey = [u8; 16];

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AgeError {
    #[error("its format is invalid")]
    Format,
    #[error("the recovery key does not decrypt it")]
    WrongKey,
    #[error("it was not written under this name with this recovery key")]
    Forged,
    #[error("it is truncated or its contents were changed")]
    Corrupt,
}

/// HKDF-SHA-256 with 32 bytes of output.
pub(crate) fn derive_key(secret: &[u8], salt: &[u8], info: &[u8]) -> [u8; 32] {
    let sign = |key: &[u8], data: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data);
    let block = sign(sign(salt, secret).as_ref(), &[info, &[1]].concat());
    std::array::from_fn(|index| block.as_ref()[index])
}

/// ChaCha20-Poly1305 with a counter as its nonce.
struct Cipher {
    key: LessSafeKey,
    counter: u64,
}

impl Cipher {
    fn new(secret: &[u8], salt: &[u8], info: &[u8]) -> Self {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &derive_key(secret, salt, info));
        Self { key: LessSafeKey::new(key.expect("the cipher takes a key of 32 bytes")), counter: 0 }
    }

    fn next_nonce(&mut self, last: bool) -> Nonce {
        let mut nonce = [0; 12];
        nonce[3..11].copy_from_slice(&self.counter.to_be_bytes());
        nonce[11] = last.into();
        self.counter += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    fn seal(&mut self, mut chunk: Vec<u8>, last: bool) -> Vec<u8> {
        let nonce = self.next_nonce(last);
        let sealed = self.key.seal_in_place_append_tag(nonce, Aad::empty(), &mut chunk);
        sealed.expect("a chunk is within the cipher's length limit");
        chunk
    }

    fn open<'a>(&mut self, chunk: &'a mut [u8], last: bool) -> Result<&'a [u8], AgeError> {
        let nonce = self.next_nonce(last);
        let plain = self.key.open_in_place(nonce, Aad::empty(), chunk);
        plain.map(|plain| &*plain).map_err(|_| AgeError::Corrupt)
    }
}

/// Reads as the encrypted form of another reader. Must not be read again after an error.
pub struct Encryptor<R> {
    plain: R,
    key: RecoveryKey,
    name: String,
    /// Created at the first read, which runs on a blocking thread.
    cipher: Option<Cipher>,
    /// The byte that showed that the previous chunk was not the last.
    lookahead: Option<u8>,
    output: Cursor<Vec<u8>>,
    done: bool,
}

impl<R: Read> Encryptor<R> {
    pub fn new(key: &RecoveryKey, name: &str, plain: R) -> Self {
        let (key, name, output) = (key.clone(), name.to_owned(), Cursor::default());
        Self { plain, key, name, cipher: None, lookahead: None, output, done: false }
    }

    fn next_block(&mut self) -> io::Result<Vec<u8>> {
        let Some(cipher) = &mut self.cipher else {
            let (file_key, nonce): (FileKey, [u8; NONCE_BYTES]) = (rand::random(), rand::random());
            self.cipher = Some(Cipher::new(&file_key, &nonce, b"payload"));
            return Ok(
                [header::write(&self.key, &self.name, &file_key).as_bytes(), &nonce].concat()
            );
        };
        let mut chunk = Vec::with_capacity(SEALED_CHUNK_BYTES);
        chunk.extend(self.lookahead.take());
        let wanted = CHUNK_BYTES + 1 - chunk.len();
        self.plain.by_ref().take(wanted as u64).read_to_end(&mut chunk)?;
        self.done = chunk.len() <= CHUNK_BYTES;
        if !self.done {
            self.lookahead = chunk.pop();
        }
        Ok(cipher.seal(chunk, self.done))
    }
}

impl<R: Read> Read for Encryptor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.done && self.output.position() == self.output.get_ref().len() as u64 {
            self.output = Cursor::new(self.next_block()?);
        }
        self.output.read(buffer)
    }
}

/// Decrypts a file that arrives in pieces. Only [`Decryptor::finish`] proves it complete.
pub struct Decryptor {
    key: RecoveryKey,
    name: Option<String>,
    /// `None` until the header has arrived.
    cipher: Option<Cipher>,
    pending: Vec<u8>,
}

impl Decryptor {
    /// Without a name, the sender is not authenticated, and files of other programs are accepted.
    pub fn new(key: &RecoveryKey, name: Option<&str>) -> Self {
        Self { key: key.clone(), name: name.map(str::to_owned), cipher: None, pending: Vec::new() }
    }

    /// Returns the plaintext that these bytes complete.
    pub fn update(&mut self, bytes: &[u8]) -> Result<Vec<u8>, AgeError> {
        self.pending.extend_from_slice(bytes);
        let mut used = 0;
        if self.cipher.is_none()
            && let Some(header) = Header::parse(&self.pending)?
            && let Some(nonce) = self.pending.get(header.length..header.length + NONCE_BYTES)
        {
            let file_key = header.open(&self.key, self.name.as_deref())?;
            self.cipher = Some(Cipher::new(&file_key, nonce, b"payload"));
            used = header.length + NONCE_BYTES;
        }
        let mut plain = Vec::new();
        // A chunk is the last one unless a byte follows it.
        while let Some(cipher) = &mut self.cipher
            && self.pending.len() - used > SEALED_CHUNK_BYTES
        {
            let chunk = &mut self.pending[used..used + SEALED_CHUNK_BYTES];
            plain.extend_from_slice(cipher.open(chunk, false)?);
            used += SEALED_CHUNK_BYTES;
        }
        self.pending.drain(..used);
        Ok(plain)
    }

    /// Returns the rest of the plaintext.
    pub fn finish(mut self) -> Result<Vec<u8>, AgeError> {
        let mut cipher = self.cipher.ok_or(AgeError::Corrupt)?;
        let plain = cipher.open(&mut self.pending, true)?;
        // Only an empty file ends with an empty chunk.
        if plain.is_empty() && cipher.counter > 1 {
            return Err(AgeError::Format);
        }
        Ok(plain.to_vec())
    }
}
