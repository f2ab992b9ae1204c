//! Reads requests: arrays of texts, or words on a line.

/// Words of a request, by where they are in a buffer.
pub type Span = (u32, u32);

/// The most words of a request, and the most bytes of one, as in Redis.
const MOST_WORDS: i64 = 1024 * 1024;
const LONGEST_WORD: i64 = 512 * 1024 * 1024;
/// The same for clients that have not said who they are.
const MOST_WORDS_OF_STRANGERS: i64 = 10;
const LONGEST_WORD_OF_STRANGERS: i64 = 16 * 1024;
/// The longest line with words or a length.
const LONGEST_LINE: usize = 64 * 1024;

/// The words of a request; the first one is the command.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    buffer: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    pub fn new(buffer: &'a [u8], spans: &'a [Span]) -> Self {
        Self { buffer, spans }
    }

    pub fn len(self) -> usize {
        self.spans.len()
    }

    pub fn is_empty(self) -> bool {
        self.spans.is_empty()
    }

    /// The word with that number. There must be one, as commands look at their number first.
    #[inline]
    pub fn at(self, number: usize) -> &'a [u8] {
        let (start, end) = self.spans[number];
        &self.buffer[start as usize..end as usize]
    }

    pub fn get(self, number: usize) -> Option<&'a [u8]> {
        (number < self.spans.len()).then(|| self.at(number))
    }

    /// About how long the request is.
    pub fn bytes(self) -> usize {
        let (Some(first), Some(last)) = (self.spans.first(), self.spans.last()) else { return 0 };
        (last.1 - first.0) as usize
    }

    /// The words from that number on.
    pub fn from(self, number: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        let spans = self.spans.get(number..).unwrap_or_default();
        spans.iter().map(move |&(start, end)| &self.buffer[start as usize..end as usize])
    }

    pub fn to_owned(self) -> OwnArgs {
        OwnArgs::of(self.from(0))
    }
}

/// The words of a request by themselves.
#[derive(Clone, Default)]
pub struct OwnArgs {
    buffer: Vec<u8>,
    spans: Vec<Span>,
}

impl OwnArgs {
    pub fn of(words: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        let mut args = Self::default();
        words.into_iter().for_each(|word| args.push(word.as_ref()));
        args
    }

    pub fn push(&mut self, word: &[u8]) {
        let start = self.buffer.len() as u32;
        self.buffer.extend_from_slice(word);
        self.spans.push((start, self.buffer.len() as u32));
    }

    pub fn args(&self) -> Args<'_> {
        Args { buffer: &self.buffer, spans: &self.spans }
    }

    pub fn bytes(&self) -> usize {
        self.buffer.len() + self.spans.len() * size_of::<Span>()
    }
}

/// Whether two words are the same, but for capitals.
pub fn is(word: &[u8], other: &str) -> bool {
    word.eq_ignore_ascii_case(other.as_bytes())
}

/// Whether a word is one of these.
pub fn one_of(word: &[u8], words: &[&str]) -> bool {
    words.iter().any(|it| is(word, it))
}

/// What is wrong with a request; the connection ends after it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("Protocol error: {0}")]
pub struct ProtocolError(pub String);

fn wrong(what: &str) -> ProtocolError {
    ProtocolError(what.to_owned())
}

/// What has come so far of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// It ends there; its words are in the spans. There may be none.
    Whole(usize),
    /// It is not worth looking again before there are so many bytes.
    Needs(usize),
}

/// Reads the request that begins at `start`.
///
/// # Errors
/// When it is none.
pub fn parse(
    buffer: &[u8],
    start: usize,
    is_stranger: bool,
    spans: &mut Vec<Span>,
) -> Result<Progress, ProtocolError> {
    spans.clear();
    match buffer.get(start) {
        None => Ok(Progress::Needs(start + 1)),
        Some(b'*') => parse_array(buffer, start + 1, is_stranger, spans),
        Some(_) => parse_line(buffer, start, spans),
    }
}

fn parse_array(
    buffer: &[u8],
    start: usize,
    is_stranger: bool,
    spans: &mut Vec<Span>,
) -> Result<Progress, ProtocolError> {
    let Some((count, mut at)) = length(buffer, start, "too big mbulk count string")? else {
        return Ok(Progress::Needs(buffer.len() + 1));
    };
    let count = count.filter(|count| *count <= MOST_WORDS);
    let count = count.ok_or_else(|| wrong("invalid multibulk length"))?;
    if is_stranger && count > MOST_WORDS_OF_STRANGERS {
        return Err(wrong("unauthenticated multibulk length"));
    }
    for _ in 0..count.max(0) {
        match buffer.get(at) {
            None => return Ok(Progress::Needs(at + 4)),
            Some(b'$') => {}
            Some(other) => {
                return Err(ProtocolError(format!("expected '$', got '{}'", *other as char)));
            }
        }
        let Some((length, begins)) = length(buffer, at + 1, "too big bulk count string")? else {
            return Ok(Progress::Needs(buffer.len() + 1));
        };
        let length = length.filter(|length| (0..=LONGEST_WORD).contains(length));
        let length = length.ok_or_else(|| wrong("invalid bulk length"))?;
        if is_stranger && length > LONGEST_WORD_OF_STRANGERS {
            return Err(wrong("unauthenticated bulk length"));
        }
        let ends = begins + length as usize;
        if buffer.len() < ends + 2 {
            return Ok(Progress::Needs(ends + 2));
        }
        let too_long = || wrong("the request is too long");
        let end = u32::try_from(ends).map_err(|_| too_long())?;
        spans.push((begins as u32, end));
        at = ends + 2;
    }
    Ok(Progress::Whole(at))
}

