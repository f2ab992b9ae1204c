//! The `aws-chunked` encoding, with or without signatures and a trailer.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use ring::digest::{Context, SHA256};
use rung_sigv4::{ALGORITHM, SigningKey, hex, sha256_hex};

use crate::auth::constant_time_eq;
use crate::checksum::{Checksum, wrong_trailer};
use crate::error::{Code, Result, S3Error};

const MAX_LINE_BYTES: usize = 256;
/// A checksum, its signature, and the blank lines that clients put around them.
const MAX_TRAILER_LINES: u8 = 6;
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// Each signature covers the previous one, beginning with the request's.
pub struct SignatureChain {
    pub key: Arc<SigningKey>,
    pub timestamp: String,
    pub previous: String,
}

impl SignatureChain {
    fn verify(&mut self, kind: &str, hashes: &str, given: &str) -> Result<()> {
        let Self { key, timestamp, previous } = self;
        let text =
            format!("{ALGORITHM}-{kind}\n{timestamp}\n{}\n{previous}\n{hashes}", key.scope());
        *previous = key.sign(text.as_bytes());
        match constant_time_eq(previous, given) {
            true => Ok(()),
            false => Err(Code::SignatureDoesNotMatch
                .because("the signature of a chunk or of the trailer does not match")),
        }
    }
}

#[derive(Clone, Copy)]
enum State {
    Header,
    Data { remaining: u64 },
    DataEnd,
    Trailer { lines: u8 },
}

/// Returns slices of its input. A chunk's data is returned before its signature is verified, so
/// nothing may be committed before [`Decoder::finish`] has succeeded.
pub struct Decoder {
    state: State,
    line: Vec<u8>,
    chain: Option<SignatureChain>,
    /// The claimed signature and the hash of the current chunk, if chunks are signed.
    chunk: Option<(String, Context)>,
    trailer: Option<Checksum>,
    is_trailer_signed: bool,
}

impl Decoder {
    pub fn new(chain: Option<SignatureChain>) -> Self {
        let (state, line) = (State::Header, Vec::new());
        Self { state, line, chain, chunk: None, trailer: None, is_trailer_signed: false }
    }

    /// Returns the next piece of data, or `None` when `input` is used up.
    pub fn decode(&mut self, input: &mut Bytes) -> Result<Option<Bytes>> {
        while !input.is_empty() {
            if let State::Data { remaining } = self.state {
                let data = input.split_to(remaining.min(input.len() as u64) as usize);
                if let Some((_, hash)) = &mut self.chunk {
                    hash.update(&data);
                }
                self.state = match remaining - data.len() as u64 {
                    0 => State::DataEnd,
                    remaining => State::Data { remaining },
                };
                return Ok(Some(data));
            }
            let end = input.iter().take(MAX_LINE_BYTES).position(|byte| *byte == b'\n');
            let length = end.map_or(input.len(), |end| end + 1);
            if self.line.len() + length > MAX_LINE_BYTES {
                return Err(malformed());
            }
            self.line.extend_from_slice(&input[..length]);
            input.advance(length);
            if end.is_some() {
                let line = String::from_utf8(std::mem::take(&mut self.line));
                self.state = self.read_line(&line.map_err(|_| malformed())?)?;
            }
        }
        Ok(None)
    }

    /// Checks that the input was complete, and returns its trailer.
    pub fn finish(self) -> Result<Option<Checksum>> {
        if !matches!(self.state, State::Trailer { .. }) || !self.line.is_empty() {
            return Err(Code::IncompleteBody.because("the aws-chunked body is truncated"));
        }
        if self.chain.is_some() && self.trailer.is_some() && !self.is_trailer_signed {
            return Err(Code::MalformedTrailerError.because("the trailer has no signature"));
        }
        Ok(self.trailer)
    }

    fn read_line(&mut self, line: &str) -> Result<State> {
        match self.state {
            State::Header => self.read_header(line.strip_suffix("\r\n").ok_or_else(malformed)?),
            State::DataEnd if line == "\r\n" => self.verify_chunk().map(|()| State::Header),
            State::Trailer { lines } if lines < MAX_TRAILER_LINES => {
                self.read_trailer(line.trim()).map(|()| State::Trailer { lines: lines + 1 })
            }
            _ => Err(malformed()),
        }
    }

    fn read_header(&mut self, line: &str) -> Result<State> {
        let mut size = line;
        if self.chain.is_some() {
            let signature;
            (size, signature) = line.split_once(";chunk-signature=").ok_or_else(malformed)?;
            self.chunk = Some((signature.to_owned(), Context::new(&SHA256)));
        }
        match u64::from_str_radix(size, 16).ok().filter(|_| !size.starts_with('+')) {
            Some(0) => self.verify_chunk().map(|()| State::Trailer { lines: 0 }),
            Some(remaining) => Ok(State::Data { remaining }),
            None => Err(malformed()),
        }
    }

    fn verify_chunk(&mut self) -> Result<()> {
        let (Some(chain), Some((signature, hash))) = (&mut self.chain, self.chunk.take()) else {
            return Ok(());
        };
        let hashes = format!("{EMPTY_SHA256}\n{}", hex(hash.finish().as_ref()));
        chain.verify("PAYLOAD", &hashes, &signature)
    }

    fn read_trailer(&mut self, line: &str) -> Result<()> {
        if line.is_empty() {
            return Ok(());
        }
        let (name, value) = line.split_once(':').ok_or_else(wrong_trailer)?;
        let (name, value) = (name.to_ascii_lowercase(), value.trim().to_owned());
        match (&self.trailer, &mut self.chain) {
            (None, _) => self.trailer = Some(Checksum { name, value }),
            (Some(trailer), Some(chain)) if name == "x-amz-trailer-signature" => {
                let text = format!("{}:{}\n", trailer.name, trailer.value);
                chain.verify("TRAILER", &sha256_hex(text.as_bytes()), &value)?;
                self.is_trailer_signed = true;
            }
            _ => return Err(wrong_trailer()),
        }
        Ok(())
    }
}

fn malformed() -> S3Error {
    Code::InvalidRequest.because("the body is not valid aws-chunked encoding")
}
