//! Workers with several queues, discovered queues and scheduled jobs.

use rung_api::backlog::{Backlog, BacklogStatus, Sample};
use rung_api::soft::{InstanceStatus, QueueStatus};
use rung_bundle::Worker;
use rung_proto::InstanceId;

use super::*;
use crate::apply::Machine;
use crate::queries::backlogs;
use crate::samples::{self, Applies, cluster, release, with_workers};

/// The app `shop` with the worker `resize` at 0..4, on one node that also leads its queues.
struct Shop {
    machine: Machine,
    view: View,
    autoscaler: Autoscaler,
    queues: Vec<QueueStatus>,
}

impl Shop {
    /// `setting` is the worker's `queue`; empty if it has none.
    fn new(setting: &[&str]) -> Self {
        let machine = cluster(&["east"]);
        let view = View { now_ms: 1_000_000, ..samples::view(&machine.state) };
        let mut shop = Self { machine, view, autoscaler: Autoscaler::default(), queues: vec![] };
        shop.deploy(1, setting);
        shop
    }

    fn deploy(&mut self, number: u32, setting: &[&str]) {
        let mut record = with_workers(release("shop", 1, 0), "0..4".parse().unwrap());
        let worker: &mut Worker = record.manifest.workers.get_mut("resize").unwrap();
        worker.has_queue_key = !setting.is_empty();
        worker.queues = setting.iter().map(|entry| (*entry).to_owned()).collect();
        self.machine.done(Command::PutRelease {
            app: "shop".to_owned(),
            release: number,
            digest: record.digest,
            size: record.size,
            manifest: Box::new(record.manifest),
        });
        self.machine.done(Command::SetCurrent { app: "shop".to_owned(), release: number });
    }

    fn start_worker(&mut self) -> InstanceId {
        let release = self.machine.state.apps["shop"].current.unwrap();
        self.machine.done(Command::PlaceInstance {
            app: "shop".to_owned(),
            release,
            env_version: 0,
            node: NodeId(1),
            process: Some("resize".to_owned()),
        });
        let record = self.machine.state.instances.values_mut().next_back().unwrap();
        record.placed_ms = self.view.now_ms;
        let status = InstanceStatus::new(record.id, "shop", release, InstanceState::Healthy);
        self.view.soft.get_mut(&NodeId(1)).unwrap().instances.push(status);
        record.id
    }

    fn stop_worker(&mut self, id: InstanceId) {
        self.machine.done(Command::RemoveInstance { id });
        self.queues.iter_mut().for_each(|queue| queue.consumed_by.clear());
    }

    fn queue(&mut self, name: &str) -> &mut QueueStatus {
        if !self.queues.iter().any(|queue| queue.name == name) {
            let (app, name) = ("shop".to_owned(), name.to_owned());
            self.queues.push(QueueStatus { app, name, ..QueueStatus::default() });
        }
        self.queues.iter_mut().find(|queue| queue.name == name).unwrap()
    }

    /// Runs the autoscaler once a second and returns the number that it wants at the end.
    fn run(&mut self, seconds: u64) -> u32 {
        for _ in 0..seconds {
            self.view.now_ms += 1_000;
            let soft = self.view.soft.get_mut(&NodeId(1)).unwrap();
            soft.version += 1;
            soft.queues.clone_from(&self.queues);
            for command in self.autoscaler.look(self.view.now_ms, &self.machine.state, &self.view) {
                self.machine.done(command);
            }
        }
        self.machine.state.apps["shop"].want(Some("resize"))
    }

    fn manifest(&mut self) -> &mut rung_bundle::Manifest {
        let app = self.machine.state.apps.get_mut("shop").unwrap();
        &mut app.releases.get_mut(&1).unwrap().manifest
    }

    fn findings(&self) -> String {
        backlogs::findings(&self.machine.state, &self.view)
            .into_iter()
            .map(|it| it.message)
            .collect()
    }

    /// The worker has a backlog query, which reports an empty queue.
    fn with_backlog() -> Self {
        let mut shop = Self::new(&[]);
        let worker = shop.manifest().workers.get_mut("resize").unwrap();
        worker.backlog = Some(Backlog::Sql { query: String::new() });
        let queues = vec![QueueStatus::default()];
        shop.reports().push(BacklogStatus {
            app: "shop".to_owned(),
            worker: "resize".to_owned(),
            role: Role::Db,
            release: 1,
            since_ms: 1,
            sample: Sample {
                queues,
                counts_running: true,
                counts_delayed: true,
                ..Sample::default()
            },
            error: None,
        });
        assert_eq!(shop.run(20), 0);
        shop
    }

    fn reports(&mut self) -> &mut Vec<BacklogStatus> {
        &mut self.view.soft.get_mut(&NodeId(1)).unwrap().backlogs
    }

