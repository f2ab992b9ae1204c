//! Numbers are unsigned LEB128. Byte strings are preceded by their length.

use super::EffectError;
use crate::item::{Key, size};
use crate::segments::SEGMENT;
use crate::stream::StreamId;

pub(super) struct Encoder<'a>(pub &'a mut Vec<u8>);

impl Encoder<'_> {
    pub fn code(self, code: u8) -> Self {
        self.0.push(code);
        self
    }

    pub fn number(self, mut number: u64) -> Self {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.code(number as u8)
    }

    pub fn size(self, size: usize) -> Self {
        self.number(size as u64)
    }

    pub fn bytes(self, bytes: &[u8]) -> Self {
        let encoder = self.size(bytes.len());
        encoder.0.extend_from_slice(bytes);
        encoder
    }

    pub fn optional(self, number: Option<u64>) -> Self {
        self.code(number.is_some().into()).number(number.unwrap_or(0))
    }

    pub fn id(self, id: StreamId) -> Self {
        self.number(id.ms).number(id.seq)
    }

    pub fn key(self, key: Key) -> Self {
        self.code(key.database).bytes(key.name)
    }
}

pub(super) struct Decoder<'a>(pub &'a [u8]);

impl<'a> Decoder<'a> {
    pub fn code(&mut self) -> Result<u8, EffectError> {
        self.0.split_off_first().copied().ok_or(EffectError::Malformed)
    }

    pub fn number(&mut self) -> Result<u64, EffectError> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.code()?;
            number |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(EffectError::Malformed)
    }

    pub fn size(&mut self) -> Result<usize, EffectError> {
        usize::try_from(self.number()?).map_err(|_| EffectError::Malformed)
    }

    pub fn bytes(&mut self) -> Result<&'a [u8], EffectError> {
        let length = self.size()?;
        self.0.split_off(..length).ok_or(EffectError::Malformed)
    }

    pub fn optional(&mut self) -> Result<Option<u64>, EffectError> {
        Ok((self.code()? != 0).then_some(self.number()?))
    }

    pub fn id(&mut self) -> Result<StreamId, EffectError> {
        Ok(StreamId { ms: self.number()?, seq: self.number()? })
    }

    pub fn key(&mut self) -> Result<Key<'a>, EffectError> {
        let key = Key::new(self.code()?, self.bytes()?);
        let is_valid = key.database < 16 && size(key.name.len(), 4) <= SEGMENT;
        is_valid.then_some(key).ok_or(EffectError::Malformed)
    }
}
