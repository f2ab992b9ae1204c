//! Directories, renames, deletes, links and attributes.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::scene::{Scene, close, errno, names, text};

#[test]
fn an_open_file_follows_renames_and_is_not_resurrected() {
    let Some(scene) = Scene::new() else { return };
    let (a, b) = (&scene.a, &scene.b);
    fs::create_dir_all(a.join("d/e")).unwrap();
    let [moved, replaced, deleted, lost] =
        ["d/e/moved", "replaced", "deleted", "lost"].map(|name| {
            let mut file = File::create(a.join(name)).unwrap();
            file.write_all(name.as_bytes()).unwrap();
            file
        });
    fs::rename(a.join("d"), a.join("n")).unwrap();
    fs::write(a.join("new"), "new").unwrap();
    fs::rename(a.join("new"), a.join("replaced")).unwrap();
    fs::remove_file(a.join("deleted")).unwrap();
    fs::remove_file(b.join("lost")).unwrap();
    assert_eq!((deleted.metadata().unwrap().nlink(), deleted.metadata().unwrap().len()), (0, 7));
    assert_eq!([moved, replaced, deleted, lost].map(close).map(errno), [0, 0, 0, libc::ESTALE]);
    assert_eq!(scene.keys(), ["media/n/", "media/n/e/", "media/n/e/moved", "media/replaced"]);
    assert_eq!([text(b.join("n/e/moved")), text(b.join("replaced"))], ["d/e/moved", "new"]);

    let rename = |to, flags| renameat_with(CWD, b.join("replaced"), CWD, b.join(to), flags);
    assert_eq!(rename("n/e/moved", RenameFlags::NOREPLACE), Err(rustix::io::Errno::EXIST));
    assert_eq!(rename("n/e/moved", RenameFlags::EXCHANGE), Err(rustix::io::Errno::INVAL));
    rename("n/free", RenameFlags::NOREPLACE).unwrap();
    fs::create_dir(b.join("empty")).unwrap();
    assert_eq!(errno(fs::rename(a.join("empty"), a.join("n"))), libc::ENOTEMPTY);
    assert_eq!(errno(fs::remove_dir(a.join("n"))), libc::ENOTEMPTY);
    fs::rename(a.join("n"), a.join("empty")).unwrap();
    assert_eq!(names(b.join("empty")), ["e", "free"]);
}

#[test]
fn a_file_that_is_renamed_before_it_is_closed_has_its_content() {
    let Some(scene) = Scene::new() else { return };
    fs::write(scene.a.join("final"), "old").unwrap();
    let mut file = File::create(scene.a.join("tmp")).unwrap();
    file.write_all(b"new").unwrap();
    fs::rename(scene.a.join("tmp"), scene.a.join("final")).unwrap();
    assert_eq!(text(scene.b.join("final")), "new");
    file.write_all(b"er").unwrap();
    close(file).unwrap();
    assert_eq!(text(scene.b.join("final")), "newer");
}

#[test]
fn the_keys_of_s3_clients_are_files_and_directories() {
    let Some(scene) = Scene::new() else { return };
    for key in ["media/x/y/z", "media/c", "media/c.txt", "media/c/hidden", "media//a", "media/../b"]
    {
        scene.put(key, "s3", &[]);
    }
    scene.put("other/secret", "", &[]);
    assert_eq!(names(&scene.a), ["c", "c.txt", "x"]);
    assert_eq!([text(scene.a.join("c")), text(scene.a.join("x/y/z"))], ["s3"; 2]);
    fs::remove_file(scene.a.join("x/y/z")).unwrap();
    assert!(scene.b.join("x/y").is_dir());
    fs::remove_dir(scene.b.join("x/y")).unwrap();
    assert!(names(scene.a.join("x")).is_empty());
    fs::remove_dir(scene.a.join("x")).unwrap();
    assert!(!scene.b.join("x").exists());

    (0..700).for_each(|n| scene.put(&format!("media/many/{n}{}", ["", "/f"][n % 2]), "", &[]));
    assert_eq!(names(scene.a.join("many")).len(), 700);
    fs::remove_dir_all(scene.a.join("many")).unwrap();
    assert_eq!(names(&scene.b), ["c", "c.txt"]);
}