    fn watched(&self) -> Vec<&str> {
        self.machine.state.apps["shop"].watched_queues("resize")
    }

    /// One worker serves the queue `jobs`, which is empty again.
    fn with_one_worker() -> Self {
        let mut shop = Self::new(&["jobs", "jobs.DQ"]);
        shop.queue("jobs").ready = 1;
        assert_eq!(shop.run(1), 1);
        shop.start_worker();
        let queue = shop.queue("jobs");
        (queue.ready, queue.consumers, queue.finished) = (0, 1, 1);
        assert_eq!(shop.run(2), 1);
        shop
    }
}

#[test]
fn every_listed_or_matching_queue_wakes_the_worker_and_no_other() {
    let mut shop = Shop::new(&["mail", "tenant-*"]);
    shop.queue("resize").ready = 9;
    shop.queue("mailbox").ready = 9;
    let private = shop.queue("tenant-reply");
    (private.ready, private.temporary) = (9, true);
    assert_eq!(shop.run(5), 0);
    shop.queue("tenant-7").ready = 1;
    assert_eq!(shop.run(1), 1);

    let mut shop = Shop::new(&["mail", "m*"]);
    shop.queue("mail").ready = 2;
    shop.queue("more").ready = 1;
    assert_eq!(shop.run(1), 3, "the queues add up, each once");
}

#[test]
fn each_release_runs_once_and_its_queues_wake_it_under_any_leader() {
    let mut shop = Shop::new(&[]);
    assert_eq!(shop.run(1), 1);
    let id = shop.start_worker();
    for name in ["mail", "reports", "mailbox"] {
        shop.queue(name).consumed_by = vec![id];
    }
    shop.queue("mailbox").temporary = true;
    shop.queue("foreign").consumed_by = vec![InstanceId(999)];
    assert_eq!(shop.run(2), 1);
    assert_eq!(shop.watched(), ["mail", "reports"]);
    assert_eq!(shop.run(320), 0);
    shop.stop_worker(id);
    shop.autoscaler = Autoscaler::default();
    shop.queue("foreign").ready = 5;
    assert_eq!(shop.run(20), 0);
    shop.queue("reports").ready = 1;
    assert_eq!(shop.run(1), 1);
    shop.queue("reports").ready = 0;
    assert_eq!(shop.run(320), 0);

    shop.deploy(2, &[]);
    assert_eq!(shop.run(1), 1);
    let id = shop.start_worker();
    shop.queue("mail").consumed_by = vec![id];
    shop.run(1);
    assert_eq!(shop.watched(), ["mail"], "the new release no longer consumes reports");
    shop.queue("late").consumed_by = vec![id];
    shop.run(1);
    assert_eq!(shop.watched(), ["late", "mail"]);
}

#[test]
fn an_instance_that_outlives_its_probation_does_not_end_the_discovery() {
    let mut shop = Shop::new(&[]);
    let id = shop.start_worker();
    shop.queue("mail").consumed_by = vec![id];
    assert_eq!(shop.run(60), 1);
    shop.queue("reports").consumed_by = vec![id];
    assert_eq!(shop.run(320), 0);
    assert_eq!(shop.watched(), ["mail", "reports"]);
}

#[test]
fn a_worker_that_consumes_nothing_stays_until_a_queue_has_its_name() {
    let mut shop = Shop::new(&[]);
    assert_eq!(shop.run(1), 1);
    let id = shop.start_worker();
    assert_eq!(shop.run(5), 1);
    assert_eq!(shop.findings(), "", "discovery is still running");
    assert_eq!(shop.run(900), 1);
    assert!(shop.findings().contains("set `backlog`"));
    shop.queue("resize");
    assert_eq!(shop.run(320), 0);
    shop.stop_worker(id);
    assert_eq!(shop.run(20), 0);
    shop.queue("resize").ready = 1;
    assert_eq!(shop.run(1), 1);
}

#[test]
fn a_worker_with_too_many_queues_to_store_keeps_running() {
    let mut shop = Shop::new(&[]);
    shop.run(1);
    let id = shop.start_worker();
    for number in 0..300 {
        shop.queue(&format!("tenant-{number}")).consumed_by = vec![id];
    }
    shop.autoscaler = Autoscaler::new(1_000);
    assert_eq!(shop.run(30), 1);
    assert_eq!(shop.watched().len(), MAX_DISCOVERED_QUEUES);
    shop.queues.drain(..290);
    assert_eq!(shop.run(30), 0);
    assert_eq!(shop.watched().len(), 10);
}

#[test]
fn jobs_that_are_held_until_later_keep_one_worker_and_add_none() {
    // Recognised by their header, by their queue, and not at all.
    for (name, scheduled) in [("jobs", 5), ("jobs.DQ", 0), ("jobs", 0)] {
        let mut shop = Shop::with_one_worker();
        let queue = shop.queue(name);
        (queue.published, queue.unacked, queue.scheduled) = (5, 5, scheduled);
        for _ in 0..400 {
            assert_eq!(shop.run(1), 1, "{name}, {scheduled} scheduled");
        }
    }
}

