//! A bucket's blobs follow its replica to other nodes.

use std::fs;
use std::path::Path;

use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, Run, eventually, run};

const FILES: usize = 20;

#[track_caller]
fn files(cluster: &Cluster, node: &str, line: &str) -> Run {
    let words: Vec<&str> = ["files"].into_iter().chain(line.split(' ')).collect();
    run(cluster.ctl_command(node, &words).current_dir(cluster.dir()), SOON)
}

/// Counts the files that are named by a blob id.
fn blobs(dir: &Path) -> usize {
    let count = |entry: fs::DirEntry| match entry.file_name() {
        name if name.len() == 32 => 1,
        name if name == "tmp" => 0,
        _ => blobs(&entry.path()),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(count).sum()
}

fn contents(number: usize) -> Vec<u8> {
    vec![number as u8; 5000 + number * 100_000]
}

// test: slice
#[test]
fn a_move_and_a_drain_finish_only_when_the_blobs_have_arrived() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let web = "\n[files]\nreplicas = 0";
    cluster.deploy_hello(&Hello { instances: 1, web, ..Hello::default() });
    eventually("the bucket is served", SOON, || files(&cluster, "n1", "ls hello").code == 0);
    fs::create_dir(cluster.dir().join("up")).unwrap();
    for number in 0..FILES {
        fs::write(cluster.dir().join(format!("up/{number}")), contents(number)).unwrap();
    }
    files(&cluster, "n1", "cp -r up hello:media").expect(0);

    cluster.make_token(1);
    cluster.join(2);
    cluster.wait_joined("n2");
    let (first, second) = ("n1", "n2");
    cluster.ctl(&["move", "files", second]).expect(0);
    assert_eq!(blobs(&cluster.data(second).join("files")), FILES);
    eventually("the former replica's blobs are deleted", SOON, || {
        blobs(&cluster.data(first).join("files")) == 0
    });

    cluster.ctl(&["node", "drain", second]).expect(0);
    cluster.kill(second);
    files(&cluster, "n1", "cp -r hello:media down").expect(0);
    for number in 0..FILES {
        assert!(
            fs::read(cluster.dir().join(format!("down/{number}"))).unwrap() == contents(number)
        );
    }
}
