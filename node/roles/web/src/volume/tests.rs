use std::process::Command;
use std::sync::Arc;

use super::index::{Content, Entry};
use super::*;

fn shell(dir: &Path, script: &str) -> Vec<u8> {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn scan(root: &Path) -> Index {
    let (mut scanner, caller) = (Scanner::default(), Arc::new(()));
    scanner.caller = Arc::downgrade(&caller);
    Index::decode(&scanner.scan_quiet(root, &mut Discard).unwrap().encode()).unwrap()
}

#[test]
fn a_copy_follows_every_kind_of_change_and_transfers_only_changed_chunks() {
    const LIST: &str = r"(find . -mindepth 1 ! -type p -printf '%p %y %m %n %T@ %l\n'
        find . -type f -exec cksum {} +) | LC_ALL=C sort";
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (from, to) = (dirs[0].path(), dirs[1].path());
    for (change, chunks) in [
        (r"mkdir -p a/b e; seq 400000 >a/big; echo x >$(printf 'a/b/\377'); : >empty; mkfifo p", 4),
        ("printf y | dd of=a/big bs=1 seek=1500000 conv=notrunc; chmod 750 a a/big", 1),
        (
            "truncate -s 3M sparse; ln -s a link; echo h >one; ln one e/two; touch -d 1960-01-01 e",
            1,
        ),
        ("rm -r a/b link e/two one; echo f >a/b; mkdir link; echo g >link/big", 2),
        ("truncate -s 1M a/big; rm -r link; ln -s nowhere link", 0),
        (": >a/big; truncate -s 2M a/big", 1),
    ] {
        shell(from, change);
        let index = scan(from);
        let missing = write::prepare(to, &scan(to), &index).unwrap();
        assert_eq!(missing.len(), chunks, "{change}");
        for chunk in &missing {
            write::chunk(to, chunk, &read_chunk(from, chunk).unwrap()).unwrap();
        }
        write::finish(to, &index).unwrap();
        assert_eq!(shell(to, LIST), shell(from, LIST), "{change}");
    }
}

#[test]
fn a_directory_that_becomes_a_link_is_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    shell(dir.path(), "mkdir a; echo x >a/file");
    let chunk = scan(dir.path()).chunks().next().unwrap();
    shell(dir.path(), "mv a b; ln -s b a");
    assert!(read_chunk(dir.path(), &chunk).unwrap().is_empty());
}

#[test]
fn an_index_cannot_name_a_path_outside_the_volume() {
    let is_accepted = |path: &str| {
        let link = Entry {
            mode: 0,
            owner: None,
            modified: (0, 0),
            content: Content::Symlink(vec![b'.'].into()),
        };
        let entries = ["link", path].map(|it| (it.as_bytes().to_vec().into(), link.clone()));
        Index::decode(&Index(entries.into()).encode()).is_ok()
    };
    assert!(is_accepted("x") && !["", "..", "../x", "/x", "link/x"].into_iter().any(is_accepted));
}
