//! The conditions of the rules, with their default settings.

use rung_api::soft::{InstanceState, InstanceStatus, LimitStatus, QueueStatus};
use rung_api::{BackupProgress, FinishedRun, IssuedCertificate};
use rung_control_plane::state::{
    BackupRecord, CertificateRecord, CronRecord, DatabaseRecord, ReleaseRecord, StoreKind,
};
use rung_proto::run::{RunOutcome, RunResult};
use rung_proto::{Digest, InstanceId};

use super::*;

const DAY_MS: u64 = 86_400_000;

impl World {
    /// Runs, and returns the summaries of the firing alerts.
    fn after(&mut self, seconds: u64) -> String {
        self.run(seconds);
        self.firing().iter().map(|alert| alert.summary.as_str()).collect()
    }

    fn shop(&mut self) -> &mut AppRecord {
        self.machine.state.apps.get_mut("shop").unwrap()
    }
}

#[test]
fn a_drained_or_suspected_node_is_not_down() {
    let mut world = World::new();
    world.machine.state.nodes.get_mut(&NodeId(3)).unwrap().draining = true;
    world.set(3, NodeState::Left);
    world.set(2, NodeState::Suspect);
    assert_eq!(world.after(120), "");
    world.set(2, NodeState::Left);
    assert_eq!(world.after(30), "n2 in east is down");
}

#[test]
fn a_joining_node_gets_the_whole_delay() {
    let mut world = World::new();
    world.add_node(4);
    world.view.members.insert(NodeId(4), Liveness { state: NodeState::Down, since_ms: 0 });
    assert_eq!(world.after(30), "");
    assert_eq!(world.after(5), "n4 in east is down");
}

#[test]
fn a_disk_resolves_only_well_below_the_threshold() {
    let mut world = World::new();
    let mut with_free = |gigabytes: u64| {
        let host = &mut world.soft(2).host;
        (host.disk_total, host.disk_available) = (100_000_000_000, gigabytes * 1_000_000_000);
        world.after(65)
    };
    let full = "the disk of n2 is 91% full (9.0 GB free)";
    assert_eq!([11, 9, 11, 13].map(&mut with_free), ["", full, full, ""]);
}

#[test]
fn a_cron_job_fires_at_once_and_resolves_with_its_next_success() {
    let mut world = World::new();
    let mut finish = |outcome: RunOutcome| {
        let (result, ended_ms) = (RunResult::new(outcome, "password=1"), world.view.now_ms);
        let last =
            FinishedRun { id: InstanceId(1), node: "n1".into(), started_ms: 0, ended_ms, result };
        let record = CronRecord { last: Some(last), ..CronRecord::default() };
        world.shop().cron.insert("report".to_owned(), record);
        world.after(5)
    };
    let failed = "the cron job report of shop exited with status 3";
    assert_eq!(finish(RunOutcome::Canceled), "");
    assert_eq!(finish(RunOutcome::Exited { code: 3 }), failed);
    assert_eq!(finish(RunOutcome::TimedOut), failed);
    assert_eq!(finish(RunOutcome::Exited { code: 0 }), "");
}

#[test]
fn only_a_served_certificate_whose_renewal_is_overdue_is_expiring() {
    let mut world = World::new();
    let manifest = "name = 'shop'\ndomain = 'shop.test'\n[web]\ncommand = './run'";
    let manifest = rung_bundle::parse_manifest(manifest).unwrap();
    world.shop().releases.insert(1, ReleaseRecord::new(Digest([0; 32]), 1, manifest, 0));
    world.shop().current = Some(1);
    let mut install = |domain: &str, lifetime: u64, left: u64| {
        let until_ms = START_MS + left * DAY_MS;
        let (names, from_ms) = (vec![domain.to_owned()], until_ms - lifetime * DAY_MS);
        let issued = Some(IssuedCertificate { names, chain: "PEM".to_owned(), from_ms, until_ms });
        let record = CertificateRecord { issued, ..CertificateRecord::default() };
        world.machine.state.certificates.insert(domain.to_owned(), record);
        world.after(65)
    };
    assert_eq!(install("unused.test", 90, 1), "");
    assert_eq!(install("shop.test", 6, 3), "");
    assert_eq!(
        install("shop.test", 90, 13),
        "the certificate of shop.test expires at 2027-01-28T08:00:00Z"
    );
    assert_eq!(install("shop.test", 90, 89), "");
}

