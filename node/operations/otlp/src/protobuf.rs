//! The part of the protobuf wire format that OTLP uses.

const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const DELIMITED: u64 = 2;
const FIXED32: u64 = 5;
/// Longer strings are truncated, which bounds the size of a span.
const MAX_STRING_BYTES: usize = 1024;

/// The value of an attribute.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    String(&'a str),
    Integer(u64),
}

/// An encoded message. Methods take the field number first.
#[derive(Default)]
pub(crate) struct Message(pub Vec<u8>);

impl Message {
    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }

    pub fn integer(&mut self, field: u64, value: u64) {
        self.varint(field << 3 | VARINT);
        self.varint(value);
    }

    pub fn fixed64(&mut self, field: u64, value: u64) {
        self.varint(field << 3 | FIXED64);
        self.0.extend(value.to_le_bytes());
    }

    pub fn bytes(&mut self, field: u64, value: &[u8]) {
        self.varint(field << 3 | DELIMITED);
        self.varint(value.len() as u64);
        self.0.extend_from_slice(value);
    }

    pub fn string(&mut self, field: u64, value: &str) {
        self.bytes(field, &value.as_bytes()[..value.floor_char_boundary(MAX_STRING_BYTES)]);
    }

    /// A packed list of `fixed64` or `double` values.
    pub fn packed(&mut self, field: u64, values: impl Iterator<Item = u64>) {
        self.bytes(field, &values.flat_map(u64::to_le_bytes).collect::<Vec<_>>());
    }

    /// A nested message, written in place.
    pub fn message(&mut self, field: u64, write: impl FnOnce(&mut Self)) {
        self.varint(field << 3 | DELIMITED);
        let start = self.0.len();
        write(self);
        let length = self.0.len() - start;
        self.varint(length as u64);
        let prefix = self.0.len() - start - length;
        self.0[start..].rotate_right(prefix);
    }

    /// A `KeyValue` with its `AnyValue`.
    pub fn attribute(&mut self, field: u64, key: &str, value: Value<'_>) {
        self.message(field, |pair| {
            pair.string(1, key);
            pair.message(2, |any| match value {
                Value::String(text) => any.string(1, text),
                Value::Integer(number) => any.integer(3, number),
            });
        });
    }
}

/// An export request with encoded spans or metrics. Both signals have the same envelope.
pub(crate) fn export_request(resource: &[(String, String)], items: &[Vec<u8>]) -> Vec<u8> {
    let mut request = Message::default();
    request.message(1, |of_resource| {
        of_resource.message(1, |encoded| {
            for (key, value) in resource {
                encoded.attribute(1, key, Value::String(value));
            }
        });
        of_resource.message(2, |of_scope| {
            of_scope.message(1, |scope| {
                scope.string(1, "rung");
                scope.string(2, env!("CARGO_PKG_VERSION"));
            });
            items.iter().for_each(|item| of_scope.bytes(2, item));
        });
    });
    request.0
}

pub(crate) enum Field<'a> {
    Integer(u64),
    Bytes(&'a [u8]),
}

/// Finds a field in a message. `None` if it is absent or the message is malformed.
pub(crate) fn find_field(mut message: &[u8], number: u64) -> Option<Field<'_>> {
    loop {
        let key = read_varint(&mut message)?;
        let field = match key & 7 {
            VARINT => Field::Integer(read_varint(&mut message)?),
            FIXED64 => Field::Bytes(message.split_off(..8)?),
            FIXED32 => Field::Bytes(message.split_off(..4)?),
            DELIMITED => {
                let length = usize::try_from(read_varint(&mut message)?).ok()?;
                Field::Bytes(message.split_off(..length)?)
            }
            _ => return None,
        };
        if key >> 3 == number {
            return Some(field);
        }
    }
}

fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}
