//! Writes replies, in the version of the protocol that the client chose.

use crate::protocol::number::write_float;

/// Replies that were not sent yet.
pub struct Reply {
    pub out: Vec<u8>,
    /// 2 or 3.
    pub protocol: u8,
}

impl Reply {
    pub fn new(protocol: u8) -> Self {
        Self { out: Vec::new(), protocol }
    }

    fn is_new(&self) -> bool {
        self.protocol == 3
    }

    #[inline]
    fn head(&mut self, kind: u8, number: i64) {
        self.out.push(kind);
        self.out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.out.push(kind);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// An error, with the word in front that says which one.
    pub fn error(&mut self, text: &str) {
        let text = text.replace(['\r', '\n'], " ");
        self.line(b'-', text.as_bytes());
    }

    pub fn int(&mut self, value: i64) {
        self.head(b':', value);
    }

    pub fn count(&mut self, value: usize) {
        self.head(b':', value as i64);
    }

    pub fn flag(&mut self, value: bool) {
        self.out.extend_from_slice(if value { b":1\r\n" } else { b":0\r\n" });
    }

    #[inline]
    pub fn bulk(&mut self, text: &[u8]) {
        self.head(b'$', text.len() as i64);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    /// A number as a text.
    pub fn bulk_int(&mut self, value: i64) {
        self.bulk(itoa::Buffer::new().format(value).as_bytes());
    }

    pub fn null(&mut self) {
        self.out.extend_from_slice(if self.is_new() { b"_\r\n" } else { b"$-1\r\n" });
    }

    /// Nothing where an array would be.
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(if self.is_new() { b"_\r\n" } else { b"*-1\r\n" });
    }

    pub fn bulk_or_null(&mut self, text: Option<&[u8]>) {
        match text {
            Some(text) => self.bulk(text),
            None => self.null(),
        }
    }

    pub fn float(&mut self, value: f64) {
        if self.is_new() {
            self.out.push(b',');
            write_float(value, &mut self.out);
            self.out.extend_from_slice(b"\r\n");
        } else {
            let mut text = Vec::with_capacity(24);
            write_float(value, &mut text);
            self.bulk(&text);
        }
    }

    /// A floating-point number that is already formatted.
    pub fn decimal(&mut self, text: &str) {
        if self.is_new() { self.line(b',', text.as_bytes()) } else { self.bulk(text.as_bytes()) }
    }

    pub fn array(&mut self, length: usize) {
        self.head(b'*', length as i64);
    }

    /// So many pairs, each a key and a value, follow.
    pub fn map(&mut self, pairs: usize) {
        if self.is_new() { self.head(b'%', pairs as i64) } else { self.array(pairs * 2) }
    }

    pub fn set(&mut self, length: usize) {
        self.head(if self.is_new() { b'~' } else { b'*' }, length as i64);
    }

    /// Something that nobody asked for.
    pub fn push(&mut self, length: usize) {
        self.head(if self.is_new() { b'>' } else { b'*' }, length as i64);
    }

    /// So many members with scores follow, each by [`Reply::pair`].
    pub fn pairs(&mut self, pairs: usize) {
        self.array(if self.is_new() { pairs } else { pairs * 2 });
    }

    pub fn pair(&mut self) {
        if self.is_new() {
            self.array(2);
        }
    }

    /// The reply to TIME, from milliseconds since 1970.
    pub fn time(&mut self, now: u64) {
        self.array(2);
        self.bulk_int((now / 1000) as i64);
        self.bulk_int((now % 1000 * 1000) as i64);
    }

    /// A text for people.
    pub fn verbatim(&mut self, text: &str) {
        if self.is_new() {
            self.head(b'=', text.len() as i64 + 4);
            self.out.extend_from_slice(b"txt:");
            self.out.extend_from_slice(text.as_bytes());
            self.out.extend_from_slice(b"\r\n");
        } else {
            self.bulk(text.as_bytes());
        }
    }
}

/// Appends a request, which has the form of an array reply.
pub fn write_request(out: &mut Vec<u8>, words: impl ExactSizeIterator<Item: AsRef<[u8]>>) {
    let mut request = Reply { out: std::mem::take(out), protocol: 2 };
    request.array(words.len());
    words.for_each(|word| request.bulk(word.as_ref()));
    *out = request.out;
}
