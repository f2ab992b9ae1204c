//! Shared directories, mounted by the exec helper and served from a bucket in memory.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use rung_bucket::{Bucket, ListQuery};
use rung_bundle::{Limits, pack_to_vec};
use rung_proto::run::{RunKind, RunOutcome, RunPhase, RunResult};
use rung_web::{InstanceSpec, RunSpec, UserPolicy};

use crate::bench::{Bench, eventually, policy, privileged};

/// A release command in a release whose folder `prepare` fills.
fn release(bench: &Bench, id: u64, dir: &str, command: &str, prepare: fn(&Path)) -> InstanceSpec {
    let folder = bench.root.join(format!("source-{id}"));
    fs::create_dir_all(&folder).unwrap();
    prepare(&folder);
    let plain = "name = 'app'\ndomain = 'app.test'\n[web]\ncommand = 'x'\n";
    fs::write(folder.join("rung.toml"), plain).unwrap();
    let (packed, bytes) = pack_to_vec(&folder, &Limits::default()).unwrap();
    bench.store.put(&bytes).unwrap();
    let image = dir.starts_with('/').then(|| format!("[image]\nlayer = '{}'\n", packed.digest));
    let image = image.unwrap_or_default();
    let text = format!("{plain}{image}[release]\ncommand = {command:?}\n[files]\ndirs = [{dir:?}]");
    let run = Some(RunSpec { kind: RunKind::Release, is_started: true, build: Default::default() });
    InstanceSpec { run, ..bench.spec_for(id, packed.digest, &text) }
}

async fn run(bench: &Bench, spec: &InstanceSpec) -> RunResult {
    bench.reconcile(&[spec]);
    let result = || {
        let runs = bench.role.runs().borrow().clone();
        runs.into_iter().find_map(|run| match run.phase {
            RunPhase::Ended(result) if run.id == spec.id => Some(result),
            _ => None,
        })
    };
    eventually("ended", || result().is_some()).await;
    result().unwrap()
}

async fn succeeds(bench: &Bench, spec: &InstanceSpec) {
    let result = run(bench, spec).await;
    assert_eq!(result.outcome, RunOutcome::Exited { code: 0 }, "{}", result.detail);
}

async fn objects(bench: &Bench) -> Vec<(String, u64)> {
    let listing = bench.bucket.list(ListQuery { max: 100, ..ListQuery::default() }).await.unwrap();
    listing.objects.into_iter().map(|object| (object.key, object.size)).collect()
}

fn skeleton(folder: &Path) {
    fs::create_dir_all(folder.join("var/media/thumbs")).unwrap();
    fs::write(folder.join("var/media/thumbs/.htaccess"), "shipped").unwrap();
}

#[tokio::test]
async fn processes_share_a_directory_that_begins_with_the_releases_files() {
    let Some(as_root) = privileged().await else { return };
    let benches = vec![as_root, Bench::start_as(policy(), UserPolicy::Same).await];
    for bench in benches {
        // The last file is still open when its process is killed.
        let first = "cd var/media && grep -q shipped thumbs/.htaccess && echo own > thumbs/.htaccess \
                     && grep -q 'media .*nosuid,nodev.* fuse.rung' /proc/self/mountinfo \
                     && exec 3> open && echo 12345 >&3 && { sleep 1000 & }";
        succeeds(&bench, &release(&bench, 1, "var/media", first, skeleton)).await;
        let expected = [("open", 6), ("thumbs/", 0), ("thumbs/.htaccess", 4)];
        assert_eq!(objects(&bench).await, expected.map(|it| (format!("var/media/{}", it.0), it.1)));
        let second = "grep -q own var/media/thumbs/.htaccess && rm var/media/open";
        succeeds(&bench, &release(&bench, 2, "var/media", second, skeleton)).await;
        succeeds(&bench, &release(&bench, 3, "var/media", "ls var/media/thumbs", |_| ())).await;
        assert_eq!(objects(&bench).await.len(), 2);
        assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains("fuse.rung"));
    }
}

#[tokio::test]
async fn an_image_has_absolute_directories() {
    let Some(bench) = privileged().await else { return };
    let image = |folder: &Path| {
        skeleton(folder);
        let libraries = Command::new("ldd").arg("/bin/sh").output().unwrap().stdout;
        let files = format!("/bin/sh {}", String::from_utf8(libraries).unwrap());
        for file in files.split_whitespace().filter_map(|word| word.strip_prefix('/')) {
            fs::create_dir_all(folder.join(file).parent().unwrap()).unwrap();
            fs::copy(Path::new("/").join(file), folder.join(file)).unwrap();
        }
    };
    succeeds(&bench, &release(&bench, 1, "/var/media", "echo x > /var/media/a", image)).await;
    let expected = [("a", 2), ("thumbs/", 0), ("thumbs/.htaccess", 7)];
    assert_eq!(objects(&bench).await, expected.map(|it| (format!("var/media/{}", it.0), it.1)));
}

#[tokio::test]
async fn a_process_does_not_start_without_its_directory() {
    let Some(bench) = privileged().await else { return };
    let linked = |folder: &Path| {
        skeleton(folder);
        symlink("var", folder.join("link")).unwrap();
    };
    for (id, dir, cause) in [
        (1, "link/media", "\"link\" is a symbolic link"),
        (2, "rung.toml", "is a file of the release"),
        (3, "refused", "no such bucket"),
    ] {
        let result = run(&bench, &release(&bench, id, dir, "true", linked)).await;
        assert_eq!(result.outcome, RunOutcome::Exited { code: 126 });
        assert!(result.detail.contains(cause), "{}", result.detail);
    }
}
