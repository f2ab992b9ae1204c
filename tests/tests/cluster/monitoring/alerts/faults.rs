//! Breaks each tier and each kind of process in turn, with the default alert rules.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use rung_test_support::skipped;
use rung_tests::postgres;
use rung_tests::process::signal;

use self::Fault::{Errors, Exit, Job, Nodes, Port, PostgresFile};
use super::*;

const DEADLINE: Duration = Duration::from_secs(90);

/// `run NAME SECONDS` works for at least that long, and crashes while the file NAME exists.
const RUN: &str = r#"
sleep "$2"
until test -e "$FLAGS/$1"; do sleep 1; done
echo "Error: the key of $1 has expired"; exit 1
"#;
const PROCESSES: &str = r#"
[web]
command = "test -e $FLAGS/web || /usr/bin/python3 server.py & sh run web 0"
health = "/up"
auto_rollback = false
[worker.mail]
command = "sh run mail 0"
[worker.slow]
command = "sh run slow 8"
[worker.recycled]
command = "sleep 4"
[cron.report]
schedule = "@yearly"
command = "! test -e $FLAGS/report || sh run report 0"
"#;
const STORES: &str = "[worker.idle]\ncommand = 'sleep 9999'\n[db]\nengine = 'embedded'\n[queue]\n\
                      [cache]\n[redis]\n[files]\n";

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// A process exits with an error after every start.
    Exit(&'static str),
    /// A cron job fails.
    Job(&'static str),
    /// The site is healthy, and responds with 500.
    Errors,
    /// Another program takes a port while its node restarts.
    Port(&'static str, u16),
    /// PostgreSQL crashes, and lacks a file that it needs to start.
    PostgresFile(&'static str),
    Nodes(&'static [&'static str]),
}

/// A fault, the rule and subject of its alert, and a part of the first finding.
type Case = (Fault, &'static str, &'static str, &'static str);

// test: slice
#[test]
fn failures_of_processes_are_noticed() {
    let mut site = Site::start(1, PROCESSES);
    site.check(&[
        (Exit("web"), "process-down", "shop", "the key of web has expired"),
        (Exit("mail"), "process-down", "shop/mail", "the key of mail has expired"),
        (Exit("slow"), "process-down", "shop/slow", "the key of slow has expired"),
        (Job("report"), "cron-failed", "shop/report", "the key of report has expired"),
        (Errors, "error-rate", "shop", "requests to shop got a 5xx status"),
    ]);
    assert_eq!(site.webhook.of("process-down").len(), 6, "the recycled worker raises no alert");
}

// test: slice
#[test]
fn failures_of_tiers_are_noticed() {
    let mut site = Site::start(1, STORES);
    site.cluster.ctl(&["scale", "cdn", "1"]).expect(0);
    site.check(&[
        (Port("n1", 5300), "role-down", "dns", ":5300"),
        (Port("n1", 8080), "role-down", "lb", ":8080"),
        (Port("n1", 8081), "role-down", "cdn", ":8081"),
        (Port("n1", 5432), "role-down", "db", ":5432"),
        (Port("n1", 5672), "role-down", "queue", ":5672"),
        (Port("n1", 6379), "role-down", "cache", ":6379"),
        (Port("n1", 6381), "role-down", "redis", ":6381"),
        (Port("n1", 9900), "role-down", "files", ":9900"),
    ]);
}

// test: slice
#[test]
fn a_failure_of_postgresql_is_noticed_before_the_worker_that_it_crashes() {
    if skipped(postgres::missing()) {
        return;
    }
    let sections = "[db]\nengine = 'postgres'\n[worker.poll]\n\
                    command = 'sleep 2; timeout 5 psql $DATABASE_URL -c select'\n";
    Site::start(1, sections).check(&[(
        PostgresFile("global/pg_control"),
        "store-down",
        "shop",
        "pg_control",
    )]);
}

// test: slice
#[test]
fn failures_of_other_nodes_are_noticed() {
    Site::start(3, "[worker.idle]\ncommand = 'sleep 9999'\n[queue]\n").check(&[
        (Port("n2", 5672), "role-down", "queue", "queue on n2"),
        (Nodes(&["n3"]), "node-down", "n3", "n3 is down"),
        (Nodes(&["n2", "n3"]), "quorum-lost", "n1", " is down"),
    ]);
}

// test: slice
#[test]
fn heartbeats_repeat_and_a_monitor_that_refuses_them_is_a_problem() {
    let cluster = Cluster::builder().nodes(1).start();
    let monitor = TcpListener::bind((cluster.ip("n1"), 0)).unwrap();
    monitor.set_nonblocking(true).unwrap();
    let url = format!("http://{}/ping", monitor.local_addr().unwrap());
    cluster.ctl(&["alert", "add", "monitor", "--type", "heartbeat", "--webhook", &url]).expect(0);
    for (status, problems) in [(404, 1), (204, 0)] {
        let (mut stream, _) = until("a heartbeat arrives", MINUTE, || monitor.accept().ok());
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head[0], "GET /ping HTTP/1.1");
        write!(stream, "HTTP/1.1 {status} X\r\n\r\n").unwrap();
        eventually("doctor has the result", SOON, || cluster.problems("n1").len() == problems);
    }
}

type Repair = Box<dyn FnOnce(&mut Cluster)>;

struct Site {
    cluster: Cluster,
    webhook: Webhook,
    flags: PathBuf,
    load: Option<Load>,
}

impl Site {
    fn start(nodes: u8, sections: &str) -> Self {
        let mut cluster = Cluster::builder().nodes(nodes).dcs(&["east"]).start();
        let (webhook, flags) = (Webhook::start(&cluster), cluster.new_folder());
        let folder = flags.to_str().unwrap();
        let domain = if sections.contains("[web]") { "domain = 'shop.test'" } else { "" };
        let manifest = format!("name = 'shop'\n{domain}\n[env]\nFLAGS = '{folder}'\n{sections}");
        fs::create_dir_all(&flags).unwrap();
        fs::set_permissions(&flags, fs::Permissions::from_mode(0o755)).unwrap();
        for (name, text) in [("rung.toml", &*manifest), ("run", RUN), ("server.py", SERVER)] {
            fs::write(flags.join(name), text).unwrap();
        }
        cluster.ctl(&["deploy", folder]).expect(0);
        cluster.ctl(&["alert", "add", "chat", "--webhook", &webhook.url]).expect(0);
        Self { cluster, webhook, flags, load: None }
    }

    fn check(&mut self, cases: &[Case]) {
        for &(fault, rule, subject, cause) in cases {
            let began = Instant::now();
            let repair = self.inject(fault);
            self.wait(began, [rule, subject, "firing"], |first| first.contains(cause));
            let began = Instant::now();
            repair(&mut self.cluster);
            self.wait(began, [rule, subject, "resolved"], str::is_empty);
        }
        if let Some(load) = self.load.take() {
            load.stop();
        }
    }

    /// Waits for a notification, and then for the first problem of `ctl doctor` to be as expected.
    fn wait(&mut self, began: Instant, alert: [&str; 3], is_expected: impl Fn(&str) -> bool) {
        let ([rule, subject, status], what) = (alert, alert.join(" "));
        let remaining = || DEADLINE.saturating_sub(began.elapsed());
        eventually(&what, remaining(), || {
            self.webhook
                .of(rule)
                .iter()
                .any(|it| it["subject"] == subject && it["status"] == status)
        });
        let mut previous = None;
        eventually(&format!("doctor agrees with {what}"), remaining(), || {
            let mut first = self.cluster.problems("n1").into_iter().next().unwrap_or_default();
            // An error rate is a warning, which does not affect the exit code.
            if first.is_empty() && (rule, status) == ("error-rate", "firing") {
                first.clone_from(&self.cluster.ctl(&["doctor"]).stdout);
            }
            if previous.replace(first.clone()).as_ref() != Some(&first) {
                println!("{what} after {:.0?}: {first}", began.elapsed());
            }
            is_expected(&first)
        });
    }

    fn inject(&mut self, fault: Fault) -> Repair {
        let cluster = &mut self.cluster;
        match fault {
            Exit(name) => {
                let flag = self.flags.join(name);
                fs::write(&flag, "").unwrap();
                Box::new(move |cluster| {
                    fs::remove_file(flag).unwrap();
                    cluster.ctl(&["restart", "shop"]).expect(0);
                })
            }
            Job(name) => {
                let flag = self.flags.join(name);
                fs::write(&flag, "").unwrap();
                cluster.ctl(&["cron", "run", "shop", name]).expect(1);
                Box::new(move |cluster| {
                    fs::remove_file(flag).unwrap();
                    cluster.ctl(&["cron", "run", "shop", name]).expect(0);
                })
            }
            Errors => {
                cluster.ctl(&["env", "set", "shop", "STATUS=500"]).expect(0);
                let plan = Plan { connections: 1, every: Some(Duration::from_millis(500)) };
                self.load = Some(Load::start(cluster.http("n1"), "shop.test", plan));
                Box::new(|cluster| {
                    cluster.ctl(&["env", "set", "shop", "STATUS=200"]).expect(0);
                })
            }
            Port(node, port) => {
                cluster.stop(node);
                let listener = TcpListener::bind((cluster.ip(node), port)).unwrap();
                cluster.restart(node);
                Box::new(move |_| drop(listener))
            }
            PostgresFile(name) => {
                let homes = fs::read_dir(cluster.data("n1").join("pg")).unwrap().flatten();
                let data = homes.map(|it| it.path().join("data")).find(|it| it.exists()).unwrap();
                let (file, moved) = (data.join(name), self.flags.join("moved"));
                fs::rename(&file, &moved).unwrap();
                signal(cluster.server_process("n1"), "QUIT");
                Box::new(move |_| fs::rename(moved, file).unwrap())
            }
            Nodes(nodes) => {
                nodes.iter().for_each(|node| cluster.kill(node));
                Box::new(move |cluster| nodes.iter().for_each(|node| cluster.restart(node)))
            }
        }
    }
}
