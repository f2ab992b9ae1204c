//! The repository in a directory and in a bucket.

use std::fs;
use std::io::Cursor;
use std::path::Path;

use rung_api::{BackupSecrets, BackupTarget};
use rung_proto::{ClusterId, Failure};
use rung_repository::{
    Entry, RecoveryKey, Repository, RepositoryError, parse_credentials, parse_target,
};

use crate::moto::moto;
use crate::proxy::{Fault, Proxy};
use crate::{FailingReader, random_bytes};

#[derive(Clone)]
struct Setup {
    target: BackupTarget,
    secrets: BackupSecrets,
    cluster: ClusterId,
}

impl Setup {
    fn new(url: &str, endpoint: Option<&str>, id: &str, secret: &str) -> Self {
        let secrets = BackupSecrets {
            key: RecoveryKey::generate().expose(),
            access_key_id: id.to_owned(),
            secret_access_key: secret.to_owned(),
            session_token: None,
        };
        let target = parse_target(url, endpoint, None).unwrap();
        Self { target, secrets, cluster: ClusterId::random() }
    }

    fn directory(path: &Path) -> Self {
        Self::new(path.to_str().unwrap(), None, "", "")
    }

    fn bucket(url: &str) -> Option<(Self, Proxy)> {
        let moto = moto()?;
        let proxy = Proxy::start(moto.address);
        let setup = Self::new(url, Some(&proxy.url), &moto.access_key_id, &moto.secret_access_key);
        Some((setup, proxy))
    }

    fn with_other_key(&self) -> Self {
        let key = RecoveryKey::generate().expose();
        Self { secrets: BackupSecrets { key, ..self.secrets.clone() }, ..self.clone() }
    }

    async fn claim(&self) -> Result<Repository, RepositoryError> {
        Repository::claim(&self.target, &self.secrets, self.cluster, "shop").await
    }

    async fn open(&self) -> Result<Repository, RepositoryError> {
        Repository::open(&self.target, &self.secrets).await
    }

    fn writer(&self) -> Repository {
        Repository::writer(&self.target, &self.secrets, self.cluster).unwrap()
    }
}

#[track_caller]
fn fails<T>(result: Result<T, RepositoryError>, text: &str) {
    let error = Failure::from(result.map(drop).unwrap_err()).to_string();
    assert!(error.contains(text), "{error}");
}

fn names(entries: Vec<Entry>) -> Vec<String> {
    entries.into_iter().map(|entry| entry.name).collect()
}

async fn stores_objects(setup: &Setup) {
    let (root, scratch) = (setup.claim().await.unwrap(), tempfile::tempdir().unwrap());
    let (store, bytes, file) =
        (root.folder("stores/a"), random_bytes(1_500_000), scratch.path().join("f"));
    store.put("marker", "old".into()).await.unwrap();
    store.put("marker", "new".into()).await.unwrap();
    store.put_reader("log/1", Box::new(Cursor::new(bytes.clone()))).await.unwrap();
    store.get_file("log/1", &file).await.unwrap();
    store.put_file("log/2", &file).await.unwrap();
    fails(store.put_reader("marker", FailingReader::after(200_000)).await, "the source broke");
    root.put("stores/b/x", "".into()).await.unwrap();

    let reader = setup.open().await.unwrap();
    assert_eq!(reader.owner().await.unwrap().cluster, setup.cluster);
    assert_eq!(reader.get("stores/a/marker", 3).await.unwrap(), "new");
    assert!(reader.get("stores/a/log/2", u64::MAX).await.unwrap() == bytes);
    fails(reader.get("stores/a/marker", 2).await, "larger than 2 bytes");
    fails(reader.delete("stores/a/marker").await, "read-only");
    assert!(reader.get("stores/c/x", 9).await.unwrap_err().is_not_found());
    assert_eq!(names(store.list("").await.unwrap()), ["log/1", "log/2", "marker"]);
    assert_eq!(names(store.list_page("lo", "log/1").await.unwrap()), ["log/2"]);
    assert_eq!(root.folders("stores").await.unwrap(), ["a", "b"]);
    for _ in 0..2 {
        root.delete("stores/b/x").await.unwrap();
    }
    assert_eq!(root.folder("stores").folders("").await.unwrap(), ["a"]);
    assert_eq!(root.folders("").await.unwrap(), ["stores"]);
    for name in ["../x", "/x", "a//b", ""] {
        fails(store.put(name, "".into()).await, "not a valid name");
    }
    fails(store.list("../").await, "not a valid name");
}