/// A number up to the end of its line, and where the next line begins. Without a number there
/// is something else.
#[inline]
fn length(
    buffer: &[u8],
    start: usize,
    too_long: &str,
) -> Result<Option<(Option<i64>, usize)>, ProtocolError> {
    let line = &buffer[start..];
    let mut value = 0_i64;
    for (at, byte) in line.iter().enumerate().take(20) {
        match byte {
            b'0'..=b'9' => {
                value = value.saturating_mul(10).saturating_add(i64::from(byte - b'0'));
            }
            b'\r' if at > 0 => {
                return Ok((line.len() > at + 1).then_some((Some(value), start + at + 2)));
            }
            _ => break,
        }
    }
    let Some(end) = line.iter().take(LONGEST_LINE).position(|byte| *byte == b'\r') else {
        return if line.len() >= LONGEST_LINE { Err(wrong(too_long)) } else { Ok(None) };
    };
    if line.len() < end + 2 {
        return Ok(None);
    }
    Ok(Some((super::number::integer(&line[..end]), start + end + 2)))
}

/// Words between spaces, in quotes if need be.
fn parse_line(
    buffer: &[u8],
    start: usize,
    spans: &mut Vec<Span>,
) -> Result<Progress, ProtocolError> {
    let line = &buffer[start..];
    let Some(end) = line.iter().take(LONGEST_LINE).position(|byte| *byte == b'\n') else {
        let is_long = line.len() >= LONGEST_LINE;
        let too_long = || wrong("too big inline request");
        return if is_long { Err(too_long()) } else { Ok(Progress::Needs(buffer.len() + 1)) };
    };
    let mut at = 0;
    while at < end {
        if line[at].is_ascii_whitespace() || line[at] == 0 {
            at += 1;
            continue;
        }
        let (from, to, next) =
            word(&line[..end], at).ok_or_else(|| wrong("unbalanced quotes in request"))?;
        spans.push(((start + from) as u32, (start + to) as u32));
        at = next;
    }
    Ok(Progress::Whole(start + end + 1))
}

/// Where the word at `at` begins and ends, and where to go on. What stands in quotes is taken
/// as it is: nobody writes lines by hand but to try something.
fn word(line: &[u8], at: usize) -> Option<(usize, usize, usize)> {
    let quote = line[at];
    if quote != b'"' && quote != b'\'' {
        let length = line[at..].iter().position(u8::is_ascii_whitespace);
        let end = length.map_or(line.len(), |length| at + length);
        return Some((at, end, end));
    }
    let length = line[at + 1..].iter().position(|byte| *byte == quote)?;
    let end = at + 1 + length;
    let is_closed = line.get(end + 1).is_none_or(u8::is_ascii_whitespace);
    is_closed.then_some((at + 1, end, end + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Result<Option<Vec<String>>, ProtocolError> {
        let mut spans = Vec::new();
        Ok(match parse(text.as_bytes(), 0, false, &mut spans)? {
            Progress::Needs(_) => None,
            Progress::Whole(end) => {
                assert!(end <= text.len());
                let args = Args::new(text.as_bytes(), &spans);
                Some(args.from(0).map(|it| String::from_utf8(it.to_vec()).unwrap()).collect())
            }
        })
    }

    #[test]
    fn requests_are_read_when_all_of_them_is_there() {
        let whole = "*2\r\n$3\r\nGET\r\n$5\r\na\r\nbc\r\n";
        for end in 0..whole.len() {
            assert_eq!(words(&whole[..end]), Ok(None), "{end}");
        }
        assert_eq!(words(whole).unwrap().unwrap(), ["GET", "a\r\nbc"]);
        assert_eq!(words(" set  a 'b c' \"\"\r\n").unwrap().unwrap(), ["set", "a", "b c", ""]);
        assert_eq!(words("*0\r\n").unwrap().unwrap(), [""; 0]);
        assert_eq!(words("*-1\r\n").unwrap().unwrap(), [""; 0]);
    }

    #[test]
    fn what_is_no_request_is_refused_in_the_words_of_redis() {
        for (text, error) in [
            ("*x\r\n", "invalid multibulk length"),
            ("*2000000\r\n", "invalid multibulk length"),
            ("*1\r\n:3\r\n", "expected '$', got ':'"),
            ("*1\r\n$-1\r\n", "invalid bulk length"),
            ("*1\r\n$x\r\n", "invalid bulk length"),
            ("get 'a\r\n", "unbalanced quotes in request"),
        ] {
            assert_eq!(words(text).unwrap_err().0, error, "{text:?}");
        }
    }
}
