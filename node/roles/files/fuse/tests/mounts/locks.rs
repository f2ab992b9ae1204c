//! `flock` across mounts.

use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::os::unix::fs::{FileExt, MetadataExt};

use rung_bucket::BucketError;

use crate::scene::{Scene, errno, open_to_append, open_to_edit, text, until};

#[test]
fn counters_under_a_lock_lose_no_update() {
    let Some(scene) = Scene::new() else { return };
    let count = |root: &std::path::Path| {
        let mut file = open_to_edit(root.join("counter"));
        for round in 0..100 {
            file.lock().unwrap();
            let mut value = String::new();
            file.rewind().and_then(|()| file.read_to_string(&mut value)).unwrap();
            if round % 3 == 0 {
                file.set_len(0).unwrap();
            }
            let next = value.parse().unwrap_or(0) + 1;
            file.write_all_at(format!("{next:04}").as_bytes(), 0).unwrap();
            match round % 2 {
                0 => file.unlock().unwrap(),
                _ => file = open_to_edit(root.join("counter")),
            }
        }
    };
    std::thread::scope(|scope| {
        for root in [&scene.a, &scene.a, &scene.b, &scene.b] {
            scope.spawn(|| count(root));
        }
    });
    assert_eq!(text(scene.a.join("counter")), "0400");
}

#[test]
fn a_lock_refreshes_cached_pages_and_follows_a_rename() {
    let Some(scene) = Scene::new() else { return };
    fs::write(scene.a.join("f"), vec![1; 300_000]).unwrap();
    let (reader, mut byte) = (File::open(scene.a.join("f")).unwrap(), [0]);
    reader.read_exact_at(&mut byte, 7).unwrap();
    let writer = open_to_edit(scene.b.join("f"));
    writer.lock().unwrap();
    writer.write_all_at(&[2], 7).unwrap();
    writer.set_modified(reader.metadata().unwrap().modified().unwrap()).unwrap();
    fs::rename(scene.b.join("f"), scene.b.join("g")).unwrap();
    assert!(reader.try_lock_shared().is_err());
    open_to_edit(scene.a.join("f")).try_lock().unwrap();
    writer.lock_shared().unwrap();
    reader.try_lock_shared().unwrap();
    reader.read_exact_at(&mut byte, 7).unwrap();
    assert_eq!(byte, [2]);
    assert_eq!(reader.metadata().unwrap().ino(), scene.a.join("g").metadata().unwrap().ino());
}

#[test]
fn a_revoked_lease_fences_the_uploads_of_its_holder() {
    let Some(scene) = Scene::new() else { return };
    let [mut old, mut new] = [&scene.a, &scene.b].map(|root| open_to_append(root.join("f")));
    old.lock().unwrap();
    old.write_all(b"late").unwrap();
    scene.bucket.memory.revoke_leases();
    new.lock().unwrap();
    new.write_all(b"new").unwrap();
    fs::write(scene.b.join("guarded"), "new").unwrap();
    new.unlock().unwrap();
    let mut guarded = File::create(scene.a.join("guarded")).unwrap();
    guarded.write_all(b"late").unwrap();
    assert_eq!([guarded.sync_all(), old.unlock(), old.sync_all()].map(errno), [libc::EIO; 3]);
    drop(guarded);
    scene.assert_reported("\"media/f\" is no longer locked");
    old.lock().unwrap();
    old.write_all(b" again").unwrap();
    old.unlock().unwrap();
    assert_eq!([text(scene.b.join("f")), text(scene.b.join("guarded"))], ["new again", "new"]);
}

#[test]
fn an_unlock_during_an_outage_takes_effect_afterwards() {
    let Some(scene) = Scene::new() else { return };
    let [first, second] = [&scene.a, &scene.b].map(|root| open_to_edit(root.join("f")));
    first.lock().unwrap();
    scene.bucket.memory.set_failure(Some(BucketError::Unavailable("no quorum".into())));
    first.unlock().unwrap();
    scene.bucket.memory.set_failure(None);
    until("the lock is free", || second.try_lock().is_ok());
}

#[test]
fn a_signal_interrupts_a_wait_and_an_exit_unlocks() {
    let Some(scene) = Scene::new() else { return };
    let script = r"set -ex
        for mount in a b; do
            flock a/lock flock -w 0.2 -E 0 $mount/lock false
            flock -n a/lock true
        done
        flock a/lock sh -c 'kill -9 $PPID' || flock -w 60 b/lock true";
    scene.run("sh", script);
}
