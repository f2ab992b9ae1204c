//! Compares the store with one that has a row for each job, as releases before format 13 wrote.

use proptest::prelude::*;

use super::*;
use crate::job::{LAST_STORED_QUEUE, LAST_WIDE_QUEUE, place, places};

const QUEUES: [u32; 3] = [1, LAST_WIDE_QUEUE, LAST_STORED_QUEUE];

#[derive(Clone, Debug)]
enum Step {
    /// Publishes `count` jobs, rotating through `lanes` combinations of queue and priority.
    Publish {
        count: usize,
        lanes: usize,
        bytes: usize,
        has_keys: bool,
    },
    /// Deletes, requeues or delays a range of the jobs ever published, even if they are gone.
    Settle {
        first: usize,
        count: usize,
        stride: usize,
        how: u8,
    },
    Due,
    Purge(usize),
    DropQueue(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = prop_oneof![6 => 0..300_usize, 2 => 3_000..5_000_usize, 1 => Just(20_000)];
    let count = prop_oneof![8 => 1..40_usize, 1 => 500..1_200_usize];
    prop_oneof![
        6 => (count, 1..5_usize, bytes, prop::bool::weighted(0.1)).prop_map(
            |(count, lanes, bytes, has_keys)| {
                Step::Publish { count: count.min(200_000 / (bytes + 1)), lanes, bytes, has_keys }
            }
        ),
        8 => (any::<usize>(), 1..60_usize, 1..4_usize, 0..5_u8)
            .prop_map(|(first, count, stride, how)| Step::Settle { first, count, stride, how }),
        1 => Just(Step::Due),
        1 => (0..3_usize).prop_map(Step::Purge),
        1 => (0..3_usize).prop_map(Step::DropQueue),
    ]
}

fn job(sequence: u64, bytes: usize, key: Option<String>) -> Arc<Job> {
    let message = Message {
        exchange: "e".repeat(sequence as usize % 3),
        routing_key: sequence.to_string(),
        properties: vec![1; sequence as usize % 5].into(),
        body: vec![sequence as u8; bytes].into(),
    };
    let (at, repeated) = (sequence.cast_signed(), sequence.is_multiple_of(7));
    Arc::new(Job { message, at, expires: repeated.then_some(-at), returns: 0, repeated, key })
}

fn declare(number: u32) -> Op {
    let (name, arguments) = (number.to_string(), FieldTable::default());
    let record = QueueRecord { name, auto_delete: false, arguments, deleted: false };
    Op::PutQueue { number, record }
}

fn execute_as_rows(connection: &Connection, ops: &[Op]) -> Result<Outcome> {
    let mut jobs = jobs::JobWriter::new(connection);
    jobs.max_segment_job_bytes = 0;
    apply::execute_with(jobs, ops)
}

fn open() -> Connection {
    let connection = Connection::open_in_memory().unwrap();
    load(&connection).unwrap();
    execute_all(&connection, &QUEUES.map(declare)).unwrap();
    connection
}

fn count(connection: &Connection, table: &str) -> i64 {
    connection.query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0)).unwrap()
}

/// All jobs of a queue, read as a leader does.
fn contents(connection: &Connection, queue: u32, max_cost: usize) -> Vec<(i64, Job)> {
    let ((first, last), mut all) = (places(queue), Vec::<(i64, Job)>::new());
    loop {
        let behind = all.last().map_or(first - 1, |(place, _)| *place);
        let (jobs, are_all) = read(connection, behind, last, max_cost).unwrap();
        assert!(are_all || !jobs.is_empty());
        all.extend(jobs);
        if are_all {
            return all;
        }
    }
}

#[derive(Default)]
struct History {
    places: Vec<i64>,
    sequence: u64,
}