/// Runs after [`stores_objects`].
async fn belongs_to_one_cluster_and_key(setup: &Setup) {
    let before = setup.claim().await.unwrap().list("").await.unwrap();
    let restored = Setup { cluster: ClusterId::random(), ..setup.clone() };
    fails(restored.claim().await, "another cluster");
    fails(restored.writer().put("stores/a/marker", "".into()).await, "another cluster");
    fails(restored.writer().delete("stores/a/marker").await, "another cluster");
    fails(setup.with_other_key().claim().await, "recovery key does not match");
    fails(setup.with_other_key().open().await, "recovery key does not match");
    let mut inside = setup.clone();
    inside.target.url += "/stores";
    fails(inside.claim().await, "is not empty");
    fails(inside.open().await, "contains no Rung backups");
    fails(inside.writer().put("x", "".into()).await, "contains no Rung backups");
    assert_eq!(restored.open().await.unwrap().list("").await.unwrap(), before);
}

/// The folder has `a`, whose key is on the second page, `a-0000` to `a-1099`, and a foreign file.
async fn lists_in_pages(folder: Repository) {
    let numbered = (0..1100).map(|number| format!("a-{number:04}"));
    let expected: Vec<_> = ["a".to_owned()].into_iter().chain(numbered).collect();
    assert_eq!(names(folder.list("").await.unwrap()), expected);
    let first = names(folder.list_page("", "").await.unwrap());
    assert_eq!(first, expected[..1000]);
    assert_eq!(names(folder.list_page("", &first[999]).await.unwrap()), expected[1000..]);
    assert!(folder.list_page("", "a-1099").await.unwrap().is_empty());
}

