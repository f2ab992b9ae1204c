//! Clients that others wrote, as `scripts/test.sh` installs them.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::cluster::{Cluster, until};

/// Reports a skip if the client is not installed.
fn installed(path: &str) -> Option<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../../target/test-clients");
    if !root.join(path).exists() {
        rung_test_support::skip(format!("{path} is not installed; scripts/test.sh installs it"));
        return None;
    }
    Some(root.join(path))
}

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(name)
}

#[track_caller]
fn succeeds(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let (out, error) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{command:?}: {out}{error}");
    out
}

fn python(module: &str) -> Option<Command> {
    installed(&format!("python/bin/{module}"))?;
    let mut command = Command::new(installed("python/bin/python")?);
    command.env("PYTHONDONTWRITEBYTECODE", "1").env("PYTHONPATH", script(""));
    Some(command)
}

#[test]
fn pika_works() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let Some(mut python) = python("python") else { return };
    let out = succeeds(python.arg(script("pika_client.py")).arg(node.url()));
    assert_eq!(out.trim(), "pika is content");
    until("the connections are gone", || node.server().connections() == 0);
}

#[test]
fn amqplib_works() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let Some(modules) = installed("node/node_modules") else { return };
    let mut program = Command::new("node");
    program.env("NODE_PATH", modules).arg(script("amqplib_client.js")).arg(node.url());
    assert_eq!(succeeds(&mut program).trim(), "amqplib is content");
}

/// Ends a worker with its test.
struct Worker(Child);

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_worker_of_celery_does_its_tasks_through_a_failover() {
    let cluster = Cluster::single();
    let node = &cluster.nodes[0];
    let Some(mut worker) = python("celery") else { return };
    let dir = tempfile::tempdir().unwrap();
    let lines = dir.path().join("lines");
    std::fs::write(&lines, "").unwrap();
    worker.env("QUEUE_URL", node.url()).current_dir(dir.path());
    worker.args(["-m", "celery", "-A", "celery_tasks", "worker", "-P", "threads", "-c", "2"]);
    let log = std::fs::File::create(dir.path().join("log")).unwrap();
    worker.stdout(log.try_clone().unwrap()).stderr(log);
    let _worker = Worker(worker.spawn().unwrap());
    let mut client = python("celery").unwrap();
    client.env("QUEUE_URL", node.url()).arg(script("celery_client.py")).arg(&lines);
    let mut client = client.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Results are not waited for any more then: they live in a leader's memory alone. What is
    // due later still is.
    until("the task without a delay is done", || {
        std::fs::read_to_string(&lines).unwrap().contains("at once")
            || client.try_wait().unwrap().is_some()
    });
    cluster.replace_broker();
    let output = client.wait_with_output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let log = std::fs::read_to_string(dir.path().join("log")).unwrap();
    assert!(output.status.success(), "{}{}{log}", text(&output.stdout), text(&output.stderr));
}
