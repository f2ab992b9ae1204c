//! What each mount sees of a file's content, and when.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::Barrier;

use rung_bucket::BucketError;

use crate::gated::LARGE_BYTES;
use crate::scene::{Scene, close, errno, names, text};

fn pattern(length: usize, seed: usize) -> Vec<u8> {
    (0..length).map(|index| (index / 7 + index / 65_521 + seed) as u8).collect()
}

#[test]
fn an_open_sees_what_the_other_mount_has_closed() {
    let Some(scene) = Scene::new() else { return };
    let (a, b) = (scene.a.join("f"), scene.b.join("f"));
    for content in ["one", "two", "longer", "", "x"] {
        assert!(!b.exists());
        fs::write(&a, "old").unwrap();
        assert_eq!(text(&b), "old");
        fs::write(&a, content).unwrap();
        assert_eq!(text(&b), content);
        File::options().append(true).open(&b).unwrap().write_all(b"+").unwrap();
        assert_eq!(text(&a), format!("{content}+"));
        fs::remove_file(&a).unwrap();
    }
    let mut file = File::create(&a).unwrap();
    file.write_all(b"draft").unwrap();
    assert_eq!([text(&a), text(&b)], ["draft", ""]);
    file.sync_all().unwrap();
    assert_eq!(text(&b), "draft");
    fs::write(&b, "other").unwrap();
    assert_eq!(text(&a), "other");
    file.write_all(b" 2").unwrap();
    assert_eq!(errno(close(file)), libc::ESTALE);
    assert_eq!([text(&a), text(&b)], ["other"; 2]);
}

#[test]
fn a_reader_keeps_the_version_that_it_opened() {
    let Some(scene) = Scene::new() else { return };
    let (a, b, old) = (scene.a.join("f"), scene.b.join("f"), pattern(5 * LARGE_BYTES + 17, 0));
    fs::write(&a, &old).unwrap();
    let (mut reader, mut read) = (File::open(&b).unwrap(), Vec::new());
    fs::write(&a, "new").unwrap();
    assert_eq!(text(&b), "new");
    fs::remove_file(&a).unwrap();
    let mut across = [0; 9000];
    reader.read_exact_at(&mut across, 3 * LARGE_BYTES as u64 - 10).unwrap();
    assert!(across == old[3 * LARGE_BYTES - 10..][..9000]);
    reader.read_to_end(&mut read).unwrap();
    assert!(read == old);
}

#[test]
fn seeded_changes_on_alternating_mounts_match_a_model() {
    let Some(scene) = Scene::new() else { return };
    let mut state = 0x2545_f491_4f6c_dd1d_u64;
    let mut below = |limit: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % limit
    };
    let (paths, mut model) = ([scene.a.join("f"), scene.b.join("f")], Vec::new());
    for round in 0..200 {
        let (mut options, truncates) = (File::options(), below(8) == 0);
        let file = options.write(true).create(true).truncate(truncates).open(&paths[below(2)]);
        let file = file.unwrap();
        model.truncate(if truncates { 0 } else { usize::MAX });
        for _ in 0..below(4) {
            let (offset, data) = (below(40_000), pattern(1 + below(9000), round));
            if below(4) == 0 {
                file.set_len(offset as u64).unwrap();
                model.resize(offset, 0);
            } else {
                file.write_all_at(&data, offset as u64).unwrap();
                model.resize(model.len().max(offset + data.len()), 0);
                model[offset..][..data.len()].copy_from_slice(&data);
            }
        }
        close(file).unwrap();
        assert!(fs::read(&paths[below(2)]).unwrap() == model, "round {round}");
    }
}

#[test]
fn racing_mounts_create_a_file_once_and_never_read_a_mixture() {
    let Some(scene) = Scene::new() else { return };
    let barrier = Barrier::new(2);
    fs::write(scene.a.join("hot"), [0; 10]).unwrap();
    let race = |root: &std::path::Path, id: u8| {
        let rounds = (0..100).map(|round| {
            barrier.wait();
            let exclusive = errno(File::create_new(root.join(format!("lock{round}"))));
            let shared = errno(fs::write(root.join(format!("any{round}")), "x"));
            let written = errno(fs::write(root.join("hot"), vec![id; 5000 * usize::from(id)]));
            (exclusive, shared + written, fs::read(root.join("hot")).ok())
        });
        rounds.collect::<Vec<_>>()
    };
    let (first, second) = std::thread::scope(|scope| {
        let first = scope.spawn(|| race(&scene.a, 1));
        let second = race(&scene.b, 2);
        (first.join().unwrap(), second)
    });
    for (first, second) in first.into_iter().zip(second) {
        assert_eq!((first.0 + second.0, first.1, second.1), (libc::EEXIST, 0, 0));
        for read in [first.2.unwrap(), second.2.unwrap()] {
            assert!(read == [1; 5000] || read == [2; 10_000]);
        }
    }
}

#[test]
fn close_and_fsync_report_a_failed_upload() {
    let Some(scene) = Scene::new() else { return };
    fs::write(scene.a.join("f"), "stored").unwrap();
    for (failure, expected) in [
        (BucketError::QuotaExceeded(1), libc::EDQUOT),
        (BucketError::DiskFull, libc::ENOSPC),
        (BucketError::Unavailable("no quorum".into()), libc::EIO),
    ] {
        let mut file = File::create(scene.a.join("f")).unwrap();
        file.write_all(b"lost").unwrap();
        scene.bucket.memory.set_failure(Some(failure));
        assert_eq!((errno(file.sync_all()), errno(close(file))), (expected, expected));
        scene.bucket.memory.set_failure(None);
        assert_eq!([text(scene.a.join("f")), text(scene.b.join("f"))], ["stored"; 2]);
    }
    let file = File::create(scene.a.join("huge")).unwrap();
    assert_eq!(errno(file.write_at(b"x", 5 << 30)), libc::EFBIG);
}

#[test]
fn a_slow_upload_blocks_no_other_file_and_follows_a_rename() {
    let Some(scene) = Scene::new() else { return };
    let (a, data) = (&scene.a, pattern(LARGE_BYTES, 1));
    fs::create_dir(a.join("d")).unwrap();
    let mut file = File::create(a.join("d/slow")).unwrap();
    file.write_all(&data).unwrap();
    std::thread::scope(|scope| {
        let gate = scene.bucket.gate.blocking_lock();
        let closing = scope.spawn(|| close(file));
        scene.runtime.block_on(scene.bucket.reached_gate.notified());
        fs::write(a.join("quick"), "1").unwrap();
        fs::rename(a.join("d"), a.join("moved")).unwrap();
        assert!(fs::read(a.join("moved/slow")).unwrap() == data && !closing.is_finished());
        drop(gate);
        closing.join().unwrap().unwrap();
    });
    assert_eq!(names(&scene.b), ["moved", "quick"]);
    assert!(fs::read(scene.b.join("moved/slow")).unwrap() == data);
}

#[test]
fn open_files_are_limited_and_still_uploaded_after_a_stop() {
    let Some(mut scene) = Scene::new() else { return };
    let mut files = Vec::new();
    let refusal = loop {
        let mut file = File::create(scene.a.join(files.len().to_string())).unwrap();
        match file.write_all(b"last words") {
            Ok(()) => files.push(file),
            refused => break errno(refused),
        }
    };
    assert_eq!((refusal, files.len()), (libc::ENFILE, 256));
    scene.mounts.remove(0);
    assert_eq!(errno(File::open(scene.a.join("0"))), libc::ENOTCONN);
    files.into_iter().try_for_each(close).unwrap();
    assert_eq!(text(scene.b.join("255")), "last words");
}
