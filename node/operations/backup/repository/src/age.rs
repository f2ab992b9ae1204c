//! Streams in the `age` format (<https://age-encryption.org/v1>) with one X25519 recipient.
//!
//! Anyone who knows the public key can write a valid `age` file. The header therefore has one more
//! stanza, which other programs ignore: an HMAC of the object's name and its file key, under a key
//! derived from the secret key. The file key in turn authenticates the header and the payload.

use std::cell::Cell;
use std::collections::{HashSet, VecDeque};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::iter::once;
use std::sync::Arc;

use age::secrecy::ExposeSecret;
use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, EncryptError, Identity, Recipient};
use age_core::format::{FileKey, Stanza};
use parking_lot::Mutex;
pub use rung_backup_setup::AgeError;

use crate::RecoveryKey;

const SENDER: &str = "rung-sender-v1";
const CHUNK_BYTES: u64 = 64 << 10;
const MAX_HEADER_BYTES: usize = 16 << 10;

fn identity(key: &RecoveryKey) -> age::x25519::Identity {
    key.expose().parse().expect("any 32 bytes are an identity")
}

/// A recipient that adds the sender stanza.
struct Signer {
    key: RecoveryKey,
    name: String,
}

impl Recipient for Signer {
    fn wrap_file_key(
        &self,
        file_key: &FileKey,
    ) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let (mut stanzas, labels) = identity(&self.key).to_public().wrap_file_key(file_key)?;
        let body = self.key.sign(&self.name, file_key.expose_secret()).as_ref().to_vec();
        stanzas.push(Stanza { tag: SENDER.to_owned(), args: Vec::new(), body });
        Ok((stanzas, labels))
    }
}

/// An identity that records whether the header has a valid sender stanza.
struct Verifier<'a> {
    key: &'a RecoveryKey,
    name: &'a str,
    is_authentic: Cell<bool>,
}

impl Identity for Verifier<'_> {
    fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        identity(self.key).unwrap_stanza(stanza)
    }

    fn unwrap_stanzas(&self, stanzas: &[Stanza]) -> Option<Result<FileKey, DecryptError>> {
        Some(identity(self.key).unwrap_stanzas(stanzas)?.inspect(|file_key| {
            let is_valid = |it: &Stanza| {
                it.tag == SENDER && self.key.verify(self.name, file_key.expose_secret(), &it.body)
            };
            self.is_authentic.set(stanzas.iter().any(is_valid));
        }))
    }
}

/// A non-blocking pipe. `age` pushes ciphertext and pulls it, while uploads pull and downloads
/// push.
#[derive(Clone, Default)]
struct Pipe(Arc<Mutex<PipeState>>);

#[derive(Default)]
struct PipeState {
    bytes: VecDeque<u8>,
    is_closed: bool,
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.0.lock();
        if state.bytes.is_empty() && !state.is_closed {
            return Err(ErrorKind::WouldBlock.into());
        }
        state.bytes.read(buffer)
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads as the encrypted form of another reader. Must not be read again after an error.
pub struct Encryptor<R> {
    plain: R,
    signer: Signer,
    /// Created at the first read, which runs on a blocking thread.
    writer: Option<StreamWriter<Pipe>>,
    output: Pipe,
}

impl<R: Read> Encryptor<R> {
    pub fn new(key: &RecoveryKey, name: &str, plain: R) -> Self {
        let signer = Signer { key: key.clone(), name: name.to_owned() };
        Self { plain, signer, writer: None, output: Pipe::default() }
    }

    fn encrypt_chunk(&mut self) -> io::Result<()> {
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => age::Encryptor::with_recipients(once(&self.signer as &dyn Recipient))
                .map_err(io::Error::other)?
                .wrap_output(self.output.clone())?,
        };
        match io::copy(&mut self.plain.by_ref().take(CHUNK_BYTES), &mut writer)? {
            CHUNK_BYTES => self.writer = Some(writer),
            _ => writer.finish()?.0.lock().is_closed = true,
        }
        Ok(())
    }
}

impl<R: Read> Read for Encryptor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.output.read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.encrypt_chunk()?,
                result => return result,
            }
        }
    }
}

/// Decrypts a file that arrives in pieces. Only [`Decryptor::finish`] proves it complete.
pub struct Decryptor {
    key: RecoveryKey,
    name: Option<String>,
    input: Pipe,
    /// `None` until the header has arrived.
    reader: Option<StreamReader<BufReader<Pipe>>>,
}

impl Decryptor {
    /// Without a name, the sender is not authenticated, and files of other programs are accepted.
    pub fn new(key: &RecoveryKey, name: Option<&str>) -> Self {
        Self {
            key: key.clone(),
            name: name.map(str::to_owned),
            input: Pipe::default(),
            reader: None,
        }
    }

    /// Returns the plaintext that these bytes complete.
    pub fn update(&mut self, mut bytes: &[u8]) -> Result<Vec<u8>, AgeError> {
        if self.reader.is_none() {
            // The header's parser cannot resume, and has no size limit of its own.
            let wanted = MAX_HEADER_BYTES - self.input.0.lock().bytes.len();
            let (head, rest) = bytes.split_at(wanted.min(bytes.len()));
            self.input.0.lock().bytes.extend(head);
            if head.len() < wanted {
                return Ok(Vec::new());
            }
            (self.reader, bytes) = (Some(self.read_header()?), rest);
        }
        self.input.0.lock().bytes.extend(bytes);
        self.read_available()
    }

    /// Returns the rest of the plaintext.
    pub fn finish(mut self) -> Result<Vec<u8>, AgeError> {
        self.input.0.lock().is_closed = true;
        self.read_available()
    }

    fn read_available(&mut self) -> Result<Vec<u8>, AgeError> {
        let reader = self.reader.take().map_or_else(|| self.read_header(), Ok)?;
        let mut plain = Vec::new();
        match self.reader.insert(reader).read_to_end(&mut plain) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(AgeError::Corrupt),
            _ => Ok(plain),
        }
    }

    fn read_header(&self) -> Result<StreamReader<BufReader<Pipe>>, AgeError> {
        let name = self.name.as_deref().unwrap_or_default();
        let verifier = Verifier { key: &self.key, name, is_authentic: Cell::new(false) };
        let reader = age::Decryptor::new_buffered(BufReader::new(self.input.clone()))
            .and_then(|header| header.decrypt(once(&verifier as &dyn Identity)))
            .map_err(|error| match error {
                DecryptError::NoMatchingKeys => AgeError::WrongKey,
                DecryptError::InvalidMac => AgeError::Corrupt,
                DecryptError::Io(it) if it.kind() == ErrorKind::UnexpectedEof => AgeError::Corrupt,
                _ => AgeError::Format,
            })?;
        if self.name.is_some() && !verifier.is_authentic.get() {
            return Err(AgeError::Forged);
        }
        Ok(reader)
    }
}
