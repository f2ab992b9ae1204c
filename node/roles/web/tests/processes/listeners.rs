//! Apps that listen on other addresses than `$HOST:$PORT`.

use std::net::SocketAddr;
use std::time::Duration;

use rung_api::soft::{InstanceState, InstanceStatus};
use rung_web::{InstanceSpec, Policy, procfs};

use crate::bench::{Bench, get, policy, privileged};

/// All addresses that the processes of an instance listen on.
fn listeners(status: &InstanceStatus) -> Vec<SocketAddr> {
    let own = procfs::socket_inodes(&procfs::session_processes(status.pid.unwrap()));
    let sockets = procfs::sockets().into_iter().filter(|socket| own.contains(&socket.inode));
    sockets.filter(|socket| socket.state == procfs::LISTEN).map(|socket| socket.local).collect()
}

#[tokio::test]
async fn wildcard_addresses_and_the_fixed_port_are_redirected() {
    let Some(bench) = privileged().await else { return };
    let wildcards = ["0.0.0.0", "::"].map(|ip| (ip, "python3 app.py", ""));
    let fixed = ["0.0.0.0", "::", "127.0.0.1", "::1"];
    let fixed = fixed.map(|ip| (ip, "PORT=80 python3 app.py", "port = 80"));
    let spec = |((ip, command, web), id)| bench.spec_of(id, command, &[("BIND", ip)], web);
    let specs: Vec<_> = wildcards.into_iter().chain(fixed).zip(1..).map(spec).collect();
    bench.role.reconcile(specs.clone());
    for spec in specs {
        let (status, address) = bench.healthy(spec.id.0).await;
        assert_eq!(listeners(&status), [address]);
        assert_eq!(get(address, "/").await.unwrap().0, 200);
    }
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn nothing_is_redirected_with_allow_public_listen() {
    let bench = Bench::start(policy()).await;
    bench.reconcile(&[&bench.spec_with(1, &[("BIND", "0.0.0.0")], "allow_public_listen = true")]);
    let (status, address) = bench.healthy(1).await;
    assert_eq!(listeners(&status), [SocketAddr::from(([0, 0, 0, 0], address.port()))]);
    bench.role.stop(Duration::from_secs(30)).await;
}

#[tokio::test]
async fn an_app_with_a_release_command_fails_fast_with_the_cause() {
    let bench = Bench::start(Policy { wrong_address_timeout: Duration::ZERO, ..policy() }).await;
    let cases = [
        ("CRASH_AT_START=1", "2 starts in a row failed"),
        ("OPEN=1", "allow_public_listen"),
        ("PORT=0", "`[web] port`"),
        ("BIND=127.0.63.2", "it listens on 127.0.63.2:"),
    ];
    let spec = |((variable, _), id): (&(&str, &str), u64)| -> InstanceSpec {
        let command = format!("{variable} python3 app.py");
        bench.spec_of(id, &command, &[], "[release]\ncommand = \"true\"")
    };
    bench.role.reconcile(cases.iter().zip(1..).map(spec).collect());
    let has_failed = |status: &&InstanceStatus| status.state == InstanceState::Failed;
    let all = bench.until("failed", |all| all.iter().filter(has_failed).count() == 4).await;
    for (status, (_, cause)) in all.iter().zip(cases) {
        assert!(status.problem.as_ref().unwrap().contains(cause), "{status:?}");
    }
    bench.role.stop(Duration::from_secs(30)).await;
}
