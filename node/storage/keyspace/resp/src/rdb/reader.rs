//! Reads the primitives of RDB from untrusted bytes, within a memory budget.

use std::borrow::Cow;

use super::DecodeError::{Malformed, TooLarge};
use super::{Decoded, ensure};

/// What an element of a collection takes beside its bytes, at least.
pub const ELEMENT_OVERHEAD: usize = 32;

pub struct Reader<'a> {
    rest: &'a [u8],
    /// Bytes that the decoded value may still take. Compression makes it exceed its input.
    budget: usize,
}

/// Reads the elements of a packed collection.
pub type Unpack = fn(&mut Reader) -> Decoded<Vec<Vec<u8>>>;

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8], budget: usize) -> Self {
        Self { rest: bytes, budget }
    }

    pub fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Counts an element of that size against the budget.
    pub fn charge(&mut self, bytes: usize) -> Decoded<()> {
        let left = self.budget.checked_sub(bytes.saturating_add(ELEMENT_OVERHEAD));
        self.budget = left.ok_or(TooLarge)?;
        Ok(())
    }

    pub fn take(&mut self, length: usize) -> Decoded<&'a [u8]> {
        self.rest.split_off(..length).ok_or(Malformed)
    }

    pub fn array<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| Malformed)
    }

    pub fn byte(&mut self) -> Decoded<u8> {
        self.array().map(|[byte]| byte)
    }

    /// A signed little-endian integer of 1 to 8 bytes, in decimal digits.
    pub fn decimal(&mut self, width: usize) -> Decoded<Vec<u8>> {
        let mut bytes = [0; 8];
        bytes[8 - width..].copy_from_slice(self.take(width)?);
        Ok((i64::from_le_bytes(bytes) >> (8 * (8 - width))).to_string().into_bytes())
    }

    pub fn length(&mut self) -> Decoded<u64> {
        match self.byte()? {
            first @ 0..0x40 => Ok(first.into()),
            first @ 0x40..0x80 => Ok(u16::from_be_bytes([first & 0x3F, self.byte()?]).into()),
            0x80 => Ok(u32::from_be_bytes(self.array()?).into()),
            0x81 => Ok(u64::from_be_bytes(self.array()?)),
            _ => Err(Malformed),
        }
    }

    fn size(&mut self) -> Decoded<usize> {
        usize::try_from(self.length()?).map_err(|_| Malformed)
    }

    pub fn string(&mut self) -> Decoded<Cow<'a, [u8]>> {
        let string = self.uncharged_string()?;
        self.charge(string.len())?;
        Ok(string)
    }

    fn uncharged_string(&mut self) -> Decoded<Cow<'a, [u8]>> {
        if self.rest.first().is_none_or(|first| *first < 0xC0) {
            let length = self.size()?;
            return self.take(length).map(Cow::Borrowed);
        }
        match self.byte()? & 0x3F {
            encoding @ 0..=2 => self.decimal(1 << encoding).map(Cow::Owned),
            3 => {
                let (compressed, length) = (self.size()?, self.size()?);
                let compressed = self.take(compressed)?;
                if length > self.budget {
                    return Err(TooLarge);
                }
                decompress(compressed, length).map(Cow::Owned)
            }
            _ => Err(Malformed),
        }
    }

    /// Reads a string that holds a packed collection, and returns the elements.
    pub fn unpack(&mut self, unpack: Unpack) -> Decoded<Vec<Vec<u8>>> {
        let packed = self.uncharged_string()?;
        let mut inner = Reader::new(&packed, self.budget);
        let elements = unpack(&mut inner)?;
        ensure(inner.is_done())?;
        self.budget = inner.budget;
        Ok(elements)
    }
}

/// LZF: runs of literal bytes, and references to earlier output.
fn decompress(compressed: &[u8], length: usize) -> Decoded<Vec<u8>> {
    let (mut input, mut out) = (Reader::new(compressed, 0), Vec::new());
    while !input.is_done() && out.len() <= length {
        let control = usize::from(input.byte()?);
        if control < 0x20 {
            out.extend_from_slice(input.take(control + 1)?);
            continue;
        }
        let extra = if control >> 5 == 7 { input.byte()? } else { 0 };
        let distance = ((control & 0x1F) << 8) + usize::from(input.byte()?) + 1;
        let start = out.len().checked_sub(distance).ok_or(Malformed)?;
        // The source can overlap the bytes that are being written.
        for place in start..start + (control >> 5) + usize::from(extra) + 2 {
            out.push(out[place]);
        }
    }
    ensure(out.len() == length)?;
    Ok(out)
}