#[test]
fn a_stream_of_scheduled_jobs_beside_quick_ones_adds_no_worker() {
    let mut shop = Shop::with_one_worker();
    for _ in 0..400 {
        let queue = shop.queue("jobs");
        queue.published += 12;
        queue.finished += 2;
        queue.unacked += 10;
        queue.scheduled += 10;
        assert_eq!(shop.run(1), 1);
    }
}

#[test]
fn scheduled_jobs_wake_one_worker_and_more_only_if_that_does_not_take_them() {
    let mut shop = Shop::new(&["jobs"]);
    let queue = shop.queue("jobs");
    (queue.ready, queue.next_is_scheduled) = (50, true);
    assert_eq!(shop.run(1), 1);
    shop.start_worker();
    assert_eq!(shop.run(30), 1, "it has not connected yet");
    shop.queue("jobs").consumers = 1;
    assert_eq!(shop.run(3), 1);
    assert_eq!(shop.run(5), 4);
}

#[test]
fn an_overloaded_worker_without_a_prefetch_limit_is_scaled_out() {
    let mut shop = Shop::with_one_worker();
    for _ in 0..10 {
        let queue = shop.queue("jobs");
        queue.published += 4;
        queue.finished += 1;
        queue.unacked += 3;
        shop.run(1);
    }
    assert!(shop.run(1) > 1);
}

#[test]
fn retiring_workers_never_block_scale_out_and_do_not_pile_up() {
    let mut shop = Shop::new(&["jobs"]);
    let mut retiring = Vec::new();
    for _ in 0..MIN_RETIRING_LIMIT {
        let id = shop.start_worker();
        shop.machine.done(Command::RetireInstance { id });
        retiring.push(id);
    }
    shop.queue("jobs").ready = 4;
    assert_eq!(shop.run(1), 4);
    shop.queue("jobs").ready = 0;
    assert_eq!(shop.run(400), 4);
    shop.stop_worker(retiring[0]);
    assert_eq!(shop.run(20), 0);
}

#[test]
fn a_named_queue_that_may_be_in_redis_gets_a_worker_until_it_appears_in_the_broker() {
    let mut shop = Shop::new(&["default"]);
    assert_eq!(shop.run(60), 0, "the app has no other store");
    let with_redis = rung_bundle::parse_manifest("name='a'\n[redis]\n[worker.a]\ncommand='a'");
    shop.manifest().redis = with_redis.unwrap().redis;
    assert_eq!(shop.run(900), 1);
    assert!(shop.findings().contains("no AMQP queue named default"));
    shop.queue("default");
    assert_eq!((shop.run(320), shop.findings()), (0, String::new()));
    shop.queues.clear();
    assert_eq!(shop.run(5), 0, "a failover of the broker starts no worker");
}

#[test]
fn a_worker_is_at_zero_only_while_its_backlog_rules_out_every_job() {
    let changes: [fn(&mut BacklogStatus); 8] = [
        |it| it.sample.queues[0].ready = 1,
        |it| it.sample.queues[0].unacked = 1,
        |it| it.sample.queues[0].scheduled = 500,
        |it| it.sample.counts_running = false,
        |it| it.sample.counts_delayed = false,
        |it| it.sample.missing.push("rq:mial".to_owned()),
        |it| it.error = Some("no table".to_owned()),
        |it| it.release = 0,
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut shop = Shop::with_backlog();
        let empty = shop.reports().clone();
        change(&mut shop.reports()[0]);
        assert_eq!((shop.run(11), shop.run(900)), (1, 1), "case {case}");
        *shop.reports() = empty;
        assert_eq!(shop.run(320), 0, "case {case}");
    }
}

#[test]
fn a_failing_or_unreported_backlog_holds_the_count_and_is_explained() {
    let mut shop = Shop::with_backlog();
    let queue = &mut shop.reports()[0].sample.queues[0];
    (queue.ready, queue.oldest_ms) = (3, 9_000);
    shop.run(1);
    shop.start_worker();
    assert_eq!(shop.run(10), 3);
    let report = &mut shop.reports()[0];
    (report.sample, report.error) = (Sample::default(), Some("no table".to_owned()));
    for cause in ["no table", "no primary"] {
        assert_eq!(shop.run(900), 3);
        let scaling = shop.autoscaler.explain(&shop.machine.state, &shop.view).pop().unwrap();
        for text in [scaling.why, scaling.warning.unwrap(), shop.findings()] {
            assert!(text.contains(cause), "{text}");
        }
        shop.reports().clear();
    }
}
