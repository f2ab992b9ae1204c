//! The directories that a release mounts without listing them in `[volume] dirs`.

use rung_tests::cluster::SOON;
use rung_tests::images::{Layout, copy_program, write_file};
use rung_tests::{Cluster, http, until};

// test: slice
#[test]
fn a_directory_stays_mounted_through_rollbacks_and_deploys_until_it_is_unmounted() {
    let cluster = Cluster::builder().nodes(1).start();
    let folder = cluster.dir().join("diary");
    let deploy = |rest: &str, flags: &[&str]| {
        let web = "[web]\ncommand = 'exec python3 -m http.server -b $HOST $PORT'";
        let text = format!("name = 'diary'\ndomain = 'diary.test'\n{web}\n{rest}");
        write_file(&folder, "rung.toml", &text);
        cluster.ctl(&[&["deploy", folder.to_str().unwrap()], flags].concat())
    };
    let shell = |script| cluster.ctl(&["run", "diary", "--", "sh", "-c", script]);
    let get = |path| {
        until("the app serves the file", SOON, || {
            let response = http::get(cluster.http("n1"), "diary.test", path).ok()?;
            (response.status == 200).then(|| response.text())
        })
    };
    deploy("", &[]).expect(0);
    deploy("[volume]\ndirs = ['data']", &[]).expect(0);
    shell("echo -n 1 >data/before").expect(0);
    cluster.ctl(&["rollback", "diary"]).expect(0);
    assert_eq!(get("/data/before"), "1");
    shell("echo -n 2 >data/after").expect(0);
    deploy("[env]\nA = 'b'", &[]).expect(0).saying("--unmount");
    assert_eq!([get("/data/before"), get("/data/after")], ["1", "2"]);

    deploy("instances = 2", &[]).expect(5).saying("--unmount data");
    deploy("instances = 2", &["--unmount", "data"]).expect(0);
    shell("test ! -e data").expect(0);
    cluster.ctl(&["volume", "rm", "diary", "--accept-data-loss"]).expect(0);
    cluster.ctl(&["rollback", "diary", "--to", "1"]).expect(0);
}

// test: slice, containers
#[test]
fn a_new_app_stores_the_volume_of_its_image() {
    let cluster = Cluster::builder().nodes(1).start();
    let (folder, root) = (cluster.dir().join("box"), cluster.dir().join("root"));
    ["/bin/sh", "/bin/sleep"].iter().for_each(|program| copy_program(&root, program));
    let deploy = |name: &str, tag: &str, settings| {
        let worker = "image.container = false\n[worker.w]\ncommand = 'exec sleep 1000'";
        write_file(&folder, "rung.toml", &format!("name = '{name}'\n{worker}"));
        let image = Layout::new(folder.join(tag), &[&root], settings).archive();
        cluster.ctl(&["deploy", folder.to_str().unwrap(), "--image", &image]).expect(0)
    };
    let shell = |script| cluster.ctl(&["run", "new", "--", "sh", "-c", script]).expect(0);
    let (plain, declared) = (serde_json::json!({}), serde_json::json!({"Volumes": {"/data": {}}}));
    deploy("new", "first", &declared);
    shell("echo >/data/note");
    assert!(!deploy("new", "second", &declared).says("can be lost"));
    shell("test -e /data/note");

    deploy("old", "third", &plain);
    deploy("old", "fourth", &declared).saying("can be lost");
    cluster.ctl(&["volume", "show", "old"]).expect(5);
}
