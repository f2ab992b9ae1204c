//! Reads Redis's packed collections. Integer elements are returned in decimal digits.

use super::DecodeError::Malformed;
use super::reader::Reader;
use super::writer::trailer_len;
use super::{Decoded, ensure};

const END: u8 = 0xFF;

pub fn intset(input: &mut Reader) -> Decoded<Vec<Vec<u8>>> {
    let (width, count) = (u32::from_le_bytes(input.array()?), u32::from_le_bytes(input.array()?));
    ensure(matches!(width, 2 | 4 | 8))?;
    let member = |_| {
        input.charge(0)?;
        input.decimal(width as usize)
    };
    (0..count).map(member).collect()
}

pub fn listpack(input: &mut Reader) -> Decoded<Vec<Vec<u8>>> {
    // The size and the count are redundant.
    input.take(6)?;
    let mut elements = Vec::new();
    loop {
        let before = input.remaining();
        let element = match input.byte()? {
            END => return Ok(elements),
            value @ 0..0x80 => value.to_string().into_bytes(),
            head @ 0x80..0xC0 => input.take(usize::from(head & 0x3F))?.to_vec(),
            head @ 0xC0..0xE0 => {
                let thirteen_bits = i16::from_be_bytes([head, input.byte()?]) << 3 >> 3;
                thirteen_bits.to_string().into_bytes()
            }
            head @ 0xE0..0xF0 => {
                let length = u16::from_be_bytes([head & 0x0F, input.byte()?]);
                input.take(length.into())?.to_vec()
            }
            0xF0 => {
                let length = u32::from_le_bytes(input.array()?);
                input.take(length as usize)?.to_vec()
            }
            head @ 0xF1..=0xF3 => input.decimal(usize::from(head - 0xF1) + 2)?,
            0xF4 => input.decimal(8)?,
            _ => return Err(Malformed),
        };
        input.take(trailer_len(before - input.remaining()))?;
        input.charge(element.len())?;
        elements.push(element);
    }
}

/// The predecessor of the listpack, up to Redis 6.2.
pub fn ziplist(input: &mut Reader) -> Decoded<Vec<Vec<u8>>> {
    // The size, the offset of the last element and the count are redundant.
    input.take(10)?;
    let mut elements = Vec::new();
    loop {
        // An element begins with the size of the previous one.
        match input.byte()? {
            END => return Ok(elements),
            0xFE => _ = input.take(4)?,
            _ => {}
        }
        let element = match input.byte()? {
            length @ 0..0x40 => input.take(length.into())?.to_vec(),
            head @ 0x40..0x80 => {
                let length = u16::from_be_bytes([head & 0x3F, input.byte()?]);
                input.take(length.into())?.to_vec()
            }
            0x80 => {
                let length = u32::from_be_bytes(input.array()?);
                input.take(length as usize)?.to_vec()
            }
            0xFE => input.decimal(1)?,
            0xC0 => input.decimal(2)?,
            0xF0 => input.decimal(3)?,
            0xD0 => input.decimal(4)?,
            0xE0 => input.decimal(8)?,
            head @ 0xF1..=0xFD => (head - 0xF1).to_string().into_bytes(),
            _ => return Err(Malformed),
        };
        input.charge(element.len())?;
        elements.push(element);
    }
}
