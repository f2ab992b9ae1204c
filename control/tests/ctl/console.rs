//! `ctl run`, `ctl db shell` and `ctl cron`.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use rung_api::{Change, CronJob, FinishedRun};
use rung_proto::run::{
    Console, Input, Output, RunOutcome, RunResult, STDIN_WINDOW_BYTES, WindowSize,
};
use rung_proto::{Code, Failure, InstanceId, OperationId};
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{self, OpenptFlags};
use rustix::termios::{self, LocalModes, Winsize};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

use crate::fake::{NOW_MS, Script};
use crate::node_end::NodeEnd;
use crate::run::{World, command, finish, until};

const SUCCESS: RunOutcome = RunOutcome::Exited { code: 0 };

/// Starts `ctl run`, and waits for its first frame.
async fn attached(world: &World, adjust: impl FnOnce(&mut Command)) -> (Child, NodeEnd, Console) {
    world.fake.state().next_scripts.push_back(Script::Stuck);
    let (mut node, at) = (world.node_end(), world.fake.state().operations.len());
    let mut ctl = command(Some(world.data()), &["run", "photos", "--", "sh", "-c", "a b", "-o"]);
    adjust(&mut ctl);
    let child = ctl.spawn().unwrap();
    world.create_run(at).await;
    let Some(Input::Start(console)) = node.receive().await else { panic!("no start") };
    (child, node, console)
}

fn send_signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap(), signal).unwrap();
}

#[tokio::test]
async fn output_is_byte_exact_and_arguments_stay_out_of_the_change() {
    let world = World::new().await;
    let (child, mut node, console) = attached(&world, |_| {}).await;
    assert_eq!((console.argv.join("|").as_str(), console.terminal), ("sh|-c|a b|-o", None));
    assert_eq!(node.receive().await, Some(Input::StdinEof));
    node.send(Output::Stdout(b"\xff\x1b[1m\r\n\0".to_vec().into())).await;
    node.send(Output::Stderr("no line feed".into())).await;
    node.end(RunOutcome::Exited { code: 42 }).await;
    let output = child.wait_with_output().await.unwrap();
    assert_eq!(output.status.code(), Some(42));
    assert_eq!(output.stdout, b"\xff\x1b[1m\r\n\0");
    assert_eq!(output.stderr, b"no line feed");
    let expected =
        Change::Run { app: "photos".to_owned(), program: "sh".to_owned(), service: None };
    assert_eq!(world.fake.state().changes[0].change, expected);
}

#[tokio::test]
async fn every_end_of_a_command_has_its_exit_code() {
    let world = World::new().await;
    let refusal = Failure::new(Code::Precondition, "another client is attached");
    let ended = |outcome| Some(Output::Ended(RunResult::new(outcome, "the detail")));
    for (last, code, message) in [
        (ended(RunOutcome::Signaled { signal: 15 }), 143, ""),
        (ended(RunOutcome::OutOfMemory), 137, "ran out of memory"),
        (ended(RunOutcome::Failed), 1, "the detail"),
        (ended(RunOutcome::TimedOut), 1, "exceeded its timeout"),
        (ended(RunOutcome::Lost), 6, "lost with its node"),
        (Some(Output::Refused(refusal)), 5, "another client"),
        (None, 6, "outcome-unknown"),
    ] {
        let (child, mut node, _) = attached(&world, |_| {}).await;
        if let Some(last) = last {
            node.send(last).await;
        }
        drop(node);
        let ran = finish(child).await;
        assert_eq!((ran.code, ran.out.as_str()), (code, ""), "{ran:?}");
        assert!(ran.err.contains(message) && ran.err.is_empty() == message.is_empty(), "{ran:?}");
    }
}

#[tokio::test]
async fn unacknowledged_input_stops_at_the_window_and_does_not_delay_signals() {
    let world = World::new().await;
    let input: Vec<u8> = (0..4 * STDIN_WINDOW_BYTES).map(|at| (at % 251) as u8).collect();
    let path = world.data().join("input");
    fs::write(&path, &input).unwrap();
    let file = File::open(path).unwrap();
    let (child, mut node, _) = attached(&world, |ctl| _ = ctl.stdin(file)).await;
    let mut received = Vec::new();
    while received.len() < STDIN_WINDOW_BYTES {
        let Some(Input::Stdin(bytes)) = node.receive().await else { panic!("no input") };
        received.extend(bytes);
    }
    for signal in [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT] {
        send_signal(&child, signal);
        assert_eq!(node.receive().await, Some(Input::Signal(signal.as_raw())));
    }
    node.send(Output::StdinAck(received.len())).await;
    while let Some(Input::Stdin(bytes)) = node.receive().await {
        node.send(Output::StdinAck(bytes.len())).await;
        received.extend(bytes);
    }
    assert!(received == input);
    node.end(SUCCESS).await;
    assert_eq!(finish(child).await.code, 0);
}

#[tokio::test]
async fn a_repeated_sigterm_disconnects_from_a_node_that_does_not_respond() {
    let world = World::new().await;
    let (child, mut node, _) = attached(&world, |ctl| _ = ctl.stdin(Stdio::piped())).await;
    send_signal(&child, Signal::TERM);
    assert_eq!(node.receive().await, Some(Input::Signal(Signal::TERM.as_raw())));
    send_signal(&child, Signal::TERM);
    let ran = finish(child).await;
    assert!(ran.code == 6 && ran.err.contains("second signal"), "{ran:?}");
}

