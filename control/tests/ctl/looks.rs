//! Commands that look, as tables, JSON and names.

use rung_api::{Event, Severity, Status, Token};
use rung_proto::{Code, Failure};
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::fake::{event, finding, status};
use crate::run::{PATIENCE, World, finish, start, until};

#[tokio::test]
async fn the_json_of_a_status_is_the_api_s_own() {
    let world = World::new().await;
    let ran = world.ctl(&["status", "-o", "json"]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(serde_json::from_str::<Status>(&ran.out).unwrap(), status());
    let ran = world.ctl(&["status"]).await;
    assert!(ran.out.starts_with("cluster shop  leader n1  index 42"), "{}", ran.out);
    assert!(!ran.out.contains('\u{1b}'));
    assert!(ran.out.lines().all(|line| line.chars().count() <= 80), "{}", ran.out);
}

#[tokio::test]
async fn status_and_app_show_report_the_error_rate() {
    let world = World::new().await;
    world.fake.state().status.apps[0].traffic = Some(rung_api::Traffic {
        window_ms: 60_000,
        requests: 600,
        errors: 588,
        p95_us: Some(4_250),
        missing: vec!["n3".to_owned()],
        ..Default::default()
    });
    let table = "\
APP     RELEASE  WEB  DOMAIN       REQUESTS  ERRORS  P95
photos  4        1/2  photos.test  10/s      98%     4.25 ms
";
    let warnings = "\
warning: photos: 588 of 600 requests in the last minute got a 5xx; see `ctl history --app photos`
warning: request rates lack samples of n3 from the last minute
";
    for command in [&["status"][..], &["app", "show", "photos"]] {
        let out = world.ctl(command).await.out;
        assert!(out.contains(table) && out.contains(warnings), "{out}");
    }
}

#[tokio::test]
async fn a_status_reports_the_failures_of_one_app_and_the_cluster_and_succeeds() {
    let world = World::new().await;
    let failure = |message| finding(Severity::Problem, "any", message, "");
    world.fake.state().status.failures = vec![
        failure("n3 is down").on_node("n3"),
        failure("the Redis of photos is full").of_store("redis/photos"),
        failure("the Redis of blog is full").of_store("redis/blog"),
    ];
    world.fake.state().status.warnings =
        ["n3 is down", "photos/0 is slow", "photos-2 is slow"].map(String::from).into();
    let all = world.ctl(&["status"]).await;
    assert_eq!((all.code, all.out.matches("failing: ").count()), (0, 3), "{all:?}");
    assert_eq!(all.out.matches("n3 is down").count(), 1, "{all:?}");
    let one = world.ctl(&["status", "--app", "photos"]).await;
    let lines = "warning: photos/0 is slow\n\nfailing: n3 is down\nfailing: the Redis of photos is full\nnext";
    assert!(one.code == 0 && one.out.contains(lines), "{one:?}");
    let unknown = world.ctl(&["status", "--app", "blog"]).await;
    assert!(unknown.code == 5 && unknown.err.contains("there is no app blog"), "{unknown:?}");
}

#[tokio::test]
async fn names_are_one_a_line() {
    let world = World::new().await;
    assert_eq!(world.ctl(&["node", "ls", "-o", "name"]).await.out, "n1\nn2\nn3\n");
    assert_eq!(world.ctl(&["app", "ls", "-o", "name"]).await.out, "photos\n");
    assert_eq!(world.ctl(&["env", "ls", "photos", "-o", "name"]).await.out, "SECRET\n");
}

#[tokio::test]
async fn tables_look_like_this() {
    let world = World::new().await;
    let top = world.ctl(&["top"]).await.out;
    assert!(top.ends_with("30 MB\n\n1 actor restarted; see `ctl top --tree`\n"), "{top}");
    assert_eq!(
        world.ctl(&["top", "--tree"]).await.out,
        "\
NODE  CPU  CORES  MEMORY            DISK FREE  RECEIVED  SENT   RUNGD
n1    25%  4      1.9 GB of 7.5 GB  37 GB      1.1 MB    96 kB  30 MB

NODE  ACTOR      ROLE  WAITING  CAPACITY  HANDLED  RESTARTS
n1    placement  -     3        256       12345    1
"
    );
    assert_eq!(
        world.ctl(&["audit"]).await.out,
        "\
INDEX  TIME            BY              ACTION
5      09-21 14:13:20  root (for ada)  drain n2
"
    );
    assert_eq!(
        world.ctl(&["app", "show", "photos"]).await.out,
        "\
APP     RELEASE  WEB  DOMAIN
photos  4        1/2  photos.test

INSTANCE  APP     NODE  STATE     RELEASE  RESTARTS  PROBLEM
11        photos  n1    healthy   4        0
12        photos  n2    starting  4        0
"
    );
    assert_eq!(
        world.ctl(&["events"]).await.out,
        "\
09-21 14:13:20  node-joined         n2 joined
09-21 14:13:20  deployed            photos 4
"
    );
    assert_eq!(world.ctl(&["app", "show", "nothing"]).await.code, 5);
    assert_eq!(world.ctl(&["env", "ls", "nothing"]).await.code, 5);
    assert_eq!(world.ctl(&["op", "show", "99"]).await.code, 5);
}

#[tokio::test]
async fn events_are_streamed_as_lines_of_json() {
    let world = World::new().await;
    let mut child = world.start(&["events", "-w", "--since", "3", "-o", "json"]);
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut next = async || {
        let line = tokio::time::timeout(PATIENCE, lines.next_line()).await.unwrap();
        serde_json::from_str::<Event>(&line.unwrap().unwrap()).unwrap()
    };
    assert_eq!(next().await.index, 9);
    world.fake.add_event(event(10, "node-down", "n3 is down"));
    assert_eq!(next().await.kind, "node-down");
    // The stream does not end by itself; when the node ends, it was cut off.
    world.server.stop().await;
    assert_eq!(finish(child).await.code, 6);
}

#[tokio::test]
async fn a_reader_that_has_enough_ends_a_stream_quietly() {
    let world = World::new().await;
    let mut child = world.start(&["events", "-w"]);
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.next_line().await.unwrap().unwrap().ends_with("n2 joined"));
    drop(lines);
    until("the events are followed", || world.fake.watchers() == 1).await;
    world.fake.add_event(event(10, "node-down", "n3 is down"));
    let ran = finish(child).await;
    assert_eq!((ran.code, ran.err.as_str()), (0, ""));
    until("the stream ended", || world.fake.watchers() == 0).await;
}