impl History {
    fn ops(&mut self, step: &Step) -> Vec<Op> {
        match *step {
            Step::Publish { count, lanes, bytes, has_keys } => {
                let insert = |number: usize| {
                    self.sequence += 1;
                    let lane = number % lanes;
                    let place = place(QUEUES[lane % 3], lane as u8 / 3, self.sequence);
                    self.places.push(place);
                    let key =
                        (has_keys && number.is_multiple_of(2)).then(|| (number % 9).to_string());
                    Op::Insert { place, job: job(self.sequence, bytes, key) }
                };
                (0..count).map(insert).collect()
            }
            Step::Settle { first, count, stride, how } => {
                let chosen = self.places.iter().skip(first % (self.places.len() + 1));
                let settle = |&place| match how {
                    0 => Op::Return { place },
                    1 => Op::Retry { place, due: 0 },
                    _ => Op::Delete { place, size: None },
                };
                chosen.step_by(stride).take(count).map(settle).collect()
            }
            Step::Due => {
                self.sequence += 20;
                vec![Op::Due { now: 0, sequence: self.sequence - 19, most: 20 }]
            }
            Step::Purge(queue) => {
                let taken = Arc::new(self.places.iter().step_by(11).copied().collect());
                let (queue, before) = (QUEUES[queue], self.sequence);
                vec![Op::Purge { queue, from: places(queue).0 - 1, before, taken }]
            }
            Step::DropQueue(queue) => {
                vec![Op::Clean { queue: QUEUES[queue] }, declare(QUEUES[queue])]
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    #[test]
    fn segments_behave_like_rows_also_after_an_upgrade(
        batches in prop::collection::vec(prop::collection::vec(step(), 1..5), 1..10),
        upgrade_at in 0..3_usize,
        max_cost in 16..200_usize,
    ) {
        let (rows, store, mut history) = (open(), open(), History::default());
        for (number, steps) in batches.iter().enumerate() {
            let ops: Vec<Op> = steps.iter().flat_map(|step| history.ops(step)).collect();
            let expected = execute_as_rows(&rows, &ops).unwrap();
            let execute = if number < upgrade_at { execute_as_rows } else { execute_all };
prop_assert_eq!(execute(&store, &ops).unwrap(), expected);
            for queue in QUEUES {
                let jobs = contents(&rows, queue, usize::MAX);
                prop_assert_eq!(&contents(&store, queue, max_cost), &jobs);
                let bodies: usize = jobs.iter().map(|(_, job)| job.message.body.len()).sum();
                prop_assert_eq!(jobs::body_bytes(&store, places(queue)).unwrap(), bodies as i64);
            }
            for &place in history.places.iter().step_by(13) {
                prop_assert_eq!(read_one(&store, place).unwrap(), read_one(&rows, place).unwrap());
            }
        }
        prop_assert_eq!(count(&rows, "segments"), 0);
        let left = QUEUES.iter().flat_map(|queue| contents(&store, *queue, usize::MAX));
        let acks: Vec<Op> = left.map(|(place, _)| Op::Delete { place, size: None }).collect();
        execute_all(&store, &acks).unwrap();
        prop_assert_eq!(["jobs", "segments", "segment_acks"].map(|it| count(&store, it)), [0; 3]);
    }
}

#[test]
fn a_batch_is_a_few_rows_and_its_acknowledgements_are_one_range() {
    let (store, mut history) = (open(), History::default());
    let publish = Step::Publish { count: 500, lanes: 1, bytes: 256, has_keys: false };
    execute_all(&store, &history.ops(&publish)).unwrap();
    assert_eq!(["jobs", "segments"].map(|table| count(&store, table)), [0, 3]);
    let acks = history.ops(&Step::Settle { first: 0, count: 300, stride: 1, how: 2 });
    execute_all(&store, &acks).unwrap();
    assert_eq!(["segments", "segment_acks"].map(|table| count(&store, table)), [2, 1]);
    let ranges = store.query_row("SELECT ranges FROM segment_acks", [], |row| record(row, 0));
    assert!(matches!(ranges.as_ref().map(Vec::<(usize, usize)>::as_slice), Ok([(0, _)])));
}

proptest! {
    #[test]
    fn a_damaged_segment_causes_no_panic(
        column in prop::sample::select(vec!["slots", "data"]),
        (position, byte, is_truncated) in any::<(prop::sample::Index, u8, bool)>(),
    ) {
        let (store, mut history) = (open(), History::default());
        let publish = Step::Publish { count: 5, lanes: 1, bytes: 3, has_keys: false };
        execute_all(&store, &history.ops(&publish)).unwrap();
        let select = format!("SELECT {column} FROM segments");
        let mut blob: Vec<u8> = store.query_row(&select, [], |row| row.get(0)).unwrap();
        let position = position.index(blob.len());
        blob[position] = byte;
        blob.truncate(if is_truncated { position } else { blob.len() });
        store.execute(&format!("UPDATE segments SET {column} = ?1"), [blob]).unwrap();
        let (first, last) = places(QUEUES[0]);
        let result = read(&store, first - 1, last, usize::MAX);
        prop_assert!(!is_truncated || result.is_err());
    }
}