#[tokio::test]
async fn input_follows_a_run_that_moves_before_it_starts() {
    let world = World::new().await;
    let (mut child, mut first, _) = attached(&world, |ctl| _ = ctl.stdin(Stdio::piped())).await;
    child.stdin.take().unwrap().write_all(b"input").await.unwrap();
    assert_eq!(first.receive().await, Some(Input::Stdin("input".into())));
    let mut second = world.node_end();
    first.send(Output::Refused(Failure::new(Code::NotFound, "it has moved"))).await;
    assert!(matches!(second.receive().await, Some(Input::Start(_))));
    assert_eq!(second.receive().await, Some(Input::Stdin("input".into())));
    assert_eq!(second.receive().await, Some(Input::StdinEof));
    second.end(SUCCESS).await;
    assert_eq!(finish(child).await.code, 0);
}

#[tokio::test]
async fn a_closed_pipe_disconnects_the_command() {
    let world = World::new().await;
    let (mut child, mut node, _) = attached(&world, |_| {}).await;
    drop(child.stdout.take());
    // Another test may have forked, and then holds the pipe until its `exec`.
    node.send(Output::Stdout(vec![b'x'; 512 << 10].into())).await;
    while node.receive().await.is_some() {}
    assert_eq!(finish(child).await.code, 141);
}

#[tokio::test]
async fn an_interrupt_before_attaching_cancels_the_operation() {
    let world = World::new().await;
    world.fake.state().next_scripts.push_back(Script::Stuck);
    let child = world.start(&["run", "photos", "ls", "-l"]);
    until("it is submitted", || !world.fake.state().operations.is_empty()).await;
    send_signal(&child, Signal::INT);
    assert_eq!(finish(child).await.code, 130);
    assert_eq!(
        world.fake.state().changes[1].change,
        Change::CancelOperation { id: OperationId(7) }
    );
}

#[tokio::test]
async fn a_terminal_is_raw_resized_and_restored() {
    let world = World::new().await;
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = pty::openpt(flags).unwrap();
    pty::unlockpt(&master).unwrap();
    let terminal = || pty::ioctl_tiocgptpeer(&master, flags).unwrap();
    let resize = |ws_row, ws_col| {
        let size = Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 };
        termios::tcsetwinsize(&master, size).unwrap();
    };
    let probe = terminal();
    let is_raw = || !termios::tcgetattr(&probe).unwrap().local_modes.contains(LocalModes::ICANON);
    resize(30, 100);
    let on_terminal =
        |ctl: &mut Command| _ = ctl.stdin(terminal()).stdout(terminal()).env("TERM", "vt220");
    let (child, mut node, console) = attached(&world, on_terminal).await;
    assert_eq!(console.terminal, Some(("vt220".to_owned(), WindowSize { rows: 30, columns: 100 })));
    assert!(is_raw());
    rustix::io::write(&master, b"\x03").unwrap();
    assert_eq!(node.receive().await, Some(Input::Stdin("\x03".into())));
    resize(40, 120);
    send_signal(&child, Signal::WINCH);
    assert_eq!(node.receive().await, Some(Input::Resize(WindowSize { rows: 40, columns: 120 })));
    drop(node);
    assert_eq!(finish(child).await.code, 6);
    assert!(!is_raw());
}

#[tokio::test]
async fn db_shell_passes_the_password_in_the_environment() {
    let world = World::new().await;
    let shell = || {
        let mut ctl = command(Some(world.data()), &["db", "shell", "photos", "--", "-c", "a b"]);
        finish(ctl.env("PATH", world.data()).spawn().unwrap())
    };
    let missing = shell().await;
    assert!(missing.code == 5 && missing.err.contains("psql is not installed"), "{missing:?}");
    let psql = world.data().join("psql");
    fs::write(&psql, "#!/bin/sh\nprintf '%s|' \"$PGPASSWORD\" \"$@\"; exit 3").unwrap();
    fs::set_permissions(&psql, fs::Permissions::from_mode(0o755)).unwrap();
    let ran = shell().await;
    let expected = "secret|--dbname|postgres://photos@127.0.0.11:5432/photos|-c|a b|";
    assert_eq!((ran.code, ran.out.as_str()), (3, expected), "{ran:?}");
}

#[tokio::test]
async fn cron_jobs_are_listed_and_run() {
    let world = World::new().await;
    let result = RunResult::new(RunOutcome::Exited { code: 3 }, "");
    let (id, node) = (InstanceId(1), "n2".to_owned());
    let failed = FinishedRun { id, node, started_ms: 0, ended_ms: 1500, result };
    let job = |app: &str, last| CronJob {
        app: app.to_owned(),
        name: "clean".to_owned(),
        schedule: "*/5 * * * *".to_owned(),
        timezone: "Europe/Berlin".to_owned(),
        command: "./clean".to_owned(),
        next_ms: Some(NOW_MS),
        running: None,
        last,
        skipped: 0,
    };
    let jobs = vec![job("photos", Some(failed)), job("shop", None)];
    world.fake.state().cron_jobs = jobs.clone();
    assert_eq!(world.ctl(&["cron", "ls", "-o", "name"]).await.out, "photos/clean\nshop/clean\n");
    let table = world.ctl(&["cron", "ls", "photos"]).await.out;
    for text in ["*/5 * * * *", "Europe/Berlin", "exit 3", "09-21 14:13:20"] {
        assert!(table.contains(text) && !table.contains("shop"), "{text}\n{table}");
    }
    let json = world.ctl(&["cron", "ls", "-o", "json"]).await.out;
    assert_eq!(serde_json::from_str::<Vec<CronJob>>(&json).unwrap(), jobs);
    assert_eq!(world.ctl(&["cron", "ls", "nothing"]).await.code, 5);
    assert_eq!(world.ctl(&["cron", "run", "photos", "clean"]).await.code, 0);
    let expected = Change::RunCron { app: "photos".to_owned(), name: "clean".to_owned() };
    assert_eq!(world.fake.state().changes[0].change, expected);
}
