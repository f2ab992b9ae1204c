use std::os::unix::fs::symlink;

use super::*;
use crate::retained::{begin, mark, retire};
use crate::unsaved::begin_watching;

/// The smallest file that counts as a SQLite database, with a recognizable end.
fn database(text: &str) -> String {
    format!("SQLite format 3\0{text:>496}")
}

/// A node's directory. Without an overlay, each start has a copy of its release.
struct Node {
    dir: tempfile::TempDir,
    is_overlay: bool,
    on_conflict: OnConflict,
}

impl Node {
    fn both() -> [Self; 2] {
        [true, false].map(|is_overlay| {
            let dir = tempfile::tempdir().unwrap();
            ["run", "retained"].iter().for_each(|it| fs::create_dir(dir.path().join(it)).unwrap());
            Self { dir, is_overlay, on_conflict: OnConflict::Fail }
        })
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    fn write(&self, folder: &str, files: &[(&str, &str)]) {
        for (name, text) in files {
            let path = self.path(folder).join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
    }

    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.path(path)).ok()
    }

    fn with_lineage<T>(&self, id: u64, work: impl FnOnce(&Lineage, &Path) -> T) -> T {
        let text = "name = 'shop'\ndomain = 'shop.test'\n[web]\ncommand = 'x'";
        let spec = InstanceSpec {
            id: InstanceId(id),
            app: "shop".into(),
            release: 1,
            digest: rung_proto::Digest([0; 32]),
            layers: Vec::new(),
            manifest: rung_bundle::parse_manifest(text).unwrap(),
            checks_home_page: false,
            has_legacy_check: false,
            is_first_release: false,
            is_replacement: false,
            requires_sandbox: false,
            process: None,
            env: std::collections::BTreeMap::new(),
            drain: false,
            retiring: false,
            run: None,
            volume: None,
            service: None,
        };
        let (since, on_conflict) = (InstanceId(1), self.on_conflict);
        let inheritance = Inheritance { since, on_conflict, has_successor: false };
        let lineage = Lineage { base: self.dir.path(), spec: &spec, inheritance };
        work(&lineage, &self.path(&format!("run/{id}")))
    }

    async fn launch(&self, id: u64, release: &str) -> Result<(), HandoverError> {
        let (private, layers) = (self.path(&format!("run/{id}")), vec![self.path(release)]);
        fs::create_dir_all(&layers[0]).unwrap();
        let means =
            if self.is_overlay { crate::view::Means::Overlay } else { crate::view::Means::Copy };
        crate::folders::make(&private, &layers, means, None).unwrap();
        let created_ms = begin_watching().await;
        self.with_lineage(id, |lineage, private| {
            begin(private, lineage.spec, layers, created_ms);
            lineage.inherit(private, Ownership::Single(None))
        })
    }

    async fn start(&self, id: u64, release: &str) {
        self.launch(id, release).await.unwrap();
        let healthy_ms = begin_watching().await;
        self.with_lineage(id, |lineage, private| {
            mark(private, healthy_ms);
            lineage.settle(private);
        });
    }

    fn stop(&self, id: u64) {
        retire(&self.path(&format!("run/{id}")));
    }
}

#[tokio::test]
async fn data_survives_starts_that_write_nothing_or_never_become_healthy() {
    let orders = database("orders");
    let data = [
        ("app/db/orders", &*orders),
        ("app/db/orders-journal", "hot"),
        ("app/public/uploads/2027/session.log", "an upload with a disposable name"),
        ("app/public/uploads/2027/a.txt", "a"),
        ("app/avatars/ann.png", "ann"),
        ("app/avatars/bob.heic", "bob"),
        ("home/notes.db", &*orders),
    ];
    for node in Node::both() {
        node.write("one", &[("public/uploads/.htaccess", "old"), ("db/schema", "old")]);
        node.write("two", &[("public/uploads/.htaccess", "new"), ("db/schema", "new")]);
        node.start(1, "one").await;
        node.write("run/1", &data);
        node.stop(1);
        for _ in 0..25 {
            node.launch(2, "two").await.unwrap();
            node.stop(2);
        }
        for id in 3..=4 {
            node.start(id, "one").await;
            node.stop(id);
        }
        node.start(5, "two").await;
        for (name, text) in data {
            assert_eq!(node.read(&format!("run/5/{name}")).as_deref(), Some(text), "{name}");
        }
        for shipped in ["run/5/app/public/uploads/.htaccess", "run/5/app/db/schema"] {
            assert_eq!(node.read(shipped).as_deref(), (!node.is_overlay).then_some("new"));
        }
        assert_eq!(stopped(node.dir.path()).len(), 0);
    }
}

