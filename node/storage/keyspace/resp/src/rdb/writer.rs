//! Writes the primitives of RDB, and listpacks.

#[derive(Default)]
pub struct Writer {
    pub bytes: Vec<u8>,
}

impl Writer {
    pub fn byte(&mut self, byte: u8) -> &mut Self {
        self.bytes.push(byte);
        self
    }

    pub fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    pub fn length(&mut self, length: u64) {
        match length {
            0..0x40 => self.raw(&[length as u8]),
            0x40..0x4000 => self.raw(&(0x4000 | length as u16).to_be_bytes()),
            0x4000..=0xFFFF_FFFF => self.byte(0x80).raw(&(length as u32).to_be_bytes()),
            _ => self.byte(0x81).raw(&length.to_be_bytes()),
        }
    }

    pub fn count(&mut self, count: usize) {
        self.length(count as u64);
    }

    pub fn string(&mut self, string: &[u8]) {
        self.count(string.len());
        self.raw(string);
    }
}

/// The bytes in which a listpack repeats the size of an element, for reading backwards.
pub fn trailer_len(size: usize) -> usize {
    match size {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

#[derive(Default)]
pub struct Listpack {
    elements: Vec<u8>,
    count: usize,
}

impl Listpack {
    fn push(&mut self, head: &[u8], data: &[u8]) {
        self.elements.extend_from_slice(head);
        self.elements.extend_from_slice(data);
        let size = head.len() + data.len();
        let digits = trailer_len(size);
        for digit in (0..digits).rev() {
            let continues = if digit + 1 < digits { 0x80 } else { 0 };
            self.elements.push((size >> (7 * digit)) as u8 & 0x7F | continues);
        }
        self.count += 1;
    }

    pub fn integer(&mut self, value: i64) {
        match value {
            0..0x80 => self.push(&[value as u8], &[]),
            -0x8000..0x8000 => self.push(&[0xF1], &(value as i16).to_le_bytes()),
            _ => self.push(&[0xF4], &value.to_le_bytes()),
        }
    }

    pub fn string(&mut self, string: &[u8]) {
        let [a, b, c, d] = (string.len() as u32).to_le_bytes();
        match string.len() {
            0..0x40 => self.push(&[0x80 | a], string),
            0x40..0x1000 => self.push(&[0xE0 | b, a], string),
            _ => self.push(&[0xF0, a, b, c, d], string),
        }
    }

    pub fn finish(self) -> Vec<u8> {
        let size = (self.elements.len() as u32).saturating_add(7);
        // The greatest count means that the reader has to count.
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&size.to_le_bytes()[..], &count.to_le_bytes(), &self.elements, &[0xFF]].concat()
    }
}
