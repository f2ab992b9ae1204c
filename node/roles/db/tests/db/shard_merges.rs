//! Statements and transactions that are in progress when the last merge finishes.

use std::collections::BTreeMap;
use std::sync::Arc;

use rung_shard::Directory;
use rung_sql::sharding::SlotSet;

use crate::client::Client;
use crate::cluster::eventually;
use crate::shard_copy::copy;
use crate::sharded::Sharded;

/// Moves all rows of two shards to shard 0. Also returns a key that was on shard 1, and the
/// directory from before the move.
fn emptied_shard() -> (Sharded, i32, Arc<Directory>) {
    let setup = "CREATE TABLE items (id int, n int, PRIMARY KEY (id, n));
        COMMENT ON TABLE items IS 'shard key: id';
        INSERT INTO items SELECT id, 0 FROM generate_series(1, 20) AS id";
    let sharded = Sharded::new(setup, 2);
    let id = (1..=20).find(|id| sharded.shard_of("items", &id.to_string()) == 1).unwrap();
    let before = Arc::clone(&sharded.cluster.nodes[0].directory.borrow());
    sharded.move_slots(&BTreeMap::from([(0, SlotSet::all()), (1, SlotSet::default())]));
    (sharded, id, before)
}

fn change_directory(sharded: &Sharded, change: impl FnOnce(&mut Directory)) {
    sharded.cluster.nodes[0].directory.send_modify(|directory| change(Arc::make_mut(directory)));
}

fn finish_merge(directory: &mut Directory) {
    directory.databases.remove("app/1");
    directory.databases.get_mut("app").unwrap().slots.clear();
}

/// Runs a statement that a stale directory sends to shard 1, which is deleted while the statement
/// waits for its primary. Returns the key's count of rows and sum afterwards.
fn across_the_merge(statement: impl FnOnce(&mut Client, i32) + Send) -> String {
    let (sharded, id, stale) = emptied_shard();
    let mut client = sharded.client();
    change_directory(&sharded, |directory| {
        directory.clone_from(&stale);
        let place = directory.databases.get_mut("app/1").unwrap().shards.get_mut(&0).unwrap();
        (place.primary, place.local, place.copies) = (None, None, Vec::new());
    });
    let waits = || sharded.cluster.nodes[0].server().statistics().counters().waited_for_primary;
    let before = waits();
    std::thread::scope(|scope| {
        scope.spawn(|| statement(&mut client, id));
        eventually("the statement waits for shard 1", || waits() > before);
        change_directory(&sharded, finish_merge);
    });
    client.value(&format!("SELECT count(*) || ' ' || sum(n) FROM items WHERE id = {id}"))
}

#[test]
fn a_read_follows_its_row() {
    let read = |client: &mut Client, id| {
        assert_eq!(client.value(&format!("SELECT n FROM items WHERE id = {id}")), "0");
    };
    assert_eq!(across_the_merge(read), "1 0");
}

#[test]
fn a_write_follows_its_row_and_is_applied_once() {
    let write = |client: &mut Client, id| {
        client.run(&format!("UPDATE items SET n = n + 1 WHERE id = {id}"));
    };
    assert_eq!(across_the_merge(write), "1 1");
}

#[test]
fn a_copy_follows_its_rows() {
    let load = |client: &mut Client, id| {
        let row = format!("{id}\t5\n");
        assert_eq!(copy(client, "COPY items FROM STDIN", row.as_bytes()).unwrap(), "COPY 1");
    };
    assert_eq!(across_the_merge(load), "2 5");
}

#[test]
fn a_read_of_all_shards_does_not_wait_for_an_empty_one() {
    let (sharded, ..) = emptied_shard();
    change_directory(&sharded, |directory| {
        let place = directory.databases.get_mut("app/1").unwrap().shards.get_mut(&0).unwrap();
        (place.primary, place.local, place.copies) = (None, None, Vec::new());
    });
    let waits = || sharded.cluster.nodes[0].server().statistics().counters().waited_for_primary;
    let (mut client, before) = (sharded.client(), waits());
    assert_eq!(client.value("SELECT count(*) FROM items"), "20");
    assert_eq!(waits(), before);
}

#[test]
fn a_transaction_on_the_remaining_shard_continues() {
    let (sharded, id, _) = emptied_shard();
    let mut client = sharded.client();
    let update = format!("UPDATE items SET n = n + 1 WHERE id = {id}");
    client.run("BEGIN");
    client.run(&update);
    change_directory(&sharded, finish_merge);
    client.run(&update);
    client.run("COMMIT");
    assert_eq!(client.value(&format!("SELECT n FROM items WHERE id = {id}")), "2");
}
