//! `ctl run`, with the command on another node than `ctl`.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use rung_tests::cluster::SOON;
use rung_tests::process::{is_running, signal};
use rung_tests::{Cluster, Run, eventually, run, until};

use super::{SERVE, shell, shop};

/// Runs its arguments on a pseudo-terminal.
const ON_TERMINAL: &str =
    "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))";

fn console(cluster: &Cluster, script: &str) -> Command {
    cluster.ctl_command("n1", &["run", "shop", "--", "sh", "-c", script])
}

/// Runs a program that gets `ctl` and its arguments as its last arguments.
fn wrapped(wrapper: &[&str], ctl: &Command) -> Run {
    let mut command = Command::new(wrapper[0]);
    run(command.args(&wrapper[1..]).arg(ctl.get_program()).args(ctl.get_args()), SOON)
}

/// Starts a script that first prints its process ID, and returns `ctl` and that ID.
fn started(cluster: &Cluster, script: &str) -> (Child, u32) {
    let mut command = console(cluster, script);
    let mut ctl = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(ctl.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    (ctl, line.trim().parse().unwrap())
}

fn exit_code(mut ctl: Child) -> Option<i32> {
    until("ctl exits", SOON, || ctl.try_wait().unwrap()).code()
}

// test: slice
#[test]
fn a_command_on_another_node_behaves_like_a_local_one() {
    let mut cluster = Cluster::builder().nodes(2).start();
    cluster.ctl(&["node", "cordon", "n1"]).expect(0);
    cluster.ctl(&["run", "shop", "--", "true"]).expect(5);
    let folder = shop(&mut cluster, SERVE, "");
    cluster.ctl(&["deploy", &folder]).expect(0);
    assert_eq!(shell(&cluster, "shop", "echo $RUNG_NODE"), "n2\n");

    let ran = run(&mut console(&cluster, "cat; printf out; printf err >&2; exit 42"), SOON);
    assert_eq!((ran.code, ran.stdout.as_str(), ran.stderr.as_str()), (42, "out", "err"));
    run(&mut console(&cluster, "kill -USR1 $$"), SOON).expect(138);
    let missing = cluster.ctl(&["run", "shop", "--", "no-such-program"]);
    assert!(missing.code != 0 && missing.stderr.contains("no-such-program"), "{missing}");

    // Far more than the input window and all buffers hold.
    let round_trip = "seq 2000000 | cksum; seq 2000000 | \"$@\" | cksum";
    let sums = wrapped(&["sh", "-c", round_trip, "sh"], &console(&cluster, "cat")).expect(0);
    let (sent, received) = sums.stdout.split_once('\n').unwrap();
    assert_eq!(sent, received.trim_end(), "{sums}");

    let size = console(&cluster, "test -t 0 && test -t 2 && stty size </dev/tty");
    wrapped(&["/usr/bin/python3", "-c", ON_TERMINAL], &size).expect(0).saying("24 80\r\n");

    let (ctl, _) = started(&cluster, "trap 'exit 9' TERM; echo $$; while :; do sleep 0.1; done");
    signal(ctl.id(), "TERM");
    assert_eq!(exit_code(ctl), Some(9));

    let (mut ctl, pid) = started(&cluster, "echo $$; exec sleep 999");
    assert!(is_running(pid));
    ctl.kill().unwrap();
    ctl.wait().unwrap();
    eventually("the command is stopped with its client", SOON, || !is_running(pid));

    let (ctl, _) = started(&cluster, "echo $$; exec sleep 999");
    cluster.kill("n2");
    assert_eq!(exit_code(ctl), Some(6));
}
