//! pretix from its published package, with a Celery worker, a cron job, PostgreSQL, the cache and
//! a shared directory.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rung_proto::Role;
use rung_tests::{Cluster, Run, eventually, run, until};

/// The first deploy installs over 100 packages and applies about 300 migrations.
const TIMEOUT: Duration = Duration::from_secs(1800);
const LOG_TIMEOUT: Duration = Duration::from_secs(60);
const EMAIL: &str = "ann@site.test";
const PASSWORD: &str = "correct horse battery";
/// The click-through listens on this port as the app's mail server.
const SMTP_PORT: u16 = 2525;

fn client_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name)
}

#[track_caller]
fn ctl(cluster: &Cluster, arguments: &[&str]) -> Run {
    run(&mut cluster.ctl_command("n1", arguments), TIMEOUT).expect(0)
}

#[track_caller]
fn deploy(cluster: &Cluster, smtp_host: Ipv4Addr) {
    let (folder, secrets) = (client_file("pretix"), cluster.dir().join("tickets.env"));
    let mail = format!("PRETIX_MAIL_HOST={smtp_host}\nPRETIX_MAIL_PORT={SMTP_PORT}\n");
    fs::write(&secrets, format!("PRETIX_DJANGO_SECRET=0123456789abcdef\n{mail}")).unwrap();
    ctl(cluster, &["deploy", folder.to_str().unwrap(), "--env-file", secrets.to_str().unwrap()])
        .saying("install Python dependencies from requirements.txt")
        .saying("Applying sessions.0001_initial");
    cluster.wait_healthy("tickets", 2);
}

#[track_caller]
fn create_admin(cluster: &Cluster) {
    let password = format!("DJANGO_SUPERUSER_PASSWORD={PASSWORD}");
    let mut arguments = vec!["run", "tickets", "--", "env", &password];
    arguments.extend(["python", "-m", "pretix", "createsuperuser", "--noinput", "--email", EMAIL]);
    ctl(cluster, &arguments).saying("Superuser created successfully");
}

// test: long
#[test]
fn a_ticket_is_ordered_through_the_worker_and_the_cron_job_runs() {
    let cluster = Cluster::builder().nodes(3).start();
    let smtp_host = cluster.ip("n1");
    deploy(&cluster, smtp_host);
    create_admin(&cluster);

    let nodes = cluster.status().nodes.into_iter().filter(|node| node.roles.contains(&Role::Lb));
    let mut shop = Command::new("/usr/bin/python3");
    shop.arg("-B").arg(client_file("pretix_shop.py")).args(["roses", EMAIL, PASSWORD]);
    shop.arg(format!("{smtp_host}:{SMTP_PORT}"));
    shop.args(nodes.map(|node| cluster.http(&node.name).to_string()));
    run(&mut shop, TIMEOUT).expect(0).saying("pretix has the order");
    eventually("the worker has logged the job", LOG_TIMEOUT, || {
        let log = ctl(&cluster, &["logs", "tickets", "-n", "1000"]).stdout;
        log.lines().any(|line| line.contains("perform_order") && line.contains("succeeded"))
    });

    // The job also runs on its schedule, and runs cannot overlap.
    let periodic = until("no scheduled run is in progress", TIMEOUT, || {
        let mut command = cluster.ctl_command("n1", &["cron", "run", "tickets", "periodic"]);
        Some(run(&mut command, TIMEOUT)).filter(|result| !result.says("code: operation-running"))
    });
    let periodic = periodic.expect(0).saying("Completed pretix.base.services.orders.expire_orders");
    assert!(!periodic.says("ERROR"), "{}{}", periodic.stdout, periodic.stderr);
}