#[tokio::test]
async fn the_doctor_fails_when_there_is_a_problem() {
    let world = World::new().await;
    let ran = world.ctl(&["doctor"]).await;
    assert_eq!((ran.code, ran.out.as_str()), (0, "ok       clock         within 3 ms\n"));
    let problem = finding(Severity::Problem, "disk", "n2 has 1% left", "make room on n2");
    world.fake.state().findings.push(problem);
    let ran = world.ctl(&["doctor"]).await;
    assert_eq!(ran.code, 1);
    assert!(ran.out.starts_with("problem  disk"), "{}", ran.out);
    assert!(ran.out.contains("next: make room on n2\n"), "{}", ran.out);
}

#[tokio::test]
async fn the_doctor_merges_repeats_only_in_its_default_output() {
    let world = World::new().await;
    let messages = ["a has 1 replica", "b has 1 replica", "c has 2 replicas", "d has 1 replica"];
    let findings = messages.map(|it| finding(Severity::Warning, "databases", it, "add nodes"));
    world.fake.state().findings = findings.to_vec();
    let out = world.ctl(&["doctor"]).await.out;
    let merged = "warning  databases     a has 1 replica (also b, d)";
    assert_eq!(
        Vec::from_iter(out.lines().map(str::trim)),
        [merged, messages[2], "next: add nodes"]
    );
    for format in ["wide", "json"] {
        let out = world.ctl(&["doctor", "-o", format]).await.out;
        assert!(messages.iter().all(|message| out.contains(message)), "{out}");
    }
}

