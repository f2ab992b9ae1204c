//! Images with `container = true`.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use rung_bundle::Limits;
use rung_bundle::owners::Attributes;
use rung_bundle::writer::Writer;
use rung_web::InstanceSpec;
use rung_web::volume::{self, Discard, Scanner, write};

use crate::bench::{Bench, eventually, get, privileged};

/// An image of two layers, whose entry point runs `script` and then the command.
fn image(bench: &Bench, id: u64, script: &str, keys: &str) -> InstanceSpec {
    assert_eq!(bench.role.container_error(), None);
    let busybox = fs::read("/bin/busybox").expect("busybox-static is installed");
    let layers =
        [("busybox", &busybox[..]), ("data/index.html", &b"hello"[..])].map(|(path, content)| {
            let (mut bytes, owned) =
                (Vec::new(), Attributes { uid: 7, gid: 8, mode: 0o750, mtime: 9 });
            let mut writer = Writer::layer(&mut bytes, "app", &Limits::default()).unwrap();
            writer.with(owned).directory("data").unwrap();
            writer.with(owned).file(path, true, content.len() as u64, content).unwrap();
            let (digest, _) = writer.finish().unwrap();
            bench.store.put(&bytes).unwrap();
            digest
        });
    let text = format!(
        "name = 'app'\ndomain = 'app.test'\nsandbox = true\n\
         web = {{ command = 'httpd -f -p 80 -h /data', port = 80 }}\n\
         [image]\nlayer = '{}'\ncontainer = true\n\
         entrypoint = ['/busybox', 'sh', '-exc', '''{script}\n\"$@\" & wait''', 'sh']\n{keys}",
        layers[0]
    );
    InstanceSpec { layers: layers.into(), ..bench.spec_for(id, layers[0], &text) }
}

#[tokio::test]
async fn containers_share_a_port_number_and_reach_only_declared_addresses() {
    let Some(bench) = privileged().await else { return };
    let first = image(&bench, 1, "test $$:$(id -u):$PORT = 1:7:80", "user = '7'");
    bench.reconcile(&[&first]);
    let (_, address) = bench.healthy(1).await;
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let script =
        "wget -O /data/copy http://api/; if wget $API || wget http://box/; then exit 1; fi";
    let mut second = image(&bench, 2, script, "hosts = { 'api:80' = 'API', 'box:80' = 'BOX' }");
    second.env.insert("API".into(), format!("http://{}/", server.local_addr().unwrap()));
    second.env.insert("BOX".into(), format!("http://{address}/"));
    std::thread::spawn(move || {
        for mut client in server.incoming().flatten() {
            client.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nhello").unwrap();
            let _ = std::io::copy(&mut client, &mut std::io::sink());
        }
    });
    let sick = image(&bench, 3, "", "healthcheck = ['/busybox', 'cat', '/absent']");
    bench.reconcile(&[&first, &second, &sick]);
    assert_eq!(get(bench.healthy(2).await.1, "/copy").await.unwrap().1, "hello");
    bench
        .until("unhealthy", |all| {
            all.iter().flat_map(|it| &it.problem).any(|it| it.contains("/absent"))
        })
        .await;
}

#[tokio::test]
async fn a_copy_of_a_volume_keeps_the_owners_that_the_image_sees() {
    let Some(bench) = privileged().await else { return };
    let [from, to] = [1, 2].map(|it| volume::path(&bench.root.join("web"), "app", it));
    [&from, &to].into_iter().try_for_each(fs::create_dir_all).unwrap();
    let keys = "stop_signal = 'USR1'\n[volume]\ndirs = ['/data']";
    let script = "cd /data; touch own; chown 33:34 own; trap 'touch stopped' USR1";
    let first = InstanceSpec { volume: Some(1), ..image(&bench, 1, script, keys) };
    bench.reconcile(&[&first]);
    bench.healthy(1).await;
    bench.reconcile(&[&InstanceSpec { drain: true, ..first }]);
    eventually("stopped", || from.join("data/stopped").exists()).await;
    assert_ne!(fs::metadata(from.join("data/stopped")).unwrap().uid(), 0);

    let (mut scanner, caller) = (Scanner::default(), Arc::new(()));
    scanner.caller = Arc::downgrade(&caller);
    let index = scanner.scan_quiet(&from, &mut Discard).unwrap();
    let index = volume::Index::decode(&index.encode()).unwrap();
    write::prepare(&to, &Default::default(), &index).unwrap();
    write::finish(&to, &index).unwrap();
    let script = "cd /data; stat -c %u:%g:%a index.html own stopped >list";
    bench.reconcile(&[&InstanceSpec { volume: Some(2), ..image(&bench, 2, script, keys) }]);
    let listed = get(bench.healthy(2).await.1, "/list").await.unwrap().1;
    assert_eq!(listed, "7:8:750\n33:34:644\n0:0:644\n");
}

#[tokio::test]
async fn a_container_outlives_the_shutdown_of_a_program_behind_a_launcher() {
    let Some(bench) = privileged().await else { return };
    let volume = volume::path(&bench.root.join("web"), "app", 1);
    fs::create_dir_all(&volume).unwrap();
    let script = "echo 'trap \"sleep 0.1; touch /data/stopped\" TERM; \"$@\" & wait' >/server\n\
                  cp /busybox /time\n\
                  exec /time /busybox sh -c '/busybox sh /server \"$@\"; :' sh \"$@\"";
    let spec = image(&bench, 1, script, "[volume]\ndirs = ['/data']");
    let spec = InstanceSpec { volume: Some(1), ..spec };
    bench.reconcile(&[&spec]);
    bench.healthy(1).await;
    bench.reconcile(&[&InstanceSpec { drain: true, ..spec }]);
    eventually("stopped", || volume.join("data/stopped").exists()).await;
}

#[tokio::test]
async fn a_pipeline_in_a_container_passes_on_the_last_output() {
    let Some(bench) = privileged().await else { return };
    let volume = volume::path(&bench.root.join("web"), "app", 1);
    fs::create_dir_all(&volume).unwrap();
    let script = "echo 'trap \"sleep 0.1; echo stopped\" TERM; \"$@\" >/dev/null & wait' >/server\n\
                  /busybox sh /server \"$@\" | /busybox tee /data/log; exit";
    let spec = image(&bench, 1, script, "[volume]\ndirs = ['/data']");
    let spec = InstanceSpec { volume: Some(1), ..spec };
    bench.reconcile(&[&spec]);
    bench.healthy(1).await;
    bench.reconcile(&[&InstanceSpec { drain: true, ..spec }]);
    let log = || fs::read_to_string(volume.join("data/log")).unwrap();
    eventually("the last line", || log() == "stopped\n").await;
}
