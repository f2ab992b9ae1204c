//! Streams where Redis cannot be compared: generated IDs, and slots that move.

use crate::nodes::{Nodes, members};
use crate::support::{Client, Reply, await_blocked, eventually, server};

#[test]
fn generated_ids_ascend_from_the_clock() {
    let server = server();
    let mut client = Client::new(&server);
    let mut add = || {
        let Reply::Text(id) = client.ask("XADD log * a 1") else { panic!() };
        let (ms, seq) = id.split_once('-').unwrap();
        (ms.parse::<u64>().unwrap(), seq.parse::<u64>().unwrap())
    };
    let ids: Vec<_> = (0..50).map(|_| add()).collect();
    assert!(ids[0].0 > 1_700_000_000_000 && ids.is_sorted_by(|left, right| left < right));
    client.ask("XSETID log 99999999999999-18446744073709551615");
    assert_eq!(client.ask("XADD log * a 1"), Reply::text("100000000000000-0"));
}

#[test]
fn a_stream_moves_with_its_groups_and_its_blocked_consumer() {
    let nodes = Nodes::with_owner(2);
    let (mut client, mut consumer) = (nodes.client(0), nodes.client(0));
    client.ask("XGROUP CREATE jobs workers $ MKSTREAM");
    (1..=250).for_each(|id| _ = client.ask(&format!("XADD jobs {id} job {id}")));
    client.ask("XREADGROUP GROUP workers one STREAMS jobs >");
    client.ask("XDEL jobs 7");
    let before = client.ask("XINFO STREAM jobs FULL COUNT 0");
    consumer.say("XREADGROUP GROUP workers two BLOCK 0 STREAMS jobs >");
    await_blocked(&mut [nodes.client(1)], 1);
    nodes.tell(&members([(3, 2)]));
    nodes.await_handover();
    assert_eq!(client.ask("XINFO STREAM jobs FULL COUNT 0"), before);
    client.ask("XADD jobs 251 job 251");
    assert!(format!("{:?}", consumer.hear()).contains("251-0"));
}

#[test]
fn a_blocked_xread_keeps_its_position_when_the_stream_moves() {
    let nodes = Nodes::with_owner(2);
    nodes.client(1).ask("XADD log 1 old 1");
    // One reader is on another node, and one on the owner.
    let mut readers = [nodes.client(0), nodes.client(1)];
    readers.iter_mut().for_each(|reader| reader.say("XREAD BLOCK 0 STREAMS log $"));
    await_blocked(&mut [nodes.client(1)], 2);
    // The entry is on its way before the readers can block again.
    let change = nodes.change(&members([(3, 2)]));
    let mut writer = nodes.client(2);
    nodes.apply(2, &change);
    writer.say("XADD log 2 new 1");
    nodes.apply(1, &change);
    nodes.apply(0, &change);
    assert_eq!(writer.hear(), Reply::text("2-0"));
    for mut reader in readers {
        let entries = format!("{:?}", reader.hear());
        assert!(entries.contains("2-0") && !entries.contains("1-0"), "{entries}");
    }
}

#[test]
fn a_restarted_node_learns_the_setting_of_keyspace_events() {
    let nodes = Nodes::with_owner(2);
    nodes.stop_node(2);
    assert_eq!(nodes.client(0).ask("CONFIG SET notify-keyspace-events Ex"), Reply::text("OK"));
    nodes.start_node(2, &nodes.change(&members([(2, 1)])));
    let (mut client, expected) = (nodes.client(2), Reply::texts(&["notify-keyspace-events", "xE"]));
    eventually("it is announced", || client.ask("CONFIG GET notify-keyspace-events") == expected);
}