#[test]
fn a_backup_is_behind_by_its_age_or_by_failing_for_as_long() {
    let mut world = World::new();
    let target = serde_json::from_value(serde_json::json!({ "url": "s3://b" })).unwrap();
    world.machine.state.backup = Some(BackupRecord {
        target,
        keep_ms: 1,
        pending_keep: None,
        revision: 0,
        since_ms: 0,
        trial: None,
    });
    let mut report = |age_ms: Option<u64>, problem: Option<&str>, seconds: u64| {
        let complete_ms = age_ms.map(|age_ms| world.view.now_ms - age_ms);
        let problem = problem.map(str::to_owned);
        world.soft(1).backups = vec![BackupProgress { complete_ms, problem, ..Default::default() }];
        world.after(seconds)
    };
    assert_eq!(report(None, None, 3600), "", "a long first upload");
    assert_eq!(report(None, Some("403"), 900), "");
    let unconfirmed = "no backup of the configuration has been confirmed: 403";
    assert_eq!(report(None, Some("403"), 65), unconfirmed);
    assert_eq!(report(None, None, 600), unconfirmed);
    assert_eq!(report(Some(0), None, 65), "");
    let behind = "the backup of the configuration is 21 min behind: 403";
    assert_eq!(report(Some(1_200_000), Some("403"), 65), behind);
}

#[test]
fn a_queue_fires_when_an_old_backlog_grows() {
    let mut world = World::new();
    let name = StoreKind::Queue.name_for("shop");
    let store = serde_json::json!({ "name": name, "created_ms": 0, "verifier": "", "shards": {} });
    let store: DatabaseRecord = serde_json::from_value(store).unwrap();
    world.machine.state.databases.insert(name, store);
    let mut report = |queue: Option<(u64, u64)>| {
        world.soft(2).queues = Vec::from_iter(queue.map(|(ready, oldest_ms)| QueueStatus {
            app: "shop".to_owned(),
            name: "mail\r\n".to_owned(),
            ready,
            oldest_ms,
            ..QueueStatus::default()
        }));
        world.after(65)
    };
    assert_eq!(report(Some((9000, 1000))), "", "deep, but fast");
    assert_eq!(report(Some((800, 600_000))), "");
    assert_eq!(report(Some((500, 600_000))), "", "old, but shrinking");
    let growing = "the queue mail   of shop has 510 waiting jobs and 0 consumers; the oldest has waited 10 min";
    assert_eq!(report(Some((510, 600_000))), growing);
    assert_eq!(report(None), growing, "no broker reports");
    assert_eq!(report(Some((0, 0))), "");
}

#[test]
fn a_cut_link_is_named() {
    let mut world = World::new();
    world.soft(2).unreachable.push(rung_proto::NodeId(1));
    assert_eq!(world.after(40), "the link between n1 in east and n2 in east is down");
    world.soft(2).unreachable.clear();
    assert_eq!(world.after(20), "");
}

#[test]
fn a_lost_tolerance_fires_only_if_it_lasts() {
    let mut world = World::new();
    world.machine.state.roles.entry(rung_proto::Role::Control).or_default().want = 3;
    let voter = world.view.voters.pop_last().unwrap();
    assert_eq!(world.after(290), "");
    assert!(
        world.after(20).starts_with("the node n1 is a single point of failure: the control group")
    );
    world.view.voters.insert(voter);
    assert_eq!(world.after(70), "");
}

#[test]
fn a_reached_limit_is_named() {
    let mut world = World::new();
    let (name, option) = ("lb-connections".to_owned(), "--max-connections".to_owned());
    world.soft(2).limits.push(LimitStatus {
        name,
        option,
        max: 100,
        is_reached: true,
        finding: None,
    });
    let summary = "n2 has reached its limit on lb-connections (100); raise --max-connections";
    assert_eq!(world.after(40), summary);
    world.soft(2).limits.clear();
    assert_eq!(world.after(20), "");
}

#[test]
fn a_crash_loop_fires_without_the_output_that_doctor_shows() {
    let mut world = World::new();
    (world.shop().current, world.shop().web) = (Some(1), 1);
    assert_eq!(world.after(60), "");
    assert_eq!(crate::outages(world.state(), &world.view), []);

    let id = InstanceId(7);
    let record = serde_json::json!({
        "id": id, "app": "shop", "release": 1, "env_version": 0, "node": NodeId(2), "placed_ms": 0,
    });
    world.machine.state.instances.insert(id, serde_json::from_value(record).unwrap());
    let healthy = InstanceStatus::new(id, "shop", 1, InstanceState::Healthy);
    let problem = Some("KeyError: s3cret\n  more output".to_owned());
    world.soft(2).instances =
        vec![InstanceStatus { is_crash_looping: true, problem, ..healthy.clone() }];
    let summary = "the web process of shop keeps failing on n2 (0 of 1 healthy)";
    assert_eq!(world.after(5), summary);
    let findings = crate::outages(world.state(), &world.view);
    assert_eq!(findings[0].message, format!("{summary}: KeyError: s3cret"));

    world.soft(2).instances = vec![healthy];
    assert_eq!(world.after(15), "");
    world.soft(2).instances.clear();
    assert_eq!(world.after(65), "the web process of shop has no healthy instance");
    world.shop().web = 0;
    assert_eq!(world.after(5), "");
}

#[test]
fn a_broken_role_fires_until_it_runs_again() {
    let mut world = World::new();
    world.soft(2).broken_roles = vec![(rung_proto::Role::Cache, "it panicked".to_owned())];
    assert_eq!(world.after(35), "cache is failing on n2: it panicked");
    world.soft(2).broken_roles.clear();
    assert_eq!(world.after(15), "");
}
