//! Answers of queries that say for how long they may be kept: `/* cache 60s */ SELECT ...`.
//!
//! An answer is given again only while the primary says that none of its tables was written
//! since it was read, so a program sees its own writes, and those of others at most a moment
//! later. The time in the comment bounds what no table tells, such as `now()`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use rung_db_wire::Key;
use rung_shard::{Token, Writes};

use crate::backend::{Answer, Call};
use crate::rows::Rows;
use crate::users::later;

/// The cache key of a statement with its parameters and settings.
pub fn key_of(call: &Call) -> Key {
    let (context, text) = (&call.context, call.statement.text());
    let types = format!("{:?}{:?}{:?}", call.types, call.formats, call.parameters.formats);
    let mut parts = Vec::from([&*context.database, &context.user, text, &types].map(str::as_bytes));
    for value in &call.parameters.values {
        // The second part distinguishes NULL from an empty value.
        parts.extend(value.as_deref().map_or([&[][..], &[0]], |value| [value, &[1]]));
    }
    // Connections of one program have names of their own.
    let settings = context.settings.iter().filter(|(name, _)| *name != "application_name");
    parts.extend(settings.flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]));
    Key::of_parts(&parts)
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

/// What is known of databases.
#[derive(Default)]
pub(crate) struct AllNews(Mutex<HashMap<String, Place>>);

impl AllNews {
    /// Where the news of a database are.
    pub fn place(&self, database: &str) -> Place {
        let mut places = self.0.lock();
        match places.get(database) {
            Some(place) => Arc::clone(place),
            None => places.entry(database.to_owned()).or_default().clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use rung_proto::Generation;

    use super::*;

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
}
