//! Appends, conflicting edits, unfinished rewrites and the quota.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering::Relaxed;

use rung_bucket::BucketError;

use crate::scene::{Scene, close, errno, open_to_append, open_to_edit, text, until};

#[test]
fn appends_upload_only_new_bytes_and_follow_a_rotation() {
    let Some(scene) = Scene::new() else { return };
    let (a, b) = (scene.a.join("log"), scene.b.join("log"));
    scene.put("media/log", "0", &[]);
    let mut log = open_to_append(&a);
    log.write_all(b"2").unwrap();
    open_to_append(&b).write_all(b"1").unwrap();
    assert!(matches!(&*text(&a), "012" | "021"));
    log.write_all(b"3").unwrap();
    fs::rename(&b, scene.b.join("log.1")).unwrap();
    fs::write(&b, "4").unwrap();
    open_to_append(&a).write_all(b"5").unwrap();
    close(log).unwrap();
    assert_eq!([&text(scene.b.join("log.1"))[3..], &text(&b)], ["3", "45"]);
    assert_eq!(scene.bucket.staged_bytes.load(Relaxed), 6);
}

#[test]
fn an_edit_never_replaces_other_data_and_a_rewrite_does() {
    let Some(scene) = Scene::new() else { return };
    let (a, b, temporary) = (scene.a.join("f"), scene.b.join("f"), scene.b.join("tmp"));
    for (offset, target) in [(0, &b), (3, &b), (0, &temporary)] {
        fs::write(&a, "old").unwrap();
        let edit = open_to_edit(&a);
        fs::write(target, "other").and_then(|()| fs::rename(target, &b)).unwrap();
        edit.write_all_at(b"x", offset).unwrap();
        assert_eq!((errno(close(edit)), &*text(&a)), (libc::ESTALE, "other"));
    }
    scene.assert_reported("\"media/f\" could not be uploaded: another instance has changed it");
    let mut rewrite = File::create(&a).unwrap();
    fs::write(&b, "earlier").unwrap();
    rewrite.write_all(b"last").unwrap();
    close(rewrite).unwrap();
    assert_eq!(text(&b), "last");
}

#[test]
fn a_discarded_edit_is_reported_to_its_own_handle() {
    let Some(scene) = Scene::new() else { return };
    fs::write(scene.a.join("f"), "old").unwrap();
    let [author, bystander] = [(); 2].map(|()| open_to_edit(scene.a.join("f")));
    author.write_all_at(b"x", 0).unwrap();
    fs::write(scene.b.join("f"), "other").unwrap();
    assert_eq!(text(scene.a.join("f")), "other");
    bystander.lock().and_then(|()| bystander.sync_all()).unwrap();
    assert_eq!([author.write_all_at(b"y", 1), author.sync_all()].map(errno), [libc::ESTALE; 2]);
}

#[test]
fn an_unlock_keeps_the_error_of_a_rejected_edit() {
    let Some(scene) = Scene::new() else { return };
    fs::write(scene.a.join("f"), "old").unwrap();
    let [author, bystander] = [(); 2].map(|()| open_to_edit(scene.a.join("f")));
    author.lock_shared().and_then(|()| author.write_all_at(b"x", 0)).unwrap();
    fs::write(scene.b.join("f"), "other").unwrap();
    let results = [author.sync_all(), author.unlock(), bystander.set_len(1)];
    assert_eq!(results.map(errno), [libc::ESTALE; 3]);
}

#[test]
fn open_logs_and_new_files_are_uploaded_and_unfinished_rewrites_are_not() {
    let Some(scene) = Scene::new() else { return };
    let [rewritten, raced, log, new] =
        ["rewritten", "raced", "log", "new"].map(|it| scene.a.join(it));
    fs::write(&rewritten, "good").unwrap();
    let bystander = open_to_edit(&rewritten);
    let mut files = [rewritten, raced].map(|path| File::create(path).unwrap());
    fs::write(scene.b.join("raced"), "good").unwrap();
    files.iter_mut().for_each(|file| file.write_all(b"half").unwrap());
    close(bystander).unwrap();
    // The child closes the descriptors that it inherits.
    scene.run("sh", "true");
    let mut growing = [open_to_append(log), File::create(new).unwrap()];
    growing.iter_mut().for_each(|file| file.write_all(b"line").unwrap());
    let seen = |names: [&str; 2]| names.map(|name| text(scene.b.join(name)));
    until("both files are uploaded", || seen(["log", "new"]) == ["line"; 2]);
    assert_eq!(seen(["rewritten", "raced"]), ["good"; 2]);
    growing.iter_mut().for_each(|file| file.write_all(b"s").unwrap());
    files.into_iter().chain(growing).try_for_each(close).unwrap();
    assert_eq!([seen(["log", "new"]), seen(["rewritten", "raced"])], [["lines"; 2], ["half"; 2]]);
}

#[test]
fn the_quota_fails_the_write_and_the_old_content_remains() {
    let Some(scene) = Scene::new() else { return };
    scene.bucket.memory.set_quota(100_000);
    let script = r#"set -ex
        echo old > a/f
        if head -c 200000 /dev/zero > a/f; then false; fi
        test "$(cat a/f b/f | xargs)" = 'old old'
        head -c 200000 /dev/zero > a/tmp || mv a/tmp a/f || test "$(cat b/f)" = old
        test -s b/f; : > a/f; test ! -s b/f; rm a/tmp"#;
    scene.run("sh", script);
    scene.run("bash", script);
    scene.assert_reported("\"media/f\" could not be written: Disk quota exceeded");
    let [mut first, mut second] = ["1", "2"].map(|name| open_to_append(scene.a.join(name)));
    first.write_all(&[0; 60_000]).unwrap();
    assert_eq!(errno(second.write_all(&[0; 60_000])), libc::EDQUOT);
    second.write_all(&[0; 40_000]).unwrap();
    [first, second].into_iter().try_for_each(close).unwrap();
    fs::write(scene.b.join("1"), [1; 60_000]).unwrap();
}

#[test]
fn a_new_file_that_exceeded_the_quota_replaces_no_other() {
    let Some(scene) = Scene::new() else { return };
    scene.bucket.memory.set_quota(100_000);
    fs::write(scene.a.join("f"), "good").unwrap();
    let mut file = File::create_new(scene.a.join("tmp")).unwrap();
    file.write_all(b"first half").unwrap();
    assert_eq!(errno(file.write_all(&vec![0; 200_000])), libc::EDQUOT);
    drop(file);
    assert_eq!(errno(fs::rename(scene.a.join("tmp"), scene.a.join("f"))), libc::EIO);
    assert_eq!(text(scene.b.join("f")), "good");
}

#[test]
fn a_file_whose_upload_failed_replaces_no_other() {
    let Some(scene) = Scene::new() else { return };
    fs::write(scene.a.join("f"), "good").unwrap();
    let mut file = File::create(scene.a.join("tmp")).unwrap();
    file.write_all(b"new").unwrap();
    scene.bucket.memory.set_failure(Some(BucketError::DiskFull));
    drop(file);
    scene.bucket.memory.set_failure(None);
    assert_eq!(errno(fs::rename(scene.a.join("tmp"), scene.a.join("f"))), libc::EIO);
    assert_eq!(text(scene.b.join("f")), "good");
}
