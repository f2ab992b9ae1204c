//! `--app`, `./rung.toml`, filters and completion, with the real program.

use rung_api::{Change, Event};
use rung_proto::{Code, Failure};

use crate::fake::{Script, event};
use crate::run::{Ran, World, command, finish};

async fn beside_manifest(world: &World, line: &str) -> Ran {
    let mut ctl = command(Some(world.data()), &Vec::from_iter(line.split(' ')));
    finish(ctl.current_dir(world.app_folder()).spawn().unwrap()).await
}

#[tokio::test]
async fn the_manifest_supplies_a_missing_app_but_not_for_a_deletion() {
    let world = World::new().await;
    let ran = beside_manifest(&world, "env ls -o name").await;
    assert_eq!((&*ran.out, &*ran.err), ("SECRET\n", "using the app photos of ./rung.toml\n"));
    assert_eq!(beside_manifest(&world, "env ls -a photos -o name").await.err, "");
    for line in ["app rm", "app rm --with-data --yes", "db rm", "cache purge", "deploy -a shop"] {
        assert_eq!(beside_manifest(&world, line).await.code, 2, "{line}");
    }
    assert!(world.fake.state().changes.is_empty());
}

#[tokio::test]
async fn scale_uses_the_manifest_only_if_the_node_needs_an_app() {
    let world = World::new().await;
    assert_eq!(beside_manifest(&world, "scale web 2").await.code, 0);
    let refusal = Failure::new(Code::Usage, "there is more than one app");
    world.fake.state().next_scripts.push_back(Script::Refuse(refusal));
    let ran = beside_manifest(&world, "scale web 2").await;
    assert!(ran.code == 0 && ran.err.starts_with("using the app photos"), "{ran:?}");
    let changes = Vec::from_iter(world.fake.state().changes.iter().map(|it| it.change.clone()));
    let scale = |app: Option<&str>| Change::ScaleWeb { app: app.map(str::to_owned), count: 2 };
    assert_eq!(changes, [scale(None), scale(None), scale(Some("photos"))]);
}

#[tokio::test]
async fn events_are_filtered_by_app_time_and_index() {
    let world = World::new().await;
    let of = |app: &str, event| Event { app: Some(app.to_owned()), ..event };
    world.fake.add_event(of("photos", event(10, "release", "release 5")));
    world.fake.add_event(of("shop", event(11, "release", "shop calls photos")));
    world.fake.add_event(event(12, "operation-started", "restart photos-staging"));
    world.fake.add_event(Event { at_ms: u64::MAX, ..event(13, "node-joined", "n4 joined") });
    world.fake.state().events.iter_mut().take(5).for_each(|it| it.at_ms = 1000 * it.index);
    for (options, expected) in [
        ("-a photos", "9\n10\n"),
        ("--since 11", "12\n13\n"),
        ("--since 10m", "13\n"),
        ("--since 1970-01-01T00:00:10Z -a photos", "10\n"),
    ] {
        let ran = beside_manifest(&world, &format!("events -o name {options}")).await;
        assert_eq!(ran.out, expected, "{options}: {ran:?}");
    }
}

#[tokio::test]
async fn lists_are_filtered_only_by_the_option() {
    let world = World::new().await;
    world.fake.state().status.apps[0].name = "shop".to_owned();
    assert_eq!(beside_manifest(&world, "app ls -o name").await.out, "shop\n");
    assert_eq!(world.ctl(&["app", "ls", "-a", "photos", "--json"]).await.out, "[]\n");
    assert_eq!(world.ctl(&["--json", "db", "ls", "-a", "other"]).await.out, "[]\n");
}

#[tokio::test]
async fn bash_completes_the_names_of_apps_and_nodes() {
    let world = World::new().await;
    let script = world.ctl(&["completions", "bash"]).await.out;
    let file = world.data().join("ctl.bash");
    std::fs::write(&file, script).unwrap();
    let complete = r#". "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
        _ctl "$1" "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[*]}""#;
    for (line, expected) in [
        ("logs ", "photos"),
        ("cron run --app p", "photos"),
        ("node drain ", "n1 n2 n3"),
        ("logs -a photos --node = n2", "n2"),
        ("cron run -a photos p", ""),
        ("rollb", "rollback"),
    ] {
        let mut bash = tokio::process::Command::new("bash");
        bash.args(["-c", complete]).arg(&file).args([env!("CARGO_BIN_EXE_ctl"), "--data"]);
        let output = bash.arg(world.data()).args(line.split(' ')).output().await.unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), expected, "{line}");
    }
}
