//! Unmodified job libraries on `REDIS_URL`, through ten failovers and the loss of all nodes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, run, until};

use crate::durable_redis::{APP, primary, restart_all, url};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/redis_jobs");
const INSTALL: &str = "python3 -m venv python && python/bin/pip install -q 'rq==3.*' 'celery[redis]==5.*' \
    && npm install --silent --no-audit --no-fund --prefix . bullmq@6 ioredis@6";
/// Libraries take up to minutes to notice that a job was left in progress.
const TIMEOUT: Duration = Duration::from_secs(240);

/// The name, the worker and the producer.
const LIBRARIES: [(&str, &str, &str); 4] = [
    ("bullmq", "node $SCRIPTS/bullmq.js work", "node $SCRIPTS/bullmq.js enqueue"),
    (
        "sidekiq",
        "sidekiq -c 2 -r $SCRIPTS/sidekiq_jobs.rb",
        "ruby $SCRIPTS/sidekiq_jobs.rb enqueue",
    ),
    (
        "rq",
        "python/bin/rq worker -u $REDIS_URL --maintenance-interval 5 --worker-ttl 20",
        "python/bin/python $SCRIPTS/python_jobs.py rq",
    ),
    (
        "celery",
        "python/bin/celery -A python_jobs worker -c 1",
        "python/bin/python $SCRIPTS/python_jobs.py celery",
    ),
];

/// A process group, which is killed when this is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let group = rustix::process::Pid::from_child(&self.0);
        let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
        let _ = self.0.wait();
    }
}

struct Jobs {
    dir: PathBuf,
    url: String,
}

impl Jobs {
    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(&self.dir).env("REDIS_URL", &self.url);
        command.env("SCRIPTS", SCRIPTS).env("PYTHONPATH", SCRIPTS);
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        command
    }

    fn start(&self, library: &str, line: &str) -> Process {
        let log = self.dir.join(format!("{library}.log"));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut command = self.shell(line);
        command.stdout(log.try_clone().unwrap()).stderr(log).process_group(0);
        Process(command.spawn().unwrap())
    }

    /// Restarts those that exit, as a node does.
    fn workers(&self) -> [Process; 4] {
        LIBRARIES.map(|(name, worker, _)| self.start(name, &format!("while :; do {worker}; done")))
    }

    fn producers(&self, range: &str) -> [Process; 4] {
        LIBRARIES.map(|(name, _, producer)| self.start(name, &format!("exec {producer} {range}")))
    }

    /// By library.
    fn ids(&self, state: &str) -> [BTreeSet<String>; 4] {
        LIBRARIES.map(|(name, ..)| {
            let text = fs::read_to_string(self.dir.join(format!("{name}.{state}")));
            text.unwrap_or_default().lines().map(str::to_owned).collect()
        })
    }

    fn expect_progress(&self) {
        let before = self.ids("done");
        eventually("every library runs jobs", TIMEOUT, || {
            self.ids("done").iter().zip(&before).all(|(now, before)| now.len() > before.len() + 2)
        });
    }

    /// The timeout restarts with each job, since RQ needs minutes for a backlog on a busy machine.
    fn expect_all_done(&self) {
        let missing = || -> Vec<_> {
            let states = self.ids("enqueued").into_iter().zip(self.ids("done"));
            states.map(|(enqueued, done)| (&enqueued - &done).len()).collect()
        };
        let mut left = missing();
        while left != [0; 4] {
            left = until(&format!("one of the missing jobs {left:?} has run"), TIMEOUT, || {
                Some(missing()).filter(|now| *now != left)
            });
        }
    }
}

fn finish(producers: [Process; 4]) {
    for mut producer in producers {
        eventually("a producer exits", SOON, || producer.0.try_wait().unwrap().is_some());
    }
}

// test: long
#[test]
fn every_acknowledged_job_of_bullmq_sidekiq_rq_and_celery_runs() {
    let mut cluster = Cluster::builder().nodes(3).alone().start();
    cluster.deploy_hello(&Hello { instances: 1, web: "\n[redis]", ..Hello::default() });
    // Sidekiq, RQ and Celery lose a job that they have popped if their own node fails, so the
    // clients use a node that survives.
    let jobs = Jobs { dir: cluster.dir().join("jobs"), url: url(&cluster, "n1", APP) };
    fs::create_dir(&jobs.dir).unwrap();
    run(&mut jobs.shell(INSTALL), Duration::from_secs(600)).expect(0);

    let (workers, producers) = (jobs.workers(), jobs.producers("1 1000000"));
    for victim in ["n2", "n3"].into_iter().cycle().take(10) {
        eventually("the victim is the primary", SOON, || {
            cluster.ctl(&["promote", victim, "--database", "redis/hello"]);
            primary(&cluster) == victim
        });
        jobs.expect_progress();
        cluster.kill(victim);
        jobs.expect_progress();
        cluster.restart(victim);
    }
    fs::write(jobs.dir.join("stop"), "").unwrap();
    finish(producers);
    jobs.expect_all_done();
    drop(workers);

    fs::remove_file(jobs.dir.join("stop")).unwrap();
    let before = jobs.ids("enqueued").map(|ids| ids.len() + 20);
    finish(jobs.producers("2000001 2000020"));
    assert_eq!(jobs.ids("enqueued").map(|ids| ids.len()), before);
    restart_all(&mut cluster);
    let _workers = jobs.workers();
    jobs.expect_all_done();
}
