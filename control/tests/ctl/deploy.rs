//! `ctl deploy`: variables, the output of runs, and superseding earlier operations.

use std::collections::BTreeMap;
use std::fs;

use rung_api::{Change, OperationState, StepState};
use rung_proto::run::{Output, RunOutcome};
use rung_proto::{Code, Digest, Failure, OperationId};

use crate::fake::Script;
use crate::run::{World, finish, until};

const DEPLOY: Change = Change::Deploy { bundle: Digest([7; 32]) };
const CANCEL: Change = Change::CancelOperation { id: OperationId(7) };

fn changes(world: &World) -> Vec<Change> {
    world.fake.state().changes.iter().map(|request| request.change.clone()).collect()
}

fn busy() -> Script {
    Script::Refuse(Failure::new(Code::OperationRunning, "operation 7 is changing the same thing"))
}

/// A cluster that is running operation 7, and responds to the next change as `next` specifies.
async fn with_running(kind: &str, next: Script) -> (World, String) {
    let world = World::new().await;
    let folder = world.app_folder().to_str().unwrap().to_owned();
    world.fake.state().next_scripts.extend([Script::Stuck, next]);
    let _first = world.start(&["deploy", &folder]);
    let summary = format!("{kind} photos release 5");
    world.edit_operation(0, |it| (it.kind, it.summary) = (kind.to_owned(), summary)).await;
    world.fake.state().changes.clear();
    (world, folder)
}

#[tokio::test]
async fn an_env_file_is_sent_with_the_deploy_and_is_not_packed() {
    let world = World::new().await;
    let (folder, file) = (world.app_folder(), world.app_folder().join("prod.vars"));
    let deploy = ["deploy", folder.to_str().unwrap(), "--env-file", file.to_str().unwrap()];
    assert_eq!(world.ctl(&deploy).await.code, 2);
    assert_eq!(world.ctl(&deploy[..2]).await.code, 0);
    let without_file = world.fake.state().bundle.clone();
    fs::write(&file, "\u{feff}PORT=3000\r\nKEY='a b'\r\n").unwrap();
    let ran = world.ctl(&deploy).await;
    assert!(ran.code == 0 && ran.err.starts_with("skipped PORT in "), "{ran:?}");
    assert_eq!(world.fake.state().bundle, without_file);
    let set = BTreeMap::from([("KEY".to_owned(), "a b".to_owned())]);
    assert_eq!(changes(&world), [DEPLOY, Change::DeployWithEnv { bundle: Digest([7; 32]), set }]);
}

#[tokio::test]
async fn the_build_is_planned_before_anything_is_uploaded() {
    let world = World::new().await;
    let folder = world.app_folder();
    let manifest = fs::read_to_string(folder.join("rung.toml")).unwrap() + "[build]\n";
    fs::write(folder.join("rung.toml"), &manifest).unwrap();
    let ran = world.ctl(&["deploy", folder.to_str().unwrap()]).await;
    assert!(ran.code == 2 && ran.err.contains("no build steps"), "{ran:?}");
    assert!(world.fake.state().bundle.is_empty());
    fs::write(folder.join("rung.toml"), manifest + "command = 'make'").unwrap();
    let ran = world.ctl(&["deploy", folder.to_str().unwrap()]).await;
    assert!(ran.err.contains("build plan:\n  1. run the build command\n"), "{ran:?}");
}

#[tokio::test]
async fn the_output_of_a_run_is_complete_before_the_result_of_its_step() {
    let world = World::new().await;
    world.fake.state().script = Script::Stuck;
    let no_node = Failure::new(Code::Unreachable, "the run has no node");
    world.fake.state().attaches.push_back(Err(no_node));
    let mut node = world.node_end();
    let child = world.start(&["deploy", world.app_folder().to_str().unwrap()]);
    world.create_run(0).await;
    until("it is attached", || world.fake.state().attaches.is_empty()).await;
    world.fake.finish(OperationId(7), OperationState::Done, None);
    until("the operation is sent", || world.fake.watchers() == 0).await;
    node.send(Output::Stdout("\u{1b}[2Jfirst\nla".into())).await;
    node.send(Output::Stdout("st".into())).await;
    node.end(RunOutcome::Exited { code: 0 }).await;
    let ran = finish(child).await;
    assert_eq!((ran.code, ran.out.as_str()), (0, "done: photos runs release 5 (4.2 s)\n"));
    assert!(ran.err.contains("    | first\n    | last\n  done    start an instance"), "{ran:?}");
}

#[tokio::test]
async fn a_run_that_cannot_be_attached_to_does_not_fail_the_command() {
    let world = World::new().await;
    world.fake.state().script = Script::Stuck;
    let child = world.start(&["deploy", world.app_folder().to_str().unwrap()]);
    world.create_run(0).await;
    world.fake.finish(OperationId(7), OperationState::Done, None);
    assert_eq!(finish(child).await.code, 0);
}

