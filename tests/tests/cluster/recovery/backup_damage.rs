//! Trial restores, repairs and real restores of a backup with missing or damaged objects.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rung_test_support::{seed, size};
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, Run, eventually, http, run};

use crate::disaster::{file, restore_result};

const MANIFEST: &str = "name = 'shop'\ndomain = 'shop.test'\n[db]\n[files]\n[web]\ninstances = 1\n\
    command = 'echo $BATCH >index.html; exec python3 -m http.server -b $HOST $PORT'";

/// The node n1, which backs up the app `shop` to a directory. Restores create the node n2.
struct Site {
    cluster: Cluster,
    databases: Vec<&'static str>,
    batches: u32,
    restores: usize,
}

/// A batch's file, which is too large to be stored with its metadata.
fn content(batch: u32) -> String {
    format!("{batch}\n").repeat(5000)
}

impl Site {
    fn start(postgres: Option<&'static str>) -> Self {
        let cluster = Cluster::builder().nodes(1).start();
        file(&cluster, "shop/rung.toml", MANIFEST);
        postgres.inspect(|name| cluster.create_database_on("postgres", name, 0));
        let databases = std::iter::once("shop").chain(postgres).collect();
        let site = Self { cluster, databases, batches: 0, restores: 0 };
        site.ctl(&["deploy", &site.path("shop")]).expect(0);
        for database in &site.databases {
            site.sql("n1", database, "CREATE TABLE batches (n integer)");
        }
        site.ctl(&["backup", "setup", &site.path("target"), "--key-out", &site.path("key")])
            .expect(0);
        site.ctl(&["backup", "now"]).expect(0);
        site
    }

    fn path(&self, name: &str) -> String {
        self.cluster.dir().join(name).display().to_string()
    }

    #[track_caller]
    fn ctl(&self, arguments: &[&str]) -> Run {
        self.cluster.ctl_of("n1", arguments)
    }

    #[track_caller]
    fn sql(&self, node: &str, database: &str, statement: &str) -> String {
        let url = self.cluster.url(node, database);
        run(Command::new("psql").args(["-XAtc", statement, &url]), SOON).expect(0).stdout
    }

    /// Adds a file and a row in each database, changes a variable, and uploads all that.
    fn write(&mut self) {
        self.batches += 1;
        let batch = self.batches;
        let source = file(&self.cluster, "upload", &content(batch));
        self.ctl(&["files", "cp", &source, &format!("shop:{batch}")]).expect(0);
        for database in &self.databases {
            self.sql("n1", database, &format!("INSERT INTO batches VALUES ({batch})"));
        }
        self.ctl(&["env", "set", "shop", &format!("BATCH={batch}")]).expect(0);
        self.ctl(&["backup", "now"]).expect(0);
    }

    /// The objects whose paths in the target contain a pattern, the newest first.
    fn objects(&self, pattern: &str) -> Vec<PathBuf> {
        let (target, mut find) = (self.path("target"), Command::new("find"));
        find.args([&target, "-type", "f", "-path", &format!("{target}*{pattern}*")]);
        let found = run(find.args(["!", "-path", "*/.incoming/*"]), SOON);
        let mut paths: Vec<PathBuf> = found.stdout.lines().map(PathBuf::from).collect();
        paths.sort_by_cached_key(|path| path.metadata().and_then(|it| it.modified()).ok());
        paths.reverse();
        paths
    }

    /// Restores the cluster into an empty n2, and returns the last line of the restore.
    fn recover(&mut self) -> String {
        if self.restores > 0 {
            self.cluster.stop("n2");
            fs::remove_dir_all(self.cluster.data("n2")).unwrap();
        }
        let (ip, target, key) =
            (self.cluster.ip("n2").to_string(), self.path("target"), self.path("key"));
        self.cluster
            .spawn("n2", &["--name", "n2", "--bind", &ip, "--restore", &target, "--key", &key]);
        self.restores += 1;
        restore_result(&self.cluster, "n2", self.restores)
    }