#[tokio::test]
async fn scratch_files_are_only_retained() {
    let profile = database("cookies");
    let scratch = [
        ("home/.config/chromium/Default/Cookies", &*profile),
        ("home/tmp/report.db", &*profile),
        ("app/tmp/import.sqlite", &*profile),
        ("app/storage/framework/down", "x"),
        ("app/mysql/orders.ibd", "a part of a server's directory"),
        ("app/state.txt", "x"),
        ("app/generated.db-shm", "changed by a reader"),
    ];
    for node in Node::both() {
        node.launch(1, "one").await.unwrap();
        node.write("run/1", &[("app/generated.db", &profile), ("app/media/logo.png", "x")]);
        mark(&node.path("run/1"), begin_watching().await);
        node.write("run/1", &scratch);
        assert!(!node.with_lineage(1, |it, _| it.has_data()).unwrap());
        node.start(2, "one").await;
        node.stop(1);
        node.start(3, "one").await;
        assert_eq!(fs::read_dir(node.path("run/3/app")).unwrap().count(), 0);
        assert_eq!(stopped(node.dir.path())[0].scan(usize::MAX).databases.len(), 3);
    }
}

#[tokio::test]
async fn a_release_replaces_a_written_file_only_with_consent() {
    let [seed, other, live] = ["seed", "other", "live"].map(database);
    for mut node in Node::both() {
        node.write("one", &[("a.db", &seed), ("a.db-wal", "stale")]);
        node.write("same", &[("a.db", &seed), ("a.db-wal", "stale"), ("app.py", "new")]);
        node.write("other", &[("a.db", &other)]);
        node.start(1, "one").await;
        node.write("run/1/app", &[("a.db", &live)]);
        let _ = fs::remove_file(node.path("run/1/app/a.db-wal"));
        node.stop(1);
        assert!(
            matches!(node.launch(2, "other").await, Err(HandoverError::Replaced(it)) if it == "a.db")
        );
        node.stop(2);
        node.start(3, "same").await;
        assert_eq!(node.read("run/3/app/a.db").as_ref(), Some(&live));
        assert_eq!(node.read("run/3/app/a.db-wal").as_deref(), Some(""));
        node.stop(3);

        node.on_conflict = OnConflict::UseRelease;
        node.start(4, "other").await;
        node.stop(4);
        node.on_conflict = OnConflict::KeepData;
        node.start(4, "other").await;
        assert_eq!(node.read("run/4/app/a.db").as_ref(), (!node.is_overlay).then_some(&other));
        assert_eq!(stopped(node.dir.path()).len(), 1, "the replaced database is retained");
    }
}

#[tokio::test]
async fn a_successor_waits_for_data_and_notices_a_first_write_during_its_start() {
    for node in Node::both() {
        node.start(1, "one").await;
        node.launch(2, "one").await.unwrap();
        let has_missed =
            || node.with_lineage(2, |it, private| it.has_missed_data(private)).unwrap();
        assert!(!has_missed());
        node.write("run/1/app", &[("media/a", "a")]);
        assert!(has_missed());
        assert!(matches!(node.launch(3, "one").await, Err(HandoverError::InUse)));
        node.stop(1);
        assert!(has_missed());
        node.stop(2);
        node.start(2, "one").await;
        assert!(!has_missed() && node.read("run/2/app/media/a").is_some());
    }
}

#[tokio::test]
async fn no_link_is_followed() {
    for mut node in Node::both() {
        node.write("outside", &[("b.png", "outside")]);
        node.start(1, "one").await;
        node.write("run/1/app", &[("a/b.png", "x"), ("c/d.png", "mine")]);
        assert!(node.with_lineage(1, |it, _| it.has_data()).unwrap());
        fs::remove_dir_all(node.path("run/1/app/a")).unwrap();
        symlink(node.path("outside"), node.path("run/1/app/a")).unwrap();
        node.stop(1);
        fs::create_dir(node.path("two")).unwrap();
        symlink(node.path("outside"), node.path("two/c")).unwrap();
        node.on_conflict = OnConflict::KeepData;
        node.start(2, "two").await;
        assert_eq!(node.read("run/2/app/c/d.png").as_deref(), Some("mine"));
        assert_eq!(node.read("outside/b.png").as_deref(), Some("outside"));
        assert_eq!(node.read("outside/d.png"), None);
    }
}

#[tokio::test]
async fn a_full_disk_never_costs_a_database() {
    let orders = database("orders");
    let [node, _] = Node::both();
    let names = ["app/a/orders", "app/a/orders-journal", "app/media/a", "app/a/b.log", "home/c/d"];
    node.start(1, "one").await;
    node.write("run/1", &names.map(|name| (name, if name == names[0] { &*orders } else { "x" })));
    node.stop(1);
    let files = stopped(node.dir.path()).remove(0);
    let left = || names.map(|it| files.path.join(it).exists());
    files.shrink(true);
    assert_eq!(left(), [true, true, true, false, false]);
    files.shrink(false);
    assert_eq!((left(), files.is_evicted()), ([true, true, false, false, false], false));
    fs::remove_dir_all(files.path.join("app/a")).unwrap();
    files.shrink(false);
    assert!(files.is_evicted(), "other files still make room");
}
