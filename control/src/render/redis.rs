//! The durable Redis of apps.

use rung_api::RedisInfo;

use super::databases::{primary, replicas};
use super::table::Table;
use super::text::bytes;

pub fn keyspaces(all: &[RedisInfo]) -> Table {
    let mut table =
        Table::new(&["APP", "KEYS", "MEMORY", "LIMIT", "LOG", "CLIENTS", "PRIMARY", "REPLICAS"]);
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned()).into();
    for RedisInfo { app, limit, usage, store } in all {
        let keys = usage.as_ref().map(|usage| match usage.loading {
            true => format!("{} (loading)", usage.keys),
            false => usage.keys.to_string(),
        });
        table.row(vec![
            app.as_str().into(),
            or_dash(keys),
            or_dash(usage.as_ref().map(|usage| bytes(usage.bytes))),
            bytes(*limit).into(),
            or_dash(usage.as_ref().map(|usage| bytes(usage.log_bytes))),
            or_dash(usage.as_ref().map(|usage| usage.clients.to_string())),
            store.as_ref().map_or_else(|| "-".into(), primary),
            or_dash(store.as_ref().map(replicas)),
        ]);
    }
    table
}