    #[track_caller]
    fn expect_rows(&self, node: &str, database: &str, last: u32) {
        let expected: String = (1..=last).map(|batch| batch.to_string() + "\n").collect();
        assert_eq!(self.sql(node, database, "SELECT n FROM batches ORDER BY n"), expected);
    }

    #[track_caller]
    fn expect_files(&self, node: &str, app: &str, last: u32) {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (format!("{app}:"), dir.path().display().to_string());
        self.cluster.ctl_of(node, &["files", "cp", "--recursive", &from, &to]).expect(0);
        assert_eq!(fs::read_dir(&to).unwrap().count(), last as usize);
        for batch in 1..=last {
            assert!(fs::read_to_string(format!("{to}/{batch}")).unwrap() == content(batch));
        }
    }

    #[track_caller]
    fn expect_variable(&self, batch: u32) {
        eventually("the restored app serves its variable", SOON, || {
            let page = http::get(self.cluster.http("n2"), "shop.test", "/");
            page.is_ok_and(|page| page.text().trim() == batch.to_string())
        });
    }

    #[track_caller]
    fn expect_complete_restore(&mut self) {
        let result = self.recover();
        assert!(result.contains("the restore is complete"), "{result}");
        self.databases.iter().for_each(|it| self.expect_rows("n2", it, self.batches));
        self.expect_files("n2", "shop", self.batches);
        self.expect_variable(self.batches);
    }

    /// Any object of the target. All kinds are equally likely, and the newest is preferred.
    fn random_object(&self, random: &mut StdRng) -> PathBuf {
        let mut kinds: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
        for path in self.objects("") {
            let kind = path.display().to_string().replace(|c: char| c.is_ascii_hexdigit(), "");
            kinds.entry(kind).or_default().push(path);
        }
        let paths = kinds.values().nth(random.random_range(0..kinds.len())).unwrap();
        let index = random.random::<u32>() as usize % paths.len();
        paths[if random.random() { 0 } else { index }].clone()
    }
}

/// Removes or truncates a file, or flips a bit. Fails if an uploader has just deleted it.
fn damage(path: &Path, random: &mut StdRng) -> std::io::Result<&'static str> {
    let mut bytes = fs::read(path)?;
    let offset = (random.random::<u32>() as usize).checked_rem(bytes.len());
    match (random.random_range(0..3), offset) {
        (0, _) | (_, None) => fs::remove_file(path).map(|()| "removed"),
        (1, Some(offset)) => fs::write(path, &bytes[..offset]).map(|()| "truncated"),
        (_, Some(offset)) => {
            bytes[offset] ^= 1 << (offset % 8);
            fs::write(path, bytes).map(|()| "changed")
        }
    }
}

/// `RUNG_ORACLE_SCALE` multiplies the rounds.
// test: slice
#[test]
fn verify_passes_only_if_the_restore_has_equal_data() {
    let scale: u32 = std::env::var("RUNG_ORACLE_SCALE").map_or(1, |it| it.parse().unwrap());
    let (mut site, mut random) = (Site::start(Some("notes")), StdRng::seed_from_u64(seed()));
    for _ in 0..size(2, 4) * scale {
        site.write();
        let path = site.random_object(&mut random);
        let how = damage(&path, &mut random);
        let verified = site.ctl(&["backup", "verify"]);
        eprintln!("{how:?} {}: {}", path.display(), verified.stdout.trim());
        if verified.code != 0 {
            // The failed trial has repaired the backup.
            site.ctl(&["backup", "verify"]).expect(0);
        }
        site.expect_complete_restore();
    }
}

// test: slice
#[test]
fn a_failed_trial_repairs_every_kind_of_object() {
    let mut site = Site::start(Some("notes"));
    site.write();
    for pattern in ["repository", "catalog", "bundles", "blobs", "database*base-", "tar.zst"] {
        fs::write(&site.objects(pattern)[0], "damaged").unwrap();
    }
    let failed = site.ctl(&["backup", "verify"]).expect(1);
    assert_eq!(failed.stdout.lines().count(), 5, "{failed}");
    site.ctl(&["backup", "verify"]).expect(0);
    site.expect_complete_restore();
}

