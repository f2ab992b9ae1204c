//! Shard keys of several columns.

use std::collections::BTreeSet;

use crate::sharded::Sharded;

const TABLE: &str =
    "CREATE TABLE events (tenant int, region text, n int, PRIMARY KEY (tenant, region, n))";
const KEY: &str = "COMMENT ON TABLE events IS 'shard key: tenant, region'";

#[test]
fn rows_are_placed_by_all_columns_of_the_key() {
    let rows = "INSERT INTO events SELECT 1, 'r' || n % 20, n FROM generate_series(1, 100) n";
    let sharded = Sharded::with_three_shards(&format!("{TABLE}; {KEY}; {rows}"));
    let shards = (0..20).map(|region| sharded.shard_of("events", &format!("1,r{region}")));
    assert_eq!(shards.collect::<BTreeSet<u16>>().len(), 3);
    let mut client = sharded.client();
    assert_eq!(client.value("SELECT count(*) FROM events WHERE tenant = 1"), "100");
    for region in 0..20 {
        let condition = format!("region = 'r{region}' AND tenant = 1");
        assert_eq!(client.value(&format!("SELECT count(*) FROM events WHERE {condition}")), "5");
    }
    assert_eq!(client.query("DELETE FROM events WHERE tenant = 1").unwrap_err(), "0A000");
}
