//! How an entry lies in a segment: 16 bytes of header, the key, the value, up to 7 bytes that
//! nobody uses.

/// The longest key. Redis takes longer ones; nobody sends them.
pub const LONGEST_KEY: usize = 16 * 1024;
/// Bytes of a header.
pub const HEADER: usize = 16;
/// Entries begin at multiples of this.
pub const GRAIN: usize = 8;
/// Entries with more bytes have their value on the heap.
pub const LONGEST_INLINE: usize = 4 * 1024;

/// A key and the number of the database that it is in.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Key<'a> {
    pub database: u8,
    pub name: &'a [u8],
}

impl<'a> Key<'a> {
    pub fn new(database: u8, name: &'a [u8]) -> Self {
        Self { database, name }
    }
}

/// What the value's bytes are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// The text itself.
    Text = 0,
    /// Four bytes of flags, then the text.
    Flagged = 1,
    /// The number of an object, in four bytes.
    Object = 2,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    pub key: u16,
    pub value: u16,
    pub form: Form,
    pub database: u8,
    /// How often it was used, as the policy counts.
    pub uses: u8,
    /// When it expires, in milliseconds; 0 for never.
    pub expires: u64,
    /// When it was used last, in units of [`USED_UNIT`] milliseconds.
    pub used: u32,
}

/// The unit of [`Header::used`]; it lasts for two years, and then wraps around.
pub const USED_UNIT: u64 = 16;
/// The latest time that fits.
pub const LAST_EXPIRY: u64 = (1 << 48) - 1;
/// Set when nothing leads here any more.
const DEAD: u8 = 0x80;
/// Where the flag is, with the form and the database.
const MARKS: usize = 4;

impl Header {
    pub fn read(bytes: &[u8; HEADER]) -> Self {
        let [k0, k1, v0, v1, marks, uses, e0, e1, e2, e3, e4, e5, u0, u1, u2, u3] = *bytes;
        let form = match marks & 3 {
            0 => Form::Text,
            1 => Form::Flagged,
            _ => Form::Object,
        };
        Self {
            key: u16::from_le_bytes([k0, k1]),
            value: u16::from_le_bytes([v0, v1]),
            form,
            database: marks >> 2 & 0xF,
            uses,
            expires: u64::from_le_bytes([e0, e1, e2, e3, e4, e5, 0, 0]),
            used: u32::from_le_bytes([u0, u1, u2, u3]),
        }
    }

    pub fn write(&self, bytes: &mut [u8; HEADER]) {
        bytes[0..2].copy_from_slice(&self.key.to_le_bytes());
        bytes[2..4].copy_from_slice(&self.value.to_le_bytes());
        bytes[MARKS] = self.form as u8 | self.database << 2;
        bytes[5] = self.uses;
        bytes[6..12].copy_from_slice(&self.expires.to_le_bytes()[..6]);
        bytes[12..16].copy_from_slice(&self.used.to_le_bytes());
    }

    /// What an entry with this header takes.
    pub fn size(&self) -> usize {
        size(self.key.into(), self.value.into())
    }

    pub fn is_expired(&self, now: u64) -> bool {
        self.expires != 0 && self.expires <= now
    }
}

/// What an entry with such a key and value takes.
pub fn size(key: usize, value: usize) -> usize {
    (HEADER + key + value).next_multiple_of(GRAIN)
}

pub fn mark_dead(header: &mut [u8]) {
    header[MARKS] |= DEAD;
}

pub fn is_dead(header: &[u8]) -> bool {
    header[MARKS] & DEAD != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_read_as_it_was_written() {
        let header = Header {
            key: 300,
            value: 4000,
            form: Form::Flagged,
            database: 15,
            uses: 255,
            expires: LAST_EXPIRY,
            used: u32::MAX - 1,
        };
        let mut bytes = [0; HEADER];
        header.write(&mut bytes);
        assert_eq!(Header::read(&bytes), header);
        assert!(!is_dead(&bytes));
        mark_dead(&mut bytes);
        assert!(is_dead(&bytes));
        assert_eq!(Header::read(&bytes), header);
    }
}
