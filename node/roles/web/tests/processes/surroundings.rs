//! What an app finds around it, and what it leaves behind.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use bench::{Bench, eventually, get, policy};
use rung_web::{UserPolicy, procfs};

use crate::bench;

/// Whether this process may give apps a view of their own.
pub fn may_mount() -> bool {
    let tried = Command::new("unshare").args(["--mount", "true"]).output();
    tried.is_ok_and(|output| output.status.success())
}

fn runs(pid: u32) -> bool {
    procfs::stat(pid).is_some_and(|stat| stat.runs())
}

#[tokio::test]
async fn an_app_starts_where_only_the_node_may_pass() {
    let bench = Bench::start(policy()).await;
    std::fs::set_permissions(&bench.root, std::fs::Permissions::from_mode(0o700)).unwrap();
    // Python looks for its own folder, by its absolute path.
    let command = "python3 -c 'import os; os.listdir(os.getcwd())' && exec python3 app.py";
    bench.reconcile(&[&bench.spec_of(1, command, &[], "")]);
    if bench.user == UserPolicy::Same || may_mount() {
        bench.healthy(1).await;
    } else {
        let told = |all: &Vec<rung_api::soft::InstanceStatus>| {
            all.iter().any(|s| s.problem.as_ref().is_some_and(|why| why.contains("chmod o+x")))
        };
        bench.until("told what to do", told).await;
    }
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn each_start_has_a_fresh_folder_of_its_own_to_write_in() {
    let bench = Bench::start(policy()).await;
    let command = "mkdir logs && echo here >logs/pid && echo >>rung.toml && exec python3 app.py";
    let (one, two) = (bench.spec_of(1, command, &[], ""), bench.spec_of(2, command, &[], ""));
    assert_eq!(one.digest, two.digest);
    bench.reconcile(&[&one, &two]);
    bench.healthy(2).await;
    let (_, address) = bench.healthy(1).await;
    let _ = get(address, "/crash").await;
    bench.until("restarted", |all| all[0].restarts == 1).await;
    bench.healthy(1).await;
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn an_app_has_a_named_user_with_a_home() {
    if rustix::process::geteuid().is_root() && !may_mount() {
        return rung_test_support::skip("this process may not mount");
    }
    let bench = Bench::start(policy()).await;
    let test = "import os, pwd, grp, pathlib, tempfile; me = pwd.getpwuid(os.getuid()); \
                assert me.pw_name == os.environ['USER'], me; grp.getgrgid(os.getgid()); \
                pathlib.Path.home().joinpath('x').write_text('é'); tempfile.mkdtemp(); \
                print(me)";
    bench.reconcile(&[&bench.spec_with(1, &[], &format!("test = \"python3 -c \\\"{test}\\\"\""))]);
    bench.healthy(1).await;
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn what_left_its_session_ends_with_its_instance() {
    let bench = Bench::start(policy()).await;
    let (one, two) = (bench.spec(1, &[("DETACH", "1")]), bench.spec(2, &[("DETACH", "1")]));
    bench.reconcile(&[&one, &two]);
    let mut detached = Vec::new();
    for id in [1, 2] {
        let (_, address) = bench.healthy(id).await;
        detached.push(get(address, "/detached").await.unwrap().1.parse().unwrap());
    }
    assert!(detached.iter().all(|pid| runs(*pid)));
    bench.reconcile(&[&two]);
    bench.until("one is gone", |all| all.len() == 1).await;
    assert_eq!(detached.iter().map(|pid| runs(*pid)).collect::<Vec<_>>(), [false, true]);
    bench.role.stop(Duration::from_secs(30)).await;
    assert!(!runs(detached[1]));
}

#[tokio::test]
async fn a_command_that_goes_to_the_background_is_told_to_stay() {
    let bench = Bench::start(policy()).await;
    let mark = bench.root.display().to_string();
    let command = "setsid python3 app.py & sleep 0.3";
    bench.reconcile(&[&bench.spec_of(1, command, &[("MARK", &mark)], "")]);
    // It is started again at once, so its state is not `failed` for long.
    bench
        .until("told", |all| {
            let told = |why: &String| why.contains("must stay in the foreground");
            all.iter().any(|s| s.problem.as_ref().is_some_and(told))
        })
        .await;
    bench.reconcile(&[]);
    eventually("nothing of it runs", || {
        !procfs::all().any(|stat| {
            let environment = std::fs::read(format!("/proc/{}/environ", stat.pid));
            let marked = |text: Vec<u8>| {
                text.split(|byte| *byte == 0)
                    .any(|entry| entry == format!("MARK={mark}").as_bytes())
            };
            stat.runs() && environment.is_ok_and(marked)
        })
    })
    .await;
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn one_that_listens_on_another_port_is_told_so() {
    let bench = Bench::start(policy()).await;
    bench.reconcile(&[&bench.spec_of(1, "PORT=0 python3 app.py", &[], "")]);
    bench
        .until("told", |all| {
            let told = |why: &String| why.contains("it listens on") && why.contains("$PORT");
            all.iter().any(|s| s.problem.as_ref().is_some_and(told))
        })
        .await;
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn one_that_opens_a_port_to_others_later_is_ended() {
    let bench = Bench::start(policy()).await;
    let allowed = bench.spec_with(2, &[], "allow_public_listen = true");
    bench.reconcile(&[&bench.spec(1, &[]), &allowed]);
    for id in [2, 1] {
        let (_, address) = bench.healthy(id).await;
        assert_eq!(get(address, "/open").await.unwrap().0, 200);
    }
    let all = bench.until("started again", |all| all[0].restarts == 1).await;
    assert_eq!(all[1].restarts, 0);
    eventually("the log says why", || {
        let lines = bench.role.logs("app").unwrap().tail(100, None);
        lines.iter().any(|line| line.text.contains("listens on 0.0.0.0"))
    })
    .await;
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn what_runs_as_an_apps_own_user_ends_with_the_app() {
    let bench = Bench::start(policy()).await;
    let UserPolicy::PerApp { .. } = bench.user else {
        return rung_test_support::skip("only root gives apps users of their own");
    };
    bench.reconcile(&[&bench.spec(1, &[])]);
    let (_, address) = bench.healthy(1).await;
    let who = bench::get_json(address, "/who").await;
    let uid = u32::try_from(who["uid"].as_u64().unwrap()).unwrap();
    // As if it had left its control group and forgotten its environment.
    let mut stray = Command::new("sleep");
    let mut stray = std::os::unix::process::CommandExt::uid(stray.arg("1000").env_clear(), uid)
        .spawn()
        .unwrap();
    bench.reconcile(&[]);
    bench.until("forgotten", Vec::is_empty).await;
    let ended = tokio::task::spawn_blocking(move || stray.wait().unwrap()).await.unwrap();
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&ended), Some(9));
}
