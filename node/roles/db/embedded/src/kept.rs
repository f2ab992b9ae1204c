//! Answers of queries that say for how long they may be kept: `/* cache 60s */ SELECT ...`.
//!
//! An answer is given again only while the primary says that none of its tables was written
//! since it was read, so a program sees its own writes, and those of others at most a moment
//! later. The time in the comment bounds what no table tells, such as `now()`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use lru::LruCache;
use ring::digest::{Context, SHA256};
use rung_shard::{Token, Writes};

use crate::backend::{Answer, Call};
use crate::rows::Rows;
use crate::users::later;

/// What an answer takes besides its rows.
const OVERHEAD: usize = 512;

/// A statement with all that its answer depends on but the data.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Key([u8; 32]);

impl Key {
    /// For a request that is known by its bytes alone.
    pub fn of_parts(parts: &[&[u8]]) -> Self {
        let mut hash = Context::new(&SHA256);
        for part in parts {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        let mut key = [0; 32];
        key.copy_from_slice(hash.finish().as_ref());
        Self(key)
    }

    pub fn of(call: &Call) -> Self {
        let mut hash = Context::new(&SHA256);
        let mut add = |part: &[u8]| {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        };
        let context = &call.context;
        add(context.database.as_bytes());
        add(context.user.as_bytes());
        add(call.statement.text().as_bytes());
        add(format!("{:?}{:?}{:?}", call.types, call.formats, call.parameters.formats).as_bytes());
        for value in &call.parameters.values {
            // None has another length than any value.
            add(value.as_deref().unwrap_or_default());
            add(&[u8::from(value.is_some())]);
        }
        // Connections of one program have names of their own.
        let settings = context.settings.iter().filter(|(name, _)| *name != "application_name");
        for (name, value) in settings {
            add(name.as_bytes());
            add(value.as_bytes());
        }
        let mut key = [0; 32];
        key.copy_from_slice(hash.finish().as_ref());
        Self(key)
    }
}

/// An answer that was kept.
#[derive(Debug)]
pub struct Kept {
    tag: String,
    rows: Rows,
    count: u64,
    tables: Arc<[Arc<str>]>,
    read_at: Token,
}

impl Kept {
    /// Keeps a copy of an answer, if it is known what it depends on and is small.
    pub fn of(answer: &Answer) -> Option<Self> {
        let complete = &answer.complete;
        if !complete.effects.is_empty() || !complete.notices.is_empty() || complete.suspended {
            return None;
        }
        Some(Self {
            tag: complete.tag.clone(),
            count: complete.rows,
            rows: answer.rows.copied()?,
            tables: complete.tables.clone()?,
            read_at: answer.token?,
        })
    }

    /// Whether it is what the database would answer, by what is known of its writes.
    pub fn holds(&self, writes: &Writes) -> bool {
        writes.leave(self.read_at, &self.tables)
    }

    /// The answer again.
    pub fn answer(&self) -> Option<Answer> {
        let rows = self.rows.copied()?;
        Some(Answer {
            complete: rung_sql::Complete {
                tag: self.tag.clone(),
                rows: self.count,
                ..Default::default()
            },
            rows,
            description: None,
            token: None,
            writes: None,
        })
    }

    pub fn size(&self) -> usize {
        self.rows.length() as usize
    }
}

/// What is known of a database's writes, and since when that is so.
#[derive(Debug)]
pub struct News {
    pub writes: Writes,
    /// Before the primary was asked.
    pub asked: Instant,
}

impl News {
    /// Whether it is of this moment or a later one, and of all that somebody has seen.
    pub fn reaches(&self, moment: Instant, seen: Option<Token>) -> bool {
        let known = self.writes.seen;
        self.asked >= moment && seen.is_none_or(|seen| later(seen, known) == known)
    }
}

/// What is known of one database. Whoever has the lock asks for all.
pub type Place = Arc<tokio::sync::Mutex<Latest>>;

#[derive(Debug, Default)]
pub struct Latest {
    pub news: Option<Arc<News>>,
    /// When nobody answered.
    pub failed: Option<Instant>,
}

/// Answers that a node keeps, of either engine.
pub(crate) struct Answers<T> {
    most: usize,
    all: Mutex<All<T>>,
}

struct All<T> {
    kept: LruCache<Key, Entry<T>>,
    bytes: usize,
    /// Queries that are being executed to be kept: others wait for them.
    turns: HashMap<Key, Arc<tokio::sync::Mutex<()>>>,
}

struct Entry<T> {
    answer: Arc<T>,
    since: Instant,
    size: usize,
}

impl<T> Answers<T> {
    /// Keeps answers of so many bytes together.
    pub fn new(most: usize) -> Self {
        let all = All { kept: LruCache::unbounded(), bytes: 0, turns: HashMap::new() };
        Self { most, all: Mutex::new(all) }
    }

