//! Transaction signatures (RFC 8945).

use std::collections::BTreeSet;

use hickory_proto::rr::Name;
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, BinEncodable};
use ring::hmac;
use rung_api::{TsigAlgorithm, TsigSecret};

use crate::name::{self, NameError};
use crate::question::HEADER;

const TSIG: u16 = 250;
const CLASS_ANY: u16 = 255;
/// The clock difference in seconds that our signatures allow.
const FUDGE: u16 = 300;

const BAD_SIGNATURE: u16 = 16;
const BAD_KEY: u16 = 17;
const BAD_TIME: u16 = 18;

/// A key that may transfer zones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransferKey {
    pub name: String,
    pub algorithm: TsigAlgorithm,
    pub secret: TsigSecret,
    /// The zones that it may transfer. An empty set allows all.
    pub domains: BTreeSet<String>,
}

impl TransferKey {
    pub fn allows(&self, apex: &str) -> bool {
        self.domains.is_empty() || self.domains.contains(apex)
    }
}

fn hmac_algorithm(algorithm: TsigAlgorithm) -> hmac::Algorithm {
    match algorithm {
        TsigAlgorithm::HmacSha256 => hmac::HMAC_SHA256,
        TsigAlgorithm::HmacSha384 => hmac::HMAC_SHA384,
        TsigAlgorithm::HmacSha512 => hmac::HMAC_SHA512,
    }
}

/// A key that is ready for use. Its names are in wire format and lower case.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) config: TransferKey,
    name: Vec<u8>,
    algorithm: Vec<u8>,
    hmac: hmac::Key,
}

impl Key {
    pub(super) fn new(config: TransferKey) -> Result<Self, NameError> {
        Ok(Self {
            name: name::from_text(&config.name)?,
            algorithm: name::from_text(config.algorithm.name())?,
            hmac: hmac::Key::new(hmac_algorithm(config.algorithm), &config.secret.0),
            config,
        })
    }
}

/// The fields of a TSIG record.
#[derive(Clone, Debug)]
struct Tsig {
    key: Vec<u8>,
    algorithm: Vec<u8>,
    time: u64,
    fudge: u16,
    mac: Vec<u8>,
    original_id: [u8; 2],
    error: u16,
    other: Vec<u8>,
}

impl Tsig {
    /// Reads the record at `at`, which must end the message.
    fn read(message: &[u8], at: usize) -> Option<Self> {
        let (key, at) = read_name(message, at)?;
        let (fixed, data) = message.get(at..)?.split_first_chunk::<10>()?;
        let length = u16::try_from(data.len()).ok()?.to_be_bytes();
        if fixed[2..8] != [0, 255, 0, 0, 0, 0] || fixed[8..] != length {
            return None;
        }
        let (algorithm, at) = read_name(message, at + 10)?;
        let (time, rest) = message.get(at..)?.split_first_chunk::<6>()?;
        let (fudge, rest) = rest.split_first_chunk()?;
        let (mac, rest) = split_sized(rest)?;
        let (original_id, rest) = rest.split_first_chunk()?;
        let (error, rest) = rest.split_first_chunk()?;
        let (other, rest) = split_sized(rest)?;
        rest.is_empty().then(|| Self {
            key,
            algorithm,
            time: time.iter().fold(0, |time, byte| (time << 8) | u64::from(*byte)),
            fudge: u16::from_be_bytes(*fudge),
            mac: mac.to_vec(),
            original_id: *original_id,
            error: u16::from_be_bytes(*error),
            other: other.to_vec(),
        })
    }

    fn timers(&self) -> Vec<u8> {
        [&self.time.to_be_bytes()[2..], &self.fudge.to_be_bytes()].concat()
    }

    /// The input of the MAC (section 4.3). Later messages of a transfer cover only the timers.
    fn signed_bytes(&self, message: &[u8], is_later: bool, previous_mac: &[u8]) -> Vec<u8> {
        let mut bytes = if previous_mac.is_empty() { Vec::new() } else { sized(previous_mac) };
        bytes.extend(self.original_id);
        bytes.extend(&message[2..]);
        if is_later {
            bytes.extend(self.timers());
            return bytes;
        }
        bytes.extend([&self.key[..], &CLASS_ANY.to_be_bytes(), &[0; 4], &self.algorithm].concat());
        bytes.extend(self.timers());
        bytes.extend(self.error.to_be_bytes());
        bytes.extend(sized(&self.other));
        bytes
    }

    fn append_to(&self, message: &mut Vec<u8>) {
        let data = [
            &self.algorithm[..],
            &self.timers(),
            &sized(&self.mac),
            &self.original_id,
            &self.error.to_be_bytes(),
            &sized(&self.other),
        ];
        message.extend(&self.key);
        message.extend([TSIG.to_be_bytes(), CLASS_ANY.to_be_bytes(), [0; 2], [0; 2]].concat());
        message.extend(sized(&data.concat()));
        add_additionals(message, 1);
    }
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u16).to_be_bytes()[..], bytes].concat()
}

