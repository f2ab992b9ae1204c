//! One node whose database `app` can be split into shards.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use rung_consensus::GroupConfig;
use rung_db::{Operator, ShardKeeper};
use rung_proto::GroupId;
use rung_shard::{Copy, CopyState, Database, Directory, First, Shard, ShardConfig, ShardPlace};
use rung_sql::sharding::{SLOTS, SlotSet};

use crate::client::Client;
use crate::cluster::{Cluster, eventually};

/// No keeper runs in the background: rows move only in [`Sharded::split`] and
/// [`Sharded::run_keepers`].
pub struct Sharded {
    pub cluster: Cluster,
    /// Shard 1 and the following ones.
    added: Vec<Shard>,
    dir: tempfile::TempDir,
}

impl Sharded {
    /// Runs `setup` on one shard, then splits the database into three.
    pub fn with_three_shards(setup: &str) -> Self {
        Self::new(setup, 3)
    }

    pub fn new(setup: &str, shards: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut sharded = Self { cluster: Cluster::unhurried(), added: Vec::new(), dir };
        sharded.client().run(setup);
        if shards > 1 {
            sharded.split(shards);
        }
        sharded
    }

    pub fn client(&self) -> Client {
        self.cluster.client()
    }

    pub fn shard(&self, number: usize) -> &Shard {
        self.cluster.nodes[0].shard.iter().chain(&self.added).nth(number).unwrap()
    }

    /// Adds shards until there are `count`, and gives each an equal range of slots.
    pub fn split(&mut self, count: usize) {
        while self.added.len() + 1 < count {
            self.add_shard();
        }
        self.run_keepers();
    }

    /// Announces a shard without a schema, and another whose group does not exist yet.
    pub fn begin_splits(&mut self) {
        self.add_shard();
        let mut slots = self.cluster.nodes[0].directory.borrow().databases["app"].slots.clone();
        let added = u16::try_from(self.added.len()).unwrap();
        slots.extend([added, added + 1].map(|shard| (shard, SlotSet::default())));
        self.announce(&slots);
    }

    /// Restarts the primary of shard 0, which loses its advisory locks as in a failover.
    pub fn restart_first_shard(&mut self) {
        let slots = self.cluster.nodes[0].directory.borrow().databases["app"].slots.clone();
        self.cluster.reopen(0);
        self.cluster.primary();
        self.announce(&slots);
    }

    /// The shard that has the rows of a key.
    pub fn shard_of(&self, table: &str, key: &str) -> u16 {
        let mut operator =
            Operator::new(self.cluster.nodes[0].server().embedded.clone(), "app").unwrap();
        self.cluster.runtime.block_on(operator.locate(table, key)).unwrap().1
    }

    /// Steps the keeper of every shard until no slot is misplaced, and once more to reserve ids.
    pub fn run_keepers(&self) {
        let count = u16::try_from(self.added.len() + 1).unwrap();
        let range = |shard: u16| {
            let bound = |n: u16| (u32::from(SLOTS) * u32::from(n) / u32::from(count)) as u16;
            let mut slots = SlotSet::default();
            slots.insert(bound(shard), bound(shard + 1) - 1);
            (shard, slots)
        };
        self.move_slots(&(0..count).map(range).collect());
    }

    pub fn move_slots(&self, wanted: &BTreeMap<u16, SlotSet>) {
        self.announce(wanted);
        let server = self.cluster.nodes[0].server();
        let mut keepers: Vec<ShardKeeper> = (wanted.keys())
            .map(|shard| ShardKeeper::new(server.embedded.clone(), "app", *shard))
            .collect();
        let (mut problems, mut was_balanced) = (Vec::new(), false);
        for _ in 0..200 {
            let steps = keepers.iter_mut().zip(wanted.values()).map(|(keeper, slots)| {
                match self.cluster.runtime.block_on(keeper.step(wanted)) {
                    Ok(kept) => kept.slots == *slots,
                    Err(error) => {
                        problems.push(error);
                        false
                    }
                }
            });
            let is_balanced = steps.filter(|is_done| *is_done).count() == wanted.len();
            if is_balanced && std::mem::replace(&mut was_balanced, true) {
                return;
            }
        }
        panic!("the slots did not reach their shards: {:?}", problems.last());
    }

