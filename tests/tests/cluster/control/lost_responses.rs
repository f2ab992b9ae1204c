//! `ctl` finds out what became of a change when a proxy drops its request or its response.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use rung_tests::cluster::SOON;
use rung_tests::process::{Run, run};
use rung_tests::{Cluster, http, until};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Reads a request of `ctl`, and makes the node close the connection after responding to it.
fn read_request(stream: &UnixStream) -> String {
    let (mut reader, mut head, mut length) = (BufReader::new(stream), String::new(), 0);
    for line in (&mut reader).lines().map(Result::unwrap).take_while(|line| !line.is_empty()) {
        length = line.strip_prefix("content-length: ").map_or(length, |it| it.parse().unwrap());
        head += &format!("{line}\r\n");
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    format!("{head}connection: close\r\n\r\n{}", String::from_utf8(body).unwrap())
}

fn forward(socket: &Path, request: &str) -> Vec<u8> {
    let (mut node, mut response) = (UnixStream::connect(socket).unwrap(), Vec::new());
    node.set_read_timeout(Some(TIMEOUT)).unwrap();
    node.write_all(request.as_bytes()).unwrap();
    node.read_to_end(&mut response).unwrap();
    response
}

/// Runs `ctl` through a proxy that passes the change to `intercept` and then hangs up. Later
/// connections go to the node. Returns the intercepted request too.
fn ctl_through_proxy(
    cluster: &mut Cluster,
    node: &str,
    arguments: &[&str],
    intercept: impl FnOnce(&mut Cluster, &str),
) -> (Run, String) {
    let (directory, socket) = (tempfile::tempdir().unwrap(), cluster.data(node).join("admin.sock"));
    let proxy = directory.path().join("admin.sock");
    let listener = UnixListener::bind(&proxy).unwrap();
    listener.set_nonblocking(true).unwrap();
    let accept = || until("ctl connects", SOON, || listener.accept().ok()).0;
    let mut ctl = std::process::Command::new(cluster.program("ctl"));
    ctl.arg("--data").arg(directory.path()).args(arguments);
    let ctl = std::thread::spawn(move || run(&mut ctl, TIMEOUT));

    let mut for_key = accept();
    for_key.write_all(&forward(&socket, &read_request(&for_key))).unwrap();
    let for_change = accept();
    let change = read_request(&for_change);
    assert!(change.starts_with("POST /api/v1/changes/"), "{change}");
    intercept(cluster, &change);
    std::fs::remove_file(&proxy).unwrap();
    std::os::unix::fs::symlink(&socket, &proxy).unwrap();
    drop(for_change);
    (ctl.join().unwrap().saying("the response was lost"), change)
}

// test: slice
#[test]
fn a_change_is_made_once_whatever_is_lost() {
    let mut cluster = Cluster::builder().nodes(3).start();
    cluster.wait_settled();
    let leader = cluster.leader();
    let node = cluster.running().into_iter().find(|node| *node != leader).unwrap();
    let socket = cluster.data(&node).join("admin.sock");
    let status = |request: &str| http::read(&forward(&socket, request)).unwrap().status;
    let operations = |cluster: &Cluster| {
        let listed = cluster.ctl_of(&node, &["op", "ls", "-o", "json"]).expect(0).json();
        listed.as_array().unwrap().clone()
    };
    let before = operations(&cluster).len();
    let [cordon, uncordon] = ["cordon", "uncordon"].map(|verb| ["node", verb, node.as_str()]);

    // The request is delayed: the retry makes the change, and the original does nothing.
    let (ran, delayed) = ctl_through_proxy(&mut cluster, &node, &cordon, |_, _| {});
    ran.expect(0).saying("done: ");
    cluster.ctl_of(&node, &uncordon).expect(0).saying("done: ");
    assert_eq!(status(&delayed), 409);

    // Once ctl has reported that nothing was done, the original cannot do it later.
    let (ran, delayed) = ctl_through_proxy(&mut cluster, &node, &uncordon, |_, _| {});
    ran.expect(0).saying("nothing to do");
    cluster.ctl_of(&node, &cordon).expect(0).saying("done: ");
    assert_eq!(status(&delayed), 409);

    let (ran, _) = ctl_through_proxy(&mut cluster, &node, &["node", "cordon", "n9"], |_, _| {});
    ran.expect(5).saying("not-found");

    // The change is made, its response is dropped, and the leader that made it dies.
    let (ran, _) = ctl_through_proxy(&mut cluster, &node, &uncordon, |cluster, change| {
        assert_eq!(status(change), 200);
        cluster.kill(&leader);
    });
    ran.expect(0).saying("done: ");

    let made = operations(&cluster).split_off(before);
    assert_eq!(made.len(), 4, "{made:?}");
    let via = format!("via {node}");
    assert!(made.iter().any(|it| it["requested_by"].as_str().unwrap().ends_with(&via)));
}