    fn all(&self) -> MutexGuard<'_, All<T>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The answer, if it was kept for no longer than it may be.
    pub fn get(&self, key: &Key, time: Duration) -> Option<Arc<T>> {
        let mut all = self.all();
        let kept = all.kept.get(key).filter(|kept| kept.since.elapsed() < time);
        kept.map(|kept| Arc::clone(&kept.answer))
    }

    /// Keeps an answer that was asked for at that time, and takes so many bytes.
    pub fn put(&self, key: Key, answer: T, since: Instant, size: usize) {
        let (mut all, size) = (self.all(), size + OVERHEAD);
        all.bytes += size;
        let entry = Entry { answer: Arc::new(answer), since, size };
        if let Some(before) = all.kept.put(key, entry) {
            all.bytes -= before.size;
        }
        while all.bytes > self.most
            && let Some((_, oldest)) = all.kept.pop_lru()
        {
            all.bytes -= oldest.size;
        }
    }

    /// Who has the lock executes the query.
    pub fn turn(&self, key: Key) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = self.all();
        if all.turns.len() >= 1024 {
            all.turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        }
        all.turns.entry(key).or_default().clone()
    }

    /// Bytes that are kept.
    pub fn bytes(&self) -> usize {
        self.all().bytes
    }
}

/// What is known of databases.
#[derive(Default)]
pub(crate) struct AllNews(Mutex<HashMap<String, Place>>);

impl AllNews {
    /// Where the news of a database are.
    pub fn place(&self, database: &str) -> Place {
        let mut places = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match places.get(database) {
            Some(place) => Arc::clone(place),
            None => places.entry(database.to_owned()).or_default().clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rung_proto::Generation;

    use super::*;
    use crate::rows::Spool;

    fn at(epoch: u64, sequence: u64) -> Token {
        Token { generation: Generation(1), shard: 0, epoch, sequence }
    }

    #[test]
    fn news_reach_as_far_as_they_were_asked_and_seen() {
        let asked = Instant::now();
        let writes = Writes { seen: at(2, 10), all: 0, tables: BTreeMap::new() };
        let news = News { writes, asked };
        assert!(news.reaches(asked, None) && news.reaches(asked, Some(at(2, 10))));
        assert!(!news.reaches(asked + Duration::from_millis(1), None));
        assert!(!news.reaches(asked, Some(at(2, 11))));
        assert!(!news.reaches(asked, Some(at(3, 4))));
    }

    #[test]
    fn the_oldest_answers_make_room() {
        let spool = Spool::new(std::env::temp_dir(), 1 << 20, 1 << 20);
        let kept = || {
            let mut rows = Rows::new(&spool);
            let _ = rows.push(b'D', &[&[7; 1000]]);
            Kept {
                tag: "SELECT 1".to_owned(),
                rows,
                count: 1,
                tables: Arc::new([]),
                read_at: at(1, 1),
            }
        };
        let answers = Answers::new(10_000);
        let put = |number, kept: Kept| {
            let size = kept.size();
            answers.put(Key([number; 32]), kept, Instant::now(), size);
        };
        for number in 0..20 {
            put(number, kept());
            put(number, kept());
            // The first one is asked for all the time.
            assert!(answers.get(&Key([0; 32]), Duration::MAX).is_some());
        }
        assert!(answers.bytes() <= 10_000 && answers.bytes() > 5_000);
        assert!(answers.get(&Key([1; 32]), Duration::MAX).is_none());
        assert!(answers.get(&Key([19; 32]), Duration::MAX).is_some());
        assert!(answers.get(&Key([19; 32]), Duration::ZERO).is_none());
    }
}
