//! `ctl files`.

use std::fs::{self, File};

use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, Run, eventually, run};

/// Runs `ctl files` in the cluster's directory.
#[track_caller]
fn files(cluster: &Cluster, line: &str) -> Run {
    let words: Vec<&str> = ["files"].into_iter().chain(line.split(' ')).collect();
    run(cluster.ctl_command("n1", &words).current_dir(cluster.dir()), SOON)
}

fn deploy(cluster: &mut Cluster) {
    let web = "\n[files]\nquota = \"24MB\"";
    cluster.deploy_hello(&Hello { instances: 1, web, ..Hello::default() });
    eventually("the bucket is served", SOON, || files(cluster, "ls hello").code == 0);
}

fn keys(cluster: &Cluster, arguments: &str) -> Vec<String> {
    let listed = files(cluster, &format!("ls {arguments} -o json")).expect(0).json();
    listed.as_array().unwrap().iter().map(|it| it["key"].as_str().unwrap().to_owned()).collect()
}

fn copy_a_folder_up_and_down(cluster: &Cluster) {
    let large: Vec<u8> = (0..9u32 << 20).map(|index| (index % 251) as u8).collect();
    let contents = [("a +é.txt", &b"text"[..]), ("empty", &[]), ("sub/large.bin", &large)];
    fs::create_dir_all(cluster.dir().join("up/sub")).unwrap();
    for (name, bytes) in contents {
        fs::write(cluster.dir().join("up").join(name), bytes).unwrap();
    }
    files(cluster, "cp -r up hello:media --dry-run").expect(3).saying("hello:media/empty");
    assert!(keys(cluster, "hello").is_empty());
    files(cluster, "cp -r up hello:media").expect(0).saying("copied 3 objects");
    assert_eq!(keys(cluster, "hello:media/"), ["media/a +é.txt", "media/empty", "media/sub/"]);
    files(cluster, "cp -r hello:media down").expect(0);
    for (name, bytes) in contents {
        assert!(fs::read(cluster.dir().join("down").join(name)).unwrap() == bytes, "{name}");
    }
    let usage = files(cluster, "du hello:media/ -o json").expect(0).json();
    assert_eq!(usage["bytes"], large.len() + 4);
    files(cluster, "cp -r hello:media hello:media/again").expect(2).saying("into itself");
}

/// The bucket also stands in for an outside service, with the settings of `ctl files env`.
fn copy_through_an_s3_url(cluster: &Cluster) {
    let settings = files(cluster, "env hello").expect(0).saying("FILES_BUCKET=hello\n").stdout;
    let endpoint = settings.lines().find_map(|it| it.strip_prefix("AWS_ENDPOINT_URL=")).unwrap();
    let copy = format!(
        "cp hello:media/empty s3://hello/media2/ --endpoint {endpoint} --credentials-file s3.env"
    );
    fs::write(cluster.dir().join("s3.env"), settings.replace("ACCESS_KEY=", "ACCESS_KEY=x"))
        .unwrap();
    files(cluster, &copy).expect(1).saying("rejected the access keys");
    fs::write(cluster.dir().join("s3.env"), &settings).unwrap();
    files(cluster, &copy).expect(0);
    assert_eq!(keys(cluster, "hello:media2/"), ["media2/empty"]);
    files(cluster, "env hello --public").expect(5).saying("domain");
}

fn handle_hostile_keys(cluster: &Cluster) {
    fs::write(cluster.dir().join("note"), "note").unwrap();
    let mut upload = cluster.ctl_command("n1", &["files", "cp", "-", "hello:odd/\u{1b}[2J"]);
    let note = File::open(cluster.dir().join("note")).unwrap();
    assert!(upload.stdin(note).status().unwrap().success());
    assert_eq!(files(cluster, "cp hello:odd/\u{1b}[2J -").expect(0).stdout, "note");
    files(cluster, "ls hello:odd/").expect(0).saying(r"odd/\u{1b}[2J");
    files(cluster, "cp note hello:odd/../escaped").expect(0);
    files(cluster, "cp -r hello:odd odd").expect(1).saying("copied 1 object, 4 B; skipped 1");
    assert!(!cluster.dir().join("escaped").exists());
}

// test: slice
#[test]
fn ctl_manages_the_objects_of_a_bucket_until_the_app_is_removed() {
    let mut cluster = Cluster::builder().nodes(1).start();
    deploy(&mut cluster);
    copy_a_folder_up_and_down(&cluster);
    copy_through_an_s3_url(&cluster);
    handle_hostile_keys(&cluster);

    File::create(cluster.dir().join("huge")).unwrap().set_len(20 << 20).unwrap();
    files(&cluster, "cp huge hello:").expect(1).saying("the bucket is full");
    files(&cluster, "cp hello:huge copy").expect(5).saying("there is no object hello:huge");
    eventually("the usage is reported", SOON, || {
        files(&cluster, "du -o json").expect(0).json()[0]["usage"]["objects"] == 6
    });
    files(&cluster, "du").expect(0).saying("hello").saying("n1");

    files(&cluster, "rm hello:media").expect(5).saying("--recursive");
    files(&cluster, "rm -r hello:media --dry-run").expect(3).saying("would delete 3 objects");
    files(&cluster, "rm -r hello:media").expect(0).saying("deleted 3 objects");
    assert_eq!(keys(&cluster, "hello"), ["media2/", "odd/"]);
    files(&cluster, "cp huge hello:").expect(0);
    files(&cluster, "rm hello:huge").expect(0);

    cluster.ctl(&["app", "rm", "hello", "--with-data", "--dry-run"]).expect(3).saying("bucket");
    cluster.ctl(&["app", "rm", "hello", "--with-data"]).expect(0);
    files(&cluster, "ls hello").expect(5);
    deploy(&mut cluster);
    assert!(keys(&cluster, "hello").is_empty());
}