#[test]
fn modes_and_times_are_attributes_of_the_object() {
    let Some(scene) = Scene::new() else { return };
    let rclone = [("x-amz-meta-mode", "100640"), ("x-amz-meta-mtime", "1000.25")];
    scene.put("media/d/f", "data", &[rclone[0], rclone[1], ("content-type", "a/b")]);
    let odd = [("x-amz-meta-mode", "-1"), ("x-amz-meta-mtime", "18446744073709551615.é")];
    scene.put("media/odd", "", &odd);
    let seen = |name| {
        let metadata = scene.b.join(name).metadata().unwrap();
        (metadata.mode(), metadata.mtime(), metadata.mtime_nsec())
    };
    assert_eq!((seen("d/f"), seen("odd").0), ((0o100_640, 1000, 250_000_000), 0o100_644));
    let (file, etag) = (scene.a.join("d/f"), scene.head("media/d/f").etag);
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    File::open(&file).unwrap().set_modified(UNIX_EPOCH + Duration::new(7, 8)).unwrap();
    fs::set_permissions(scene.a.join("d"), Permissions::from_mode(0o700)).unwrap();
    assert_eq!((seen("d/f"), seen("d").0), ((0o100_600, 7, 8), 0o40_700));
    let object = scene.head("media/d/f");
    let values: Vec<_> = object.attributes.into_values().collect();
    assert_eq!((object.etag, values.join(" ")), (etag, "a/b 33152 7.000000008".to_owned()));
    chown(&file, Some(1), None).unwrap();
    assert_eq!(file.metadata().unwrap().uid(), 0);
    assert!(rustix::fs::statvfs(&scene.a).unwrap().f_bavail > 0);
}

#[test]
fn links_stay_inside_and_bad_names_are_refused() {
    let Some(scene) = Scene::new() else { return };
    let (a, b) = (&scene.a, &scene.b);
    scene.put("media/d/f", "data", &[]);
    symlink("../d/f", a.join("d/link")).unwrap();
    assert_eq!(text(b.join("d/link")), "data");
    for target in ["/etc/passwd", "../../x", "link/../x"] {
        assert_eq!(errno(symlink(target, a.join("d/bad"))), libc::EPERM);
    }
    fs::rename(a.join("d/link"), a.join("moved")).unwrap();
    scene.put("media/uploaded", "/etc/passwd", &[("x-amz-meta-mode", "41471")]);
    for name in ["moved", "uploaded"] {
        assert_eq!(errno(fs::read(b.join(name))), libc::EACCES);
        fs::remove_file(b.join(name)).unwrap();
    }
    assert_eq!(errno(fs::hard_link(a.join("d/f"), a.join("g"))), libc::EPERM);
    assert_eq!(errno(File::create(a.join(OsStr::from_bytes(b"\xff")))), libc::EILSEQ);
    assert_eq!(errno(File::create(a.join("x".repeat(256)))), libc::ENAMETOOLONG);
    let deep = a.join(vec!["x".repeat(255); 4].join("/"));
    assert_eq!(errno(fs::create_dir_all(deep)), libc::ENAMETOOLONG);
}

#[test]
fn evicted_inodes_are_looked_up_again() {
    let Some(scene) = Scene::new() else { return };
    let path = |n: usize| scene.a.join(n.to_string());
    let mut open = File::create(scene.a.join("open")).unwrap();
    fs::create_dir(scene.a.join("held")).unwrap();
    let held = File::open(scene.a.join("held")).unwrap();
    (0..8400).for_each(|n| scene.put(&format!("media/{n}"), "x", &[]));
    let first = path(0).metadata().unwrap().ino();
    std::thread::scope(|scope| {
        for start in 0..16 {
            scope.spawn(move || assert!((1 + start..8400).step_by(16).all(|n| path(n).is_file())));
        }
    });
    rustix::fs::mkdirat(&held, "sub", rustix::fs::Mode::RWXU).unwrap();
    assert_ne!(path(0).metadata().unwrap().ino(), first);
    open.write_all(text(path(1)).as_bytes()).unwrap();
    close(open).unwrap();
    assert_eq!(text(scene.b.join("open")), "x");
}

#[test]
fn every_mode_and_extreme_times_survive_a_round_trip() {
    let times =
        ["0", "-1", "1.+5", "1.9999999999", "9223372036854775807.9", "18446744073709551615"];
    for (mode, time) in (0..1 << 16).step_by(7).zip(times.iter().cycle()) {
        rung_fuse::parse_any(format!("file\n{mode}\n{time}").as_bytes());
        rung_fuse::parse_any(format!("directory/\n{mode:o}\n{time}").as_bytes());
    }
}
