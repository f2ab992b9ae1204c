//! Which shard keys take most time: one statement in a few is looked at, and what was long ago
//! counts less and less.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// One in so many statements is looked at, by chance.
pub(crate) const ONE_IN: u8 = 8;
/// After that time something counts half.
const HALF: Duration = Duration::from_secs(300);
/// Keys that are kept apart, all databases together.
const MOST: usize = 2000;

/// A key, and the table of the last statement that named it.
#[derive(Clone, PartialEq, Debug)]
pub struct HotKey {
    pub table: String,
    pub key: String,
    /// Time that its statements took lately, in milliseconds.
    pub spent_ms: f64,
}

#[derive(Debug, Default)]
struct Warm {
    /// By database and key.
    keys: HashMap<(String, String), HotKey>,
    /// Those of all keys of a database.
    all: HashMap<String, f64>,
    cooled: Option<Instant>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Heat(Mutex<Warm>);

impl Heat {
    /// A statement that was looked at took so long.
    pub(crate) fn add(&self, database: &str, table: String, key: String, took: Duration) {
        let spent_ms = took.as_secs_f64() * 1e3 * f64::from(ONE_IN);
        let mut warm = self.0.lock();
        warm.cool(Instant::now());
        *warm.all.entry(database.to_owned()).or_default() += spent_ms;
        if warm.keys.len() >= MOST {
            warm.forget_coldest();
        }
        let place = (database.to_owned(), key.clone());
        let known = warm.keys.entry(place).or_insert(HotKey { table, key, spent_ms: 0.0 });
        known.spent_ms += spent_ms;
    }

    /// The hottest keys of a database, at most so many, and the time of all of them.
    pub fn of(&self, database: &str, most: usize) -> (Vec<HotKey>, f64) {
        let mut warm = self.0.lock();
        warm.cool(Instant::now());
        let keys = warm.keys.iter().filter(|((of, _), _)| of == database);
        let mut keys: Vec<HotKey> = keys.map(|(_, key)| key.clone()).collect();
        keys.sort_by(|a, b| b.spent_ms.total_cmp(&a.spent_ms).then_with(|| a.key.cmp(&b.key)));
        keys.truncate(most);
        (keys, warm.all.get(database).copied().unwrap_or(0.0))
    }
}

impl Warm {
    fn cool(&mut self, now: Instant) {
        let passed = now.duration_since(*self.cooled.get_or_insert(now));
        if passed < HALF / 100 {
            return;
        }
        let left = (-passed.as_secs_f64() / HALF.as_secs_f64()).exp2();
        self.keys.values_mut().for_each(|key| key.spent_ms *= left);
        self.all.values_mut().for_each(|all| *all *= left);
        self.all.retain(|_, all| *all > 1.0);
        self.cooled = Some(now);
    }

    /// Half of them go.
    fn forget_coldest(&mut self) {
        let mut spent: Vec<f64> = self.keys.values().map(|key| key.spent_ms).collect();
        let middle = spent.len() / 2;
        let limit = *spent.select_nth_unstable_by(middle, f64::total_cmp).1;
        self.keys.retain(|_, key| key.spent_ms > limit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_that_take_most_time_are_kept_and_cool_down() {
        let heat = Heat::default();
        let add = |database: &str, key: usize, took: u64| {
            let took = Duration::from_millis(took);
            heat.add(database, "orders".to_owned(), key.to_string(), took);
        };
        for round in 0..10_000 {
            add("shop", round % 10, 3 + round as u64 % 2 * 4);
            add("shop", 100 + round, 1);
        }
        add("other", 1, 9);
        let (keys, all) = heat.of("shop", 3);
        let names: Vec<&str> = keys.iter().map(|key| key.key.as_str()).collect();
        assert_eq!(names, ["1", "3", "5"]);
        let share = keys[0].spent_ms / all;
        assert!((0.1..0.13).contains(&share), "{share}");

        let mut warm = heat.0.lock();
        let later = warm.cooled.unwrap() + HALF;
        warm.cool(later);
        assert!((0.49..0.51).contains(&(warm.all["shop"] / all)));
        assert_eq!(heat_of(&warm, "1"), keys[0].spent_ms / 2.0);
    }

    fn heat_of(warm: &Warm, key: &str) -> f64 {
        warm.keys[&("shop".to_owned(), key.to_owned())].spent_ms
    }
}