// test: slice
#[test]
fn everything_intact_is_restored_and_the_rest_is_listed() {
    let mut site = Site::start(None);
    site.write();
    site.write();
    fs::remove_file(&site.objects("blobs")[0]).unwrap();
    let bundle = site.objects("bundles").remove(0);
    let (intact, catalog) = (fs::read(&bundle).unwrap(), site.objects("catalog").remove(0));
    fs::write(&bundle, "damaged").unwrap();
    site.ctl(&["backup", "restore", "shop", "--as", "copy"])
        .expect(1)
        .saying("release 1 is missing")
        .saying("\"2\"");
    site.expect_rows("n1", "copy", 2);
    site.expect_files("n1", "copy", 1);
    fs::write(&bundle, intact).unwrap();
    // The live bucket still has the file.
    site.ctl(&["backup", "restore", "shop", "--accept-data-loss"]).expect(0);
    site.expect_files("n1", "shop", 2);

    site.ctl(&["backup", "now"]).expect(0);
    site.cluster.kill("n1");
    fs::remove_file(site.path("target/repository.json")).unwrap();
    for newer in site.objects("catalog").iter().filter(|it| **it > catalog) {
        fs::write(newer, "damaged").unwrap();
    }
    let result = site.recover();
    assert!(result.contains("is damaged") && result.contains("shop came back only"), "{result}");
    site.expect_rows("n2", "shop", 2);
    site.expect_files("n2", "shop", 1);
    site.expect_variable(2);
}

// test: slice
#[test]
fn a_database_is_rolled_back_to_the_bucket_whose_upload_lags() {
    let mut site = Site::start(None);
    site.write();
    site.cluster.kill("n1");
    let earlier = [site.objects("shop.files."), site.objects("watermarks")].concat();
    let contents: Vec<_> = earlier.iter().map(|path| fs::read(path).unwrap()).collect();
    site.cluster.restart("n1");
    site.cluster.wait_healthy("shop", 1);
    site.write();
    site.cluster.kill("n1");
    for path in [site.objects("shop.files."), site.objects("watermarks")].concat() {
        fs::remove_file(path).unwrap();
    }
    earlier.iter().zip(contents).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    let result = site.recover();
    assert!(result.contains("the restore is complete"), "{result}");
    site.expect_rows("n2", "shop", 1);
    site.expect_files("n2", "shop", 1);
}

// test: slice
#[test]
fn stores_that_lost_their_newest_objects_are_not_taken_for_idle() {
    let mut site = Site::start(Some("notes"));
    site.write();
    site.cluster.kill("n1");
    let objects = |site: &Site| [site.objects("shop.files."), site.objects("notes.")].concat();
    let earlier = objects(&site);
    let contents: Vec<_> = earlier.iter().map(|path| fs::read(path).unwrap()).collect();
    site.cluster.restart("n1");
    site.cluster.wait_healthy("shop", 1);
    site.ctl(&["backup", "now"]).expect(0);
    site.write();
    // The leader uploads the watermarks after the first of these, and before the second ends.
    for _ in 0..2 {
        site.ctl(&["backup", "now"]).expect(0);
    }
    site.cluster.kill("n1");
    objects(&site).iter().for_each(|path| fs::remove_file(path).unwrap());
    earlier.iter().zip(contents).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    let result = site.recover();
    assert!(result.contains("notes, shop came back only"), "{result}");
    site.databases.iter().for_each(|it| site.expect_rows("n2", it, 1));
    site.expect_files("n2", "shop", 1);
}

// test: slice
#[test]
fn a_store_without_any_backup_does_not_block_the_others() {
    let mut site = Site::start(None);
    site.write();
    site.cluster.kill("n1");
    site.objects("shop.files.").iter().for_each(|path| fs::remove_file(path).unwrap());
    let result = site.recover();
    assert!(result.contains("shop came back only"), "{result}");
    site.expect_rows("n2", "shop", 1);
}