#[tokio::test]
async fn a_directory_is_a_target() {
    let root = tempfile::tempdir().unwrap();
    let setup = Setup::directory(&root.path().join("backups"));
    stores_objects(&setup).await;
    belongs_to_one_cluster_and_key(&setup).await;
    let many = root.path().join("backups/many");
    fs::create_dir(&many).unwrap();
    let numbered = (0..1100).map(|number| format!("a-{number:04}.age"));
    for name in numbered.chain(["a.age".into(), "foreign.txt".into()]) {
        fs::write(many.join(name), "").unwrap();
    }
    lists_in_pages(setup.writer().folder("many")).await;
    assert_eq!(fs::read_dir(root.path().join("backups/.incoming")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_bucket_is_a_target() {
    let Some((setup, proxy)) = Setup::bucket("s3://bucket/rung") else { return };
    // A setup that fails does not bind the target to its key.
    proxy.inject("PUT", [Fault::error(403, "AccessDenied")]);
    fails(setup.with_other_key().claim().await, "denied access");
    proxy.inject("list-type", [Fault::error(503, "SlowDown"), Fault::Reset]);
    stores_objects(&setup).await;
    belongs_to_one_cluster_and_key(&setup).await;

    let (paged, proxy) = Setup::bucket("s3://paged").unwrap();
    proxy.inject("continuation-token", [Fault::error(500, "InternalError"), Fault::Cut(500)]);
    lists_in_pages(paged.writer().folder("many")).await;
    proxy.expect_all_faults_hit();
}

#[tokio::test]
async fn an_unmounted_share_is_neither_written_nor_taken_for_empty() {
    let root = tempfile::tempdir().unwrap();
    let share = root.path().join("share");
    fails(Setup::directory(&share.join("a/b")).claim().await, "No such file");
    let repository = Setup::directory(&share).claim().await.unwrap();
    fs::rename(&share, root.path().join("elsewhere")).unwrap();
    fs::create_dir(&share).unwrap();
    fails(repository.put("a/b", "".into()).await, "mounted");
    fails(repository.list("").await, "mounted");
    assert!(!repository.get("a/b", 9).await.unwrap_err().is_not_found());
    assert_eq!(fs::read_dir(&share).unwrap().count(), 0);
}

#[tokio::test]
async fn tampering_names_the_object_and_changes_no_file() {
    let (root, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (setup, output) = (Setup::directory(root.path()), scratch.path().join("output"));
    let repository = setup.claim().await.unwrap();
    for name in ["a/x", "b/x"] {
        repository.put(name, random_bytes(400_000).into()).await.unwrap();
    }
    let read = |name| fs::read(root.path().join(name)).unwrap();
    let (original, mut flipped) = (read("a/x.age"), read("a/x.age"));
    flipped[399_000] ^= 1;
    fs::write(&output, "before").unwrap();
    for changed in [read("b/x.age"), original[..300_000].to_vec(), flipped, Vec::new()] {
        fs::write(root.path().join("a/x.age"), changed).unwrap();
        fails(repository.folder("a").get_file("x", &output).await, "object a/x is damaged");
        assert_eq!(fs::read(&output).unwrap(), b"before");
        assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 1);
    }

    let marker = String::from_utf8(read("repository.json")).unwrap();
    let thief = Setup { cluster: ClusterId::random(), ..setup.clone() };
    for (changed, text) in [
        (marker.replace(&setup.cluster.to_string(), &thief.cluster.to_string()), "tampered"),
        (marker[..50].to_owned(), "tampered"),
        (marker.replace("\"version\": 1", "\"version\": 2"), "tampered"),
        ("{\"version\": 2}".to_owned(), "upgrade Rung"),
    ] {
        fs::write(root.path().join("repository.json"), changed).unwrap();
        fails(thief.claim().await, text);
    }
}

#[tokio::test]
async fn a_key_that_cannot_delete_is_accepted() {
    let Some((setup, proxy)) = Setup::bucket("s3://bucket/locked") else { return };
    proxy.inject("DELETE", [Fault::error(403, "AccessDenied")]);
    assert!(setup.claim().await.unwrap().deletes_denied());
    assert!(!setup.claim().await.unwrap().deletes_denied());
}

#[tokio::test]
async fn temporary_credentials_need_their_session_token() {
    let Some((mut setup, _proxy)) = Setup::bucket("s3://bucket/temporary") else { return };
    let credentials = parse_credentials(moto().unwrap().temporary_credentials.as_bytes()).unwrap();
    setup.secrets = credentials.with_key(&RecoveryKey::generate());
    setup.claim().await.unwrap();
    setup.secrets.session_token = None;
    fails(setup.open().await, "rejected the access keys");
}

#[tokio::test]
async fn a_catalog_identifies_a_target_whose_marker_is_lost() {
    let root = tempfile::tempdir().unwrap();
    let (setup, path) = (Setup::directory(root.path()), root.path().join("repository.json"));
    setup.claim().await.unwrap().put("catalog/1.json", "{}".into()).await.unwrap();
    let other = Setup { cluster: ClusterId::random(), ..setup.clone() };
    fails(other.writer().repair_marker("other").await, "another cluster");
    let marker = fs::read_to_string(&path).unwrap();
    for damaged in [None, Some(marker[..50].to_owned()), Some(marker.replace("age1", "age2"))] {
        damaged.map_or_else(|| fs::remove_file(&path), |it| fs::write(&path, it)).unwrap();
        assert_eq!(setup.open().await.unwrap().get("catalog/1.json", 2).await.unwrap(), "{}");
        assert!(setup.with_other_key().open().await.is_err() && other.claim().await.is_err());
        assert!(setup.with_other_key().writer().repair_marker("shop").await.is_err());
        assert!(setup.writer().repair_marker("shop").await.unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), marker);
    }
}
