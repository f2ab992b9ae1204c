//! Caches.

use rung_api::soft::CacheStatus;
use rung_api::{CacheOverview, CacheTop, CacheTopKey};

use super::table::Table;
use super::text::bytes;

/// The part of requests that found something.
fn hits(cache: &CacheStatus) -> String {
    match cache.hits + cache.misses {
        0 => "-".to_owned(),
        all => format!("{}%", cache.hits * 100 / all),
    }
}

/// A row for each app on each node; one for a node on which none has anything.
pub fn nodes(overview: &CacheOverview) -> Table {
    let headings = ["NODE", "DC", "SLOTS", "APP", "KEYS", "MEMORY", "OF", "HITS", "EVICTED"];
    let mut table = Table::new(&headings);
    for node in &overview.nodes {
        let begins = [node.node.clone(), node.dc.clone(), node.slots.to_string()];
        let rows = node.apps.iter().map(|cache| {
            let memory = [bytes(cache.bytes), bytes(cache.limit)];
            let [taken, limit] = memory;
            let (keys, evicted) = (cache.keys.to_string(), cache.evicted.to_string());
            [cache.app.clone(), keys, taken, limit, hits(cache), evicted]
        });
        let mut rows: Vec<[String; 6]> = rows.collect();
        if rows.is_empty() {
            rows.push(std::array::from_fn(|_| "-".to_owned()));
        }
        for row in rows {
            table.row(begins.iter().cloned().chain(row).map(Into::into).collect());
        }
    }
    table
}

/// The keys that are used most, and the largest.
pub fn top(top: &CacheTop) -> [Table; 2] {
    let row = |key: &CacheTopKey| {
        let share = key.commands * 100 / top.commands.max(1);
        let each = key.commands / top.seconds.max(1);
        let size = if key.bytes == 0 { "-".to_owned() } else { bytes(key.bytes) };
        (key.key.clone(), key.database.to_string(), each.to_string(), format!("{share}%"), size)
    };
    let mut used = Table::new(&["USED MOST", "DB", "PER SECOND", "SHARE", "SIZE"]);
    for (key, database, each, share, size) in top.used.iter().map(row) {
        used.row([key, database, each, share, size].map(Into::into).into());
    }
    let mut largest = Table::new(&["LARGEST", "DB", "SIZE"]);
    for (key, database, _, _, size) in top.largest.iter().map(row) {
        largest.row([key, database, size].map(Into::into).into());
    }
    [used, largest]
}

#[cfg(test)]
mod tests {
    use rung_api::CacheNode;

    use super::*;

    #[test]
    fn a_cache_shows_how_much_it_is_of_use() {
        let cache = CacheStatus {
            app: "photos".into(),
            keys: 12,
            bytes: 2 << 20,
            limit: 64 << 20,
            hits: 3,
            misses: 1,
            ..CacheStatus::default()
        };
        let node = |apps| CacheNode { node: "n1".into(), dc: "east".into(), slots: 8192, apps };
        let overview = CacheOverview { nodes: vec![node(vec![cache]), node(vec![])] };
        let text = nodes(&overview).render(None, false);
        let rows: Vec<&str> = text.lines().collect();
        assert!(rows[1].contains("photos") && rows[1].contains("75%"), "{text}");
        assert_eq!(rows.len(), 3);
    }
}