    fn add_shard(&mut self) {
        let (node, number) = (&self.cluster.nodes[0], self.added.len() as u64 + 1);
        let group = GroupConfig::new(GroupId(100 + number), format!("db/app/{number}"));
        let mut config = ShardConfig::new(self.dir.path().join(number.to_string()), group, node.id);
        config.limits.clone_from(&self.cluster.limits);
        let first = First::Create { voters: BTreeSet::from([node.id]) };
        let opening = Shard::open(config, &node.base.consensus, first);
        let shard = self.cluster.runtime.block_on(opening).unwrap();
        eventually("the new shard has a primary", || {
            matches!(*shard.state().borrow(), CopyState::Primary { .. })
        });
        self.added.push(shard);
    }

    fn announce(&self, slots: &BTreeMap<u16, SlotSet>) {
        let node = &self.cluster.nodes[0];
        let mut databases = HashMap::new();
        for (number, shard) in node.shard.iter().chain(&self.added).enumerate() {
            let copies = vec![Copy { node: node.id, dc: "dc".to_owned(), serves: true }];
            let place = ShardPlace { primary: Some(node.id), copies, local: Some(shard.clone()) };
            let (name, slots) = match number {
                0 => ("app".to_owned(), slots.clone()),
                _ => (format!("app/{number}"), BTreeMap::new()),
            };
            databases.insert(
                name,
                Database { shards: BTreeMap::from([(0, place)]), slots, ..Database::default() },
            );
        }
        node.directory.send_replace(Arc::new(Directory { databases, nodes: vec![node.id] }));
    }
}

impl Drop for Sharded {
    fn drop(&mut self) {
        for shard in &self.added {
            self.cluster.runtime.block_on(shard.close());
        }
    }
}

#[test]
fn a_move_does_not_begin_with_the_batch_size_of_an_earlier_one_of_empty_slots() {
    let sharded = Sharded::new("CREATE TABLE items (id int PRIMARY KEY)", 2);
    let mut keeper = ShardKeeper::new(sharded.cluster.nodes[0].server().embedded.clone(), "app", 0);
    let mut step_toward = |kept: u16| {
        let (mut own, mut other) = (SlotSet::default(), SlotSet::default());
        own.insert(0, kept - 1);
        other.insert(kept, SLOTS - 1);
        let wanted = BTreeMap::from([(0, own), (1, other)]);
        sharded.cluster.runtime.block_on(keeper.step(&wanted)).unwrap()
    };
    assert!((0..100).any(|_| step_toward(4096).misplaced == 0));
    assert_eq!(step_toward(1024).slots.len(), 4095);
}

#[test]
fn a_database_that_never_had_a_table_lists_none() {
    let cluster = Cluster::single();
    let mut operator = Operator::new(cluster.nodes[0].server().embedded.clone(), "app").unwrap();
    assert_eq!(cluster.runtime.block_on(operator.tables()).unwrap(), []);
}

#[test]
fn statements_find_rows_whose_move_has_not_been_reported() {
    let setup = "CREATE TABLE items (id int PRIMARY KEY, n int);
        COMMENT ON TABLE items IS 'shard key: id';
        INSERT INTO items SELECT id, 0 FROM generate_series(1, 20) AS id";
    let sharded = Sharded::new(setup, 2);
    assert!((1..=20).any(|id| sharded.shard_of("items", &id.to_string()) == 1));
    sharded.cluster.nodes[0].directory.send_modify(|directory| {
        let app = Arc::make_mut(directory).databases.get_mut("app").unwrap();
        let stale = BTreeMap::from([(0, SlotSet::all()), (1, SlotSet::default())]);
        app.assigned = std::mem::replace(&mut app.slots, stale);
    });
    let mut client = sharded.client();
    for id in 1..=20 {
        let update = format!("UPDATE items SET n = n + 1 WHERE id = {id}");
        for statement in [&update, "BEGIN", &update, &update, "COMMIT"] {
            client.run(statement);
        }
        assert_eq!(client.value(&format!("SELECT n FROM items WHERE id = {id}")), "3");
    }
}
