//! The log positions that each user has seen.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rung_shard::Token;

/// A user, with what its connections to this node have seen.
#[derive(Debug)]
pub struct User {
    pub name: String,
    marks: Mutex<HashMap<String, Arc<Mark>>>,
}

impl User {
    /// What this user has seen of a database.
    pub fn mark(&self, database: &str) -> Arc<Mark> {
        self.marks.lock().entry(database.to_owned()).or_default().clone()
    }

    /// What this user has seen of a database's other shards than the first.
    pub fn seen_of_others(&self, database: &str) -> Vec<Token> {
        let marks = self.marks.lock();
        let others = marks.iter().filter(|(name, _)| {
            name.strip_prefix(database).is_some_and(|rest| rest.starts_with('/'))
        });
        let mut seen: Vec<Token> = others.filter_map(|(_, mark)| mark.get()).collect();
        seen.sort_by_key(|token| token.shard);
        seen
    }
}

/// The highest position that any connection of a user has seen through this node.
/// Reads at the level `session` are at least as fresh, so an app reads its own
/// writes through pools and through both of its URLs.
#[derive(Debug, Default)]
pub struct Mark {
    seen: Mutex<Option<Token>>,
    pub(crate) outage: Arc<crate::backend::fallback::Outage>,
}

impl Mark {
    pub fn get(&self) -> Option<Token> {
        *self.seen.lock()
    }

    /// The later one of what was seen and `given`. One that was given and is of an
    /// earlier generation stays what it is, so that whoever gave it is told.
    pub fn highest(&self, given: Option<Token>) -> Option<Token> {
        match (self.get(), given) {
            (Some(seen), Some(given)) if given.generation < seen.generation => Some(given),
            (Some(seen), Some(given)) => Some(later(seen, given)),
            (seen, given) => seen.or(given),
        }
    }

    /// What was seen says nothing any more.
    pub fn forget(&self) {
        *self.seen.lock() = None;
    }

    /// Takes a position that was seen. One of a newer generation replaces any other.
    pub fn observe(&self, token: Token) {
        let mut seen = self.seen.lock();
        *seen = Some(seen.map_or(token, |seen| later(seen, token)));
    }
}

/// The later one of two positions.
pub fn later(one: Token, other: Token) -> Token {
    let order = |token: Token| (token.generation, token.epoch, token.sequence);
    if order(other) > order(one) { other } else { one }
}

/// The users by name.
#[derive(Debug, Default)]
pub struct Users(Mutex<HashMap<String, Arc<User>>>);

impl Users {
    pub fn get(&self, name: &str) -> Arc<User> {
        let new = || Arc::new(User { name: name.to_owned(), marks: Mutex::default() });
        Arc::clone(self.0.lock().entry(name.to_owned()).or_insert_with(new))
    }

    /// Forgets the users that no longer exist.
    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.0.lock().retain(|name, _| exists(name));
    }
}

#[cfg(test)]
mod tests {
    use rung_proto::Generation;

    use super::*;

    #[test]
    fn what_a_user_has_seen_only_grows_and_outlives_a_change_of_users() {
        let token = |generation, epoch, sequence| Token {
            generation: Generation(generation),
            shard: 0,
            epoch,
            sequence,
        };
        let users = Users::default();
        let mark = users.get("app").mark("app");
        mark.observe(token(1, 5, 10));
        mark.observe(token(1, 4, 11));
        assert_eq!(mark.get(), Some(token(1, 5, 10)));
        users.retain(|name| name == "app");
        assert_eq!(users.get("app").mark("app").get(), Some(token(1, 5, 10)));
        let mark = users.get("app").mark("app");
        mark.observe(token(2, 1, 1));
        assert_eq!(mark.get(), Some(token(2, 1, 1)));

        // Of a database that is spread, each shard has its own.
        let user = users.get("app");
        let of = |shard, sequence| Token { shard, ..token(1, 1, sequence) };
        for (name, token) in [("app/3", of(3, 7)), ("app/1", of(1, 9)), ("apple/2", of(2, 5))] {
            user.mark(name).observe(token);
        }
        assert_eq!(user.seen_of_others("app"), [of(1, 9), of(3, 7)]);
        users.retain(|_| false);
        assert_eq!(users.get("app").mark("app").get(), None);
    }
}