#[tokio::test]
async fn a_deploy_supersedes_an_earlier_change_of_its_app() {
    for (kind, response) in
        [("deploy", busy()), ("rollback", busy()), ("env", busy()), ("deploy", Script::Nothing)]
    {
        let (world, folder) = with_running(kind, response).await;
        let ran = world.ctl(&["deploy", &folder]).await;
        assert!(ran.code == 0 && ran.err.contains("canceling operation 7"), "{ran:?}");
        assert_eq!(ran.out.lines().count(), 1, "{ran:?}");
        assert_eq!(changes(&world), [DEPLOY, CANCEL, DEPLOY]);
    }
}

#[tokio::test]
async fn conditional_deploys_and_other_kinds_of_operation_cancel_nothing() {
    for (kind, options) in
        [("scale", &[][..]), ("deploy", &["--dry-run"]), ("deploy", &["--if-index", "42"])]
    {
        let (world, folder) = with_running(kind, busy()).await;
        assert_eq!(world.ctl(&[&["deploy", &folder], options].concat()).await.code, 5);
        assert_eq!(changes(&world), [DEPLOY]);
    }
}

#[tokio::test]
async fn only_an_explicit_cancel_interrupts_a_release_command() {
    let (world, folder) = with_running("deploy", busy()).await;
    world.edit_operation(0, |it| it.steps[2].name = "run the release command".to_owned()).await;
    // The release command starts between the check and the cancellation.
    let changed = Failure::new(Code::IndexChanged, "the state has changed");
    world.fake.state().script = Script::Refuse(changed);
    let child = world.start(&["deploy", &folder]);
    until("it tries to cancel", || changes(&world).contains(&CANCEL)).await;
    world.edit_operation(0, |it| it.steps[2].state = StepState::Running).await;
    let ran = finish(child).await;
    assert!(ran.code == 5 && ran.err.contains("`ctl op cancel 7`"), "{ran:?}");
    assert!(world.fake.state().changes[1..].iter().all(|request| request.if_index == Some(42)));

    world.fake.state().script = Script::End(OperationState::Done, None);
    assert_eq!(world.ctl(&["op", "cancel", "7"]).await.code, 0);
    assert_eq!(world.fake.state().operations[0].state, OperationState::RolledBack);
}

#[tokio::test]
async fn a_rollback_during_a_deploy_only_cancels_it() {
    let rollback =
        |release| Change::Rollback { app: "photos".to_owned(), release, accept_data_loss: false };
    let no_earlier = Failure::new(Code::Precondition, "photos has no release before 1");
    for response in [busy(), Script::Refuse(no_earlier)] {
        let (world, _) = with_running("deploy", response).await;
        let ran = world.ctl(&["rollback", "photos"]).await;
        assert!(ran.code == 0 && ran.out.starts_with("done: canceled operation 7"), "{ran:?}");
        assert_eq!(changes(&world), [rollback(None), CANCEL]);
    }
    let (world, _) = with_running("deploy", busy()).await;
    assert_eq!(world.ctl(&["rollback", "photos", "--to", "2"]).await.code, 0);
    assert_eq!(changes(&world), [rollback(Some(2)), CANCEL, rollback(Some(2))]);
}

#[tokio::test]
async fn a_manifest_file_is_never_replaced_by_the_one_beside_it() {
    let world = World::new().await;
    let file = world.app_folder().join("staging.toml");
    let deploy = ["deploy", file.to_str().unwrap()];
    assert_eq!(world.ctl(&deploy).await.code, 2);
    fs::write(&file, "name = 'staging'\ntypo = 1").unwrap();
    let ran = world.ctl(&deploy).await;
    assert!(ran.err.contains("staging.toml") && changes(&world).is_empty(), "{ran:?}");
    fs::write(&file, "name = 'staging'\n[web]\ncommand = 'x'\nprivate = true").unwrap();
    let ran = world.ctl(&deploy).await;
    assert!(ran.code == 0 && ran.err.contains("packed staging:"), "{ran:?}");
}

#[tokio::test]
async fn a_list_of_manifests_is_refused_and_each_manifest_can_be_deployed() {
    let world = World::new().await;
    let folder = world.app_folder();
    fs::write(folder.join("rung-project.toml"), "manifests = ['db.toml', 'rung.toml']").unwrap();
    let ran = world.ctl(&["deploy", folder.to_str().unwrap()]).await;
    assert!(ran.code == 2 && ran.err.contains("`ctl deploy rung.toml`"), "{ran:?}");
    assert_eq!(changes(&world), []);
    let ran = world.ctl(&["deploy", folder.join("rung.toml").to_str().unwrap()]).await;
    assert_eq!((ran.code, changes(&world)), (0, vec![DEPLOY]));
}
