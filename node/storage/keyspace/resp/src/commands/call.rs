//! One command with everything that it may look at and change.

use rung_cache::{Key, Store};

use crate::commands::Counts;
use crate::protocol::{Args, Refusal, Reply, is, number};

/// The part of a sharded key space that one store holds.
pub trait Partition: Send + Sync {
    fn is_here(&self, key: &[u8]) -> bool;
    fn is_all_here(&self) -> bool;
    /// Whether the other nodes report their subscribers, and hand scripts over with their keys.
    fn is_coordinated(&self) -> bool;
    /// The position in this store at which a SCAN cursor continues.
    fn scan_position(&self, cursor: u64) -> u64;
    /// The SCAN cursor for a position in this store, or for its end.
    fn scan_cursor(&self, position: Option<u32>) -> u64;
}

/// See the [module](self).
pub struct Call<'a> {
    pub store: &'a mut Store,
    pub counts: &'a mut Counts,
    pub partition: Option<&'a dyn Partition>,
    pub args: Args<'a>,
    pub reply: &'a mut Reply,
    /// The number of the client's database.
    pub database: u8,
}

impl<'a> Call<'a> {
    /// The word with that number. The table of commands says how many there are at least.
    #[inline]
    pub fn arg(&self, number: usize) -> &'a [u8] {
        self.args.at(number)
    }

    #[inline]
    pub fn key(&self, number: usize) -> Key<'a> {
        Key::new(self.database, self.args.at(number))
    }

    pub fn key_of(&self, name: &'a [u8]) -> Key<'a> {
        Key::new(self.database, name)
    }

    /// The same call with other arguments, for a command that is implemented by another one.
    pub fn with_args<'b>(&'b mut self, args: Args<'b>) -> Call<'b> {
        Call { store: self.store, counts: self.counts, args, reply: self.reply, ..*self }
    }

    pub fn integer(&self, number: usize) -> Result<i64, Refusal> {
        number::integer(self.arg(number)).ok_or(Refusal::NotAnInteger)
    }

    /// A number that is not negative.
    pub fn positive(&self, number: usize) -> Result<usize, Refusal> {
        let value = number::integer(self.arg(number)).and_then(|it| usize::try_from(it).ok());
        value.ok_or(Refusal::NotPositive)
    }

    pub fn float(&self, number: usize) -> Result<f64, Refusal> {
        number::float(self.arg(number)).ok_or(Refusal::NotAFloat)
    }

    /// The name of the command, as errors have it.
    pub fn name(&self) -> String {
        String::from_utf8_lossy(self.arg(0)).to_ascii_lowercase()
    }

    /// Options from a word on.
    pub fn options(&self, from: usize) -> Options<'a> {
        Options { args: self.args, next: from }
    }

    /// How long a blocking command waits at most, in milliseconds; 0 for ever.
    pub fn timeout(&self, number: usize) -> Result<u64, Refusal> {
        let no_timeout = Refusal::text("ERR timeout is not a float or out of range");
        let seconds = number::float(self.arg(number)).ok_or(no_timeout)?;
        if seconds < 0.0 {
            return Err(Refusal::text("ERR timeout is negative"));
        }
        if seconds * 1000.0 > i64::MAX as f64 {
            return Err(Refusal::text("ERR timeout is out of range"));
        }
        // What is less than a millisecond is not for ever.
        Ok((seconds * 1000.0).ceil() as u64)
    }
}

/// Reads the words of a command one after the other.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    args: Args<'a>,
    next: usize,
}

impl<'a> Options<'a> {
    pub fn next(&mut self) -> Option<&'a [u8]> {
        let word = self.args.get(self.next)?;
        self.next += 1;
        Some(word)
    }

    /// Takes the next word if it is that one.
    pub fn take(&mut self, word: &str) -> bool {
        let is_next = self.args.get(self.next).is_some_and(|it| is(it, word));
        self.next += usize::from(is_next);
        is_next
    }

    pub fn is_done(&self) -> bool {
        self.next >= self.args.len()
    }

    pub fn left(&self) -> usize {
        self.args.len().saturating_sub(self.next)
    }

    /// The value of an option.
    pub fn value(&mut self) -> Result<&'a [u8], Refusal> {
        self.next().ok_or(Refusal::Syntax)
    }

    pub fn integer(&mut self) -> Result<i64, Refusal> {
        number::integer(self.value()?).ok_or(Refusal::NotAnInteger)
    }

    /// A number that is not negative, or the error that says so.
    pub fn positive(&mut self, error: &'static str) -> Result<usize, Refusal> {
        let value = number::integer(self.value()?).and_then(|it| usize::try_from(it).ok());
        value.ok_or(Refusal::text(error))
    }

    /// Nothing may follow.
    pub fn end(&self) -> Result<(), Refusal> {
        if self.is_done() { Ok(()) } else { Err(Refusal::Syntax) }
    }
}

/// The part of something with a length that a first and a last index mean; from the end, if
/// they are negative.
pub fn range(first: i64, last: i64, length: usize) -> std::ops::Range<usize> {
    let length = length as i64;
    let from_end = |index: i64| if index < 0 { index.saturating_add(length) } else { index };
    let start = from_end(first).max(0);
    let end = from_end(last).min(length - 1) + 1;
    if start >= end { 0..0 } else { start as usize..end as usize }
}

/// The same for texts, where Redis takes an end that lies before the first byte for it.
pub fn text_range(first: i64, last: i64, length: usize) -> std::ops::Range<usize> {
    let last = if last < 0 { last.saturating_add(length as i64).max(0) } else { last };
    range(first, last, length)
}

/// Whether both ends are counted from the end, and in the wrong order.
pub fn is_backwards(first: i64, last: i64) -> bool {
    first < 0 && last < 0 && first > last
}
