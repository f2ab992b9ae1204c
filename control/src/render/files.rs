//! Buckets and their objects.

use rung_api::BucketInfo;

use super::databases::{primary, replicas};
use super::table::Table;
use super::text::bytes;

/// A key with its control characters and invisible characters written as escape sequences.
pub fn escape(key: &str) -> String {
    key.escape_debug().to_string().replace("\\'", "'").replace("\\\"", "\"")
}

/// One line of a listing. The columns have fixed widths, so that pages print as they arrive.
pub fn row(size: &str, modified: &str, key: &str) -> String {
    format!("{size:<8}  {modified:<20}  {}\n", escape(key))
}

/// For example `3 objects, 1.2 MB`.
pub fn amount(objects: u64, size: u64) -> String {
    format!("{objects} object{}, {}", if objects == 1 { "" } else { "s" }, bytes(size))
}

pub fn buckets(buckets: &[BucketInfo]) -> Table {
    let mut table = Table::new(&["BUCKET", "OBJECTS", "SIZE", "QUOTA", "PRIMARY", "REPLICAS"]);
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned()).into();
    for BucketInfo { app, quota, usage, store } in buckets {
        table.row(vec![
            app.as_str().into(),
            or_dash(usage.as_ref().map(|usage| usage.objects.to_string())),
            or_dash(usage.as_ref().map(|usage| bytes(usage.bytes))),
            or_dash(quota.map(bytes)),
            store.as_ref().map_or_else(|| "-".into(), primary),
            or_dash(store.as_ref().map(replicas)),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_cannot_control_the_terminal() {
        assert_eq!(escape("Zoë's \"写真\".jpg"), "Zoë's \"写真\".jpg");
        assert_eq!(escape("a\n\u{1b}[2J\u{202e}\\n"), r"a\n\u{1b}[2J\u{202e}\\n");
    }
}