fn split_sized(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))
}

fn add_additionals(message: &mut [u8], change: i16) {
    let count = u16::from_be_bytes([message[10], message[11]]).wrapping_add_signed(change);
    message[10..HEADER].copy_from_slice(&count.to_be_bytes());
}

/// A name in lower case and without compression, and the offset after it.
fn read_name(message: &[u8], at: usize) -> Option<(Vec<u8>, usize)> {
    let mut decoder = BinDecoder::new(message);
    let _ = decoder.read_slice(at).ok()?;
    let name = Name::read(&mut decoder).ok()?.to_lowercase();
    Some((name.to_bytes().ok()?, decoder.index()))
}

fn skip_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            0xC0.. => return Some(at + 2),
            length => at += usize::from(length) + 1,
        }
    }
}

/// A query whose last record is its only TSIG record.
pub(crate) struct SignedQuery {
    /// The query without that record.
    pub(super) message: Vec<u8>,
    tsig: Tsig,
}

impl SignedQuery {
    /// Returns `None` for a message that is unsigned or malformed, or is no query.
    pub(crate) fn read(query: &[u8]) -> Option<Self> {
        let number = |at: usize| {
            let bytes = query.get(at..)?.first_chunk()?;
            Some(usize::from(u16::from_be_bytes(*bytes)))
        };
        if number(10)? == 0 || query[2] & 0xF8 != 0 {
            return None;
        }
        let mut at = HEADER;
        for _ in 0..number(4)? {
            at = skip_name(query, at)? + 4;
        }
        for remaining in (0..number(6)? + number(8)? + number(10)?).rev() {
            let fields = skip_name(query, at)?;
            if number(fields)? == usize::from(TSIG) {
                let tsig = Tsig::read(query, at).filter(|_| remaining == 0)?;
                let mut message = query[..at].to_vec();
                add_additionals(&mut message, -1);
                return Some(Self { message, tsig });
            }
            at = fields + 10 + number(fields + 8)?;
        }
        None
    }

    /// Checks the key, the MAC and the time, in that order (section 5.2). A truncated MAC is
    /// rejected. The signer reports the result in the response.
    pub(super) fn verify<'k>(&self, keys: &'k [Key], now: u64) -> Signer<'k> {
        let request = &self.tsig;
        let response = |error| Tsig { error, other: Vec::new(), ..request.clone() };
        let unsigned = |error| Signer::new(None, Tsig { mac: Vec::new(), ..response(error) });
        let is_named = |key: &&Key| key.name == request.key && key.algorithm == request.algorithm;
        let Some(key) = keys.iter().find(is_named) else { return unsigned(BAD_KEY) };
        let signed = request.signed_bytes(&self.message, false, &[]);
        if hmac::verify(&key.hmac, &signed, &request.mac).is_err() {
            return unsigned(BAD_SIGNATURE);
        }
        if now.abs_diff(request.time) > u64::from(request.fudge) {
            let other = now.to_be_bytes()[2..].to_vec();
            return Signer::new(Some(key), Tsig { other, ..response(BAD_TIME) });
        }
        Signer::new(Some(key), Tsig { time: now, fudge: FUDGE, ..response(0) })
    }
}

/// Appends TSIG records to consecutive messages.
pub(super) struct Signer<'k> {
    /// `None` if the request proved no key. Its error response is then unsigned.
    key: Option<&'k Key>,
    /// The next record, still with the MAC of the previous message.
    tsig: Tsig,
    has_signed: bool,
}

impl<'k> Signer<'k> {
    fn new(key: Option<&'k Key>, tsig: Tsig) -> Self {
        Self { key, tsig, has_signed: false }
    }

    /// A signer for a request of our own.
    pub(super) fn for_request(key: &'k Key, id: u16, now: u64) -> Self {
        let tsig = Tsig {
            key: key.name.clone(),
            algorithm: key.algorithm.clone(),
            time: now,
            fudge: FUDGE,
            mac: Vec::new(),
            original_id: id.to_be_bytes(),
            error: 0,
            other: Vec::new(),
        };
        Self::new(Some(key), tsig)
    }

    /// The key of a request that has passed every check.
    pub(super) fn verified_key(&self) -> Option<&'k Key> {
        self.key.filter(|_| self.tsig.error == 0)
    }

    /// The size of the record that it appends to a response.
    pub(super) fn overhead(&self) -> usize {
        let Tsig { key, algorithm, mac, other, .. } = &self.tsig;
        key.len() + 10 + algorithm.len() + 16 + mac.len() + other.len()
    }

    pub(super) fn sign(&mut self, message: &mut Vec<u8>) {
        if let Some(key) = self.key {
            let signed = self.tsig.signed_bytes(message, self.has_signed, &self.tsig.mac);
            self.tsig.mac = hmac::sign(&key.hmac, &signed).as_ref().to_vec();
        }
        self.has_signed = true;
        self.tsig.append_to(message);
    }
}