#[tokio::test]
async fn a_token_is_all_that_standard_output_gets() {
    let world = World::new().await;
    let ran = world.ctl(&["token", "create", "--ttl", "10m", "--uses", "3"]).await;
    assert_eq!((ran.code, ran.out.as_str()), (0, "rung1.aa.bb\n"));
    assert!(ran.err.starts_with("token beef01: 3 uses"), "{}", ran.err);
    let ran = world.ctl(&["token", "ls", "-o", "json"]).await;
    let tokens: Vec<Token> = serde_json::from_str(&ran.out).unwrap();
    assert_eq!((tokens[0].uses_left, tokens.len()), (3, 1));
    assert_eq!(world.ctl(&["token", "revoke", "beef01"]).await.out, "token beef01 is revoked\n");
    assert_eq!(world.ctl(&["token", "revoke", "beef01"]).await.code, 5);
}

#[tokio::test]
async fn the_dashboard_s_link_is_printed() {
    let world = World::new().await;
    let ran = world.ctl(&["ui"]).await;
    let start = format!("http://{}/ui?ticket=", world.server.tcp_addr());
    assert!(ran.out.starts_with(&start), "{}", ran.out);
}

#[tokio::test]
async fn codes_operations_and_nodes_are_explained() {
    // Codes need no node.
    let ran = finish(start(None, &["explain", "no-quorum"])).await;
    assert_eq!(ran.code, 0);
    assert!(ran.out.starts_with("no-quorum (ctl exits with 6)\n\nToo few control voters"));
    assert!(ran.out.lines().all(|line| line.chars().count() <= 80));
    let ran = finish(start(None, &["explain"])).await;
    assert!(ran.out.lines().count() > 25 && ran.out.contains("no-candidate"));
    let world = World::new().await;
    let failure = Failure::new(Code::AppFailed, "photos 5 is bad").because("| boom");
    world.fake.state().script =
        crate::fake::Script::End(rung_api::OperationState::Failed, Some(failure));
    world.ctl(&["node", "drain", "n2"]).await;
    let ran = world.ctl(&["explain", "7"]).await;
    for part in ["operation 7 deploy: failed", "  why:  | boom", "The app's process failed."] {
        assert!(ran.out.contains(part), "{}", ran.out);
    }
    let ran = world.ctl(&["explain", "n3"]).await;
    assert!(ran.out.contains("n3 is not responding."), "{}", ran.out);
    let ran = world.ctl(&["explain", "nonsense"]).await;
    assert_eq!(ran.code, 5, "{ran:?}");
}

#[tokio::test]
async fn help_and_completions_need_no_node() {
    let ran = finish(start(None, &["--help"])).await;
    assert_eq!(ran.code, 0);
    for part in
        ["Inspection:", "Nodes and roles:", "Exit codes:", "--data <DIR>", "ctl init && ctl deploy"]
    {
        assert!(ran.out.contains(part), "{part}\n{}", ran.out);
    }
    assert_eq!(finish(start(None, &[])).await.code, 2);
    for shell in ["bash", "zsh", "fish"] {
        let ran = finish(start(None, &["completions", shell])).await;
        assert!(ran.code == 0 && ran.out.contains("rollback"), "{shell}");
    }
}

#[tokio::test]
async fn no_format_passes_on_terminal_escapes_and_json_keeps_the_name() {
    let (world, name) = (World::new().await, "a\u{1b}]0;title\u{7}\u{9b}2J\u{7f}");
    world.fake.state().status.apps[0].name = name.to_owned();
    for format in ["table", "wide", "name", "json"] {
        let out = world.ctl(&["app", "ls", "-o", format]).await.out;
        assert!(out.contains("title"), "{out:?}");
        assert!(out.chars().all(|it| it == '\n' || !it.is_control()), "{out:?}");
        if format == "json" {
            assert_eq!(serde_json::from_str::<serde_json::Value>(&out).unwrap()[0]["name"], name);
        }
    }
}
