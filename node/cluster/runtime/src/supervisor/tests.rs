//! Supervision trees on a paused clock: a sleep returns once every actor is idle.

use std::sync::Mutex;

use rung_proto::Role;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::*;
use crate::{Actor, Context, CrashError, RestartPolicy, TaskResult};

const SECOND: Duration = Duration::from_secs(1);

type Log = Arc<Mutex<Vec<String>>>;

/// A task that logs its start and its end, and takes `linger` to stop.
fn logged(name: &'static str, log: &Log, linger: Duration) -> ChildSpec {
    let log = Arc::clone(log);
    ChildSpec::task(name, move |mut shutdown| {
        let log = Arc::clone(&log);
        async move {
            log.lock().unwrap().push(format!("+{name}"));
            shutdown.requested().await;
            sleep(linger).await;
            log.lock().unwrap().push(format!("-{name}"));
            Ok(())
        }
    })
}

async fn log_after(log: &Log, time: Duration) -> String {
    sleep(time).await;
    std::mem::take(&mut *log.lock().unwrap()).join(" ")
}

fn setup() -> (Arc<Actors>, Supervisor, Log) {
    let actors = Actors::new();
    (Arc::clone(&actors), Supervisor::root(actors), Log::default())
}

async fn exit_of(supervisor: &Supervisor, spec: ChildSpec) -> Exit {
    let (exited, exit) = oneshot::channel();
    let _child = supervisor.spawn(spec, |exit| drop(exited.send(exit)));
    exit.await.unwrap()
}

fn restarts(actors: &Actors) -> Vec<(String, u32)> {
    actors.status().into_iter().map(|actor| (actor.path, actor.restarts)).collect()
}

#[tokio::test(start_paused = true)]
async fn an_actor_that_panics_is_restarted_and_the_others_never_notice() {
    let (actors, supervisor, log) = setup();
    let children = vec![logged("a", &log, SECOND), logged("b", &log, SECOND)];
    supervisor.spawn(ChildSpec::group("web", children).role(Role::Web), drop).keep();
    supervisor.spawn(logged("web-2", &log, SECOND), drop).keep();
    log_after(&log, SECOND).await;

    actors.crash("a").unwrap();
    assert_eq!(log_after(&log, SECOND).await, "+a");
    let tree = [("web", 0), ("web/a", 1), ("web/b", 0), ("web-2", 0)];
    assert_eq!(restarts(&actors), tree.map(|(path, count)| (path.to_owned(), count)));
    assert_eq!(actors.status()[1].role, Some(Role::Web), "children inherit the role");

    // A parent's children stop before it restarts.
    actors.crash("web").unwrap();
    assert_eq!(log_after(&log, SECOND * 3).await, "-b -a +a +b");
    assert_eq!(actors.crash("c"), Err(CrashError::NotFound("c".into())));
}

#[tokio::test(start_paused = true)]
async fn a_name_that_several_actors_have_needs_its_path() {
    let (actors, supervisor, log) = setup();
    for parent in ["x", "y"] {
        supervisor.spawn(ChildSpec::group(parent, vec![logged("a", &log, SECOND)]), drop).keep();
    }
    log_after(&log, SECOND).await;
    assert_eq!(actors.crash("a").unwrap_err().to_string(), "several actors are named a: x/a, y/a");
    actors.crash("y/a").unwrap();
    assert_eq!(log_after(&log, SECOND).await, "+a");
}

#[tokio::test(start_paused = true)]
async fn a_task_that_keeps_crashing_is_given_up_and_reported() {
    let (actors, supervisor, _) = setup();
    let failing = ChildSpec::task("failing", |_| async { Err("it cannot go on".into()) });
    assert_eq!(exit_of(&supervisor, failing.clone()).await, Exit::Failed("it cannot go on".into()));
    assert!(actors.status().is_empty());

    let once = RestartPolicy { intensity: 0, ..RestartPolicy::default() };
    let escalated = exit_of(&supervisor, ChildSpec::group("parent", vec![failing]).policy(once));
    let reason = "its child failing kept crashing: it cannot go on";
    assert_eq!(escalated.await, Exit::Failed(reason.into()));

    let unborn = ChildSpec::task("unborn", |_| -> std::future::Ready<TaskResult> { panic!("no") });
    assert_eq!(exit_of(&supervisor, unborn).await, Exit::Failed("it panicked: no".into()));
    let transient = ChildSpec::task("once", |_| async { Ok(()) }).transient();
    assert_eq!(exit_of(&supervisor, transient).await, Exit::Finished);
}

#[tokio::test(start_paused = true)]
async fn children_stop_youngest_first_and_are_killed_at_the_deadline() {
    let (actors, supervisor, log) = setup();
    for (name, linger) in [("stubborn", 100), ("old", 1), ("young", 2)] {
        supervisor.spawn(logged(name, &log, SECOND * linger), drop).keep();
    }
    log_after(&log, SECOND).await;
    let began = Instant::now();
    supervisor.stop(SECOND * 5).await;
    assert_eq!(began.elapsed().as_secs(), 5);
    assert_eq!(log_after(&log, SECOND * 200).await, "-young -old");
    assert!(actors.status().is_empty());
    supervisor.spawn(logged("late", &log, SECOND), drop).finished().await;
    assert_eq!(log_after(&log, SECOND).await, "");
}

/// Never finishes its cleanup.
struct Lingering(#[allow(dead_code, reason = "held to observe the drop")] Arc<()>);

impl Actor for Lingering {
    type Message = ();

    async fn handle(&mut self, (): (), _: &Context<()>) -> TaskResult {
        Ok(())
    }

    async fn stopping(&mut self, _: &Context<()>) {
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn killing_a_parent_kills_the_children_that_are_stopping() {
    let (_, supervisor, _) = setup();
    let held = Arc::new(());
    let weak = Arc::downgrade(&held);
    let child = ChildSpec::actor("child", move |_| Lingering(weak.upgrade().unwrap()));
    let parent = supervisor.spawn(ChildSpec::group("parent", vec![child]), drop);
    sleep(SECOND).await;
    assert_eq!(Arc::strong_count(&held), 2);
    parent.stop(SECOND).await;
    sleep(SECOND).await;
    assert_eq!(Arc::strong_count(&held), 1);
}

#[tokio::test(start_paused = true)]
async fn a_successor_waits_for_its_predecessor_and_others_restart_meanwhile() {
    let (actors, supervisor, log) = setup();
    let slow = supervisor.spawn(logged("slow", &log, SECOND * 5), drop);
    supervisor.spawn(logged("other", &log, SECOND), drop).keep();
    log_after(&log, SECOND).await;
    drop(slow);
    let _successor = supervisor.spawn(logged("slow", &log, SECOND), drop);
    actors.crash("other").unwrap();
    assert_eq!(log_after(&log, SECOND * 6).await, "+other -slow +slow");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_restarted_while_the_node_stops() {
    let (actors, supervisor, log) = setup();
    let mut child = supervisor.spawn(logged("a", &log, SECOND), |_| panic!("not reported"));
    log_after(&log, SECOND).await;
    actors.wind_down();
    actors.crash("a").unwrap();
    child.finished().await;
    assert_eq!(log_after(&log, SECOND * 20).await, "");
}
