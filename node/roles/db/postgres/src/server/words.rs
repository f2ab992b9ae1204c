//! Splits SQL into words.

/// Whether the word is one of those that spaces separate in `list`.
pub fn is_any(word: &[u8], list: &str) -> bool {
    list.as_bytes().split(|byte| *byte == b' ').any(|it| it.eq_ignore_ascii_case(word))
}

/// The value of a string constant, with a space for each escape but a quote. Empty for other words.
pub fn literal(word: &[u8]) -> Vec<u8> {
    let (mut bytes, has_escapes) = match word {
        [b'\'', inner @ .., _] => (inner.iter(), false),
        [b'e' | b'E', b'\'', inner @ .., _] => (inner.iter(), true),
        [b'$', rest @ ..] => {
            let tag = memchr::memchr(b'$', rest).map_or(word.len(), |end| end + 2);
            return word.get(tag..word.len() - tag).unwrap_or_default().to_vec();
        }
        _ => return Vec::new(),
    };
    let next = || match *bytes.next()? {
        b'\'' => bytes.next().copied(),
        b'\\' if has_escapes => bytes.next().map(|it| if *it == b'\'' { *it } else { b' ' }),
        byte => Some(byte),
    };
    std::iter::from_fn(next).collect()
}

pub fn is(word: &[u8], expected: &str) -> bool {
    word.eq_ignore_ascii_case(expected.as_bytes())
}

pub fn unquoted(word: &[u8]) -> &[u8] {
    let inner = word.strip_prefix(b"\"").and_then(|word| word.strip_suffix(b"\""));
    inner.filter(|inner| !inner.is_empty()).unwrap_or(word)
}

/// The words of a text: names, numbers, what is between quotes, and single signs. Comments
/// and space are between them. They end with their statement.
#[derive(Clone)]
pub struct Words<'a> {
    pub text: &'a [u8],
    pub at: usize,
    /// The semicolon of the statement has been read.
    has_ended: bool,
}

impl<'a> Words<'a> {
    pub fn new(text: &'a [u8]) -> Self {
        Self { text, at: 0, has_ended: false }
    }

    /// Goes on with the next statement, and says where it begins.
    pub fn begin(&mut self) -> usize {
        self.has_ended = false;
        self.skip_space();
        self.at
    }

    fn rest(&self) -> &'a [u8] {
        // A text may end with a backslash, which takes what follows along.
        self.text.get(self.at..).unwrap_or_default()
    }

    pub fn is_at_end(&self) -> bool {
        self.at >= self.text.len()
    }

    /// Goes on until something begins with `end`, and behind that.
    fn skip_to(&mut self, from: usize, end: &[u8]) {
        let rest = self.rest().get(from..).unwrap_or_default();
        let found = rest.windows(end.len()).position(|part| part == end);
        self.at = found.map_or(self.text.len(), |found| self.at + from + found + end.len());
    }

    /// Block comments nest.
    fn skip_comment(&mut self) {
        let mut depth = 0_usize;
        loop {
            match self.rest() {
                [] => return,
                [b'/', b'*', ..] => (depth, self.at) = (depth + 1, self.at + 2),
                [b'*', b'/', ..] => (depth, self.at) = (depth - 1, self.at + 2),
                _ => self.at += 1,
            }
            if depth == 0 {
                return;
            }
        }
    }

    fn skip_space(&mut self) {
        loop {
            let rest = self.rest();
            match rest {
                [b'-', b'-', ..] => {
                    self.at +=
                        rest.iter().position(|it| b"\r\n".contains(it)).unwrap_or(rest.len());
                }
                [b'/', b'*', ..] => self.skip_comment(),
                [byte, ..] if byte.is_ascii_whitespace() => self.at += 1,
                _ => return,
            }
        }
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Reads the name after `SET` or `RESET`, and whether it is `LOCAL`.
    pub fn setting(&mut self) -> (Vec<u8>, bool) {
        let is_keyword = self.clone().nth(1).is_none_or(|it| it != b".");
        let is_local = is_keyword && !self.follows("session") && self.follows("local");
        let mut name = unquoted(self.next().unwrap_or_default()).to_vec();
        while name.len() <= 200 && self.follows(".") {
            name.push(b'.');
            name.extend(unquoted(self.next().unwrap_or_default()));
        }
        (name, is_local)
    }

    /// Whether this word is next, which is read then.
    pub fn follows(&mut self, expected: &str) -> bool {
        let mut next = self.clone();
        let follows = next.next().is_some_and(|word| is(word, expected));
        if follows {
            *self = next;
        }
        follows
    }
}

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        if self.has_ended {
            return None;
        }
        self.skip_space();
        let (begin, rest) = (self.at, self.rest());
        let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_' || *byte >= 128;
        match rest {
            [] => return None,
            [b';', ..] => {
                (self.at, self.has_ended) = (self.at + 1, true);
                return None;
            }
            [b'e' | b'E', b'\'', ..] => {
                self.at += 2;
                while let [byte, ..] = self.rest() {
                    self.at += if *byte == b'\\' { 2 } else { 1 };
                    if *byte == b'\'' {
                        if self.rest().first() != Some(&b'\'') {
                            break;
                        }
                        self.at += 1;
                    }
                }
                self.at = self.at.min(self.text.len());
            }
            [quote @ (b'\'' | b'"'), ..] => {
                // A doubled quote continues the word.
                while self.rest().first() == Some(quote) {
                    self.skip_to(1, &[*quote]);
                }
            }
            [b'$', ..] => {
                let tag = rest[1..].iter().position(|byte| !is_name(byte)).map_or(0, |it| it + 1);
                match rest.get(tag) {
                    Some(b'$') if tag > 0 => self.skip_to(tag + 1, &rest[..=tag]),
                    _ => self.at += 1,
                }
            }
            [byte, ..] if is_name(byte) => {
                let end = rest.iter().position(|byte| !is_name(byte) && *byte != b'$');
                self.at += end.unwrap_or(rest.len());
            }
            _ => self.at += 1,
        }
        Some(&self.text[begin..self.at])
    }
}
