use std::fs;
use std::path::Path;
use std::time::SystemTime;

use rung_api::IssuedCertificate;
use rung_control_plane::state::CertificateRecord;

use super::*;

/// 2030-01-01.
const NOW_MS: u64 = 1_893_456_000_000;

struct Node {
    root: tempfile::TempDir,
    state: State,
}

impl Node {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        [DIRECTORY, KEPT].iter().for_each(|name| fs::create_dir(root.path().join(name)).unwrap());
        Self { root, state: State::default() }
    }

    fn path(&self, file: impl AsRef<Path>) -> PathBuf {
        self.root.path().join(file)
    }

    /// Writes `stem.crt` and `stem.key`, valid between the starts of two years.
    fn put(&self, stem: &str, names: &str, years: [i32; 2]) -> IssuedCertificate {
        let names: Vec<String> = names.split(' ').map(str::to_owned).collect();
        let mut params = rcgen::CertificateParams::new(names.clone()).unwrap();
        [params.not_before, params.not_after] = years.map(|year| rcgen::date_time_ymd(year, 1, 1));
        let key = rcgen::KeyPair::generate().unwrap();
        let chain = params.self_signed(&key).unwrap().pem();
        fs::write(self.path(format!("{stem}.crt")), &chain).unwrap();
        fs::write(self.path(format!("{stem}.key")), key.serialize_pem()).unwrap();
        let [from_ms, until_ms] =
            [params.not_before, params.not_after].map(|it| it.unix_timestamp() as u64 * 1000);
        IssuedCertificate { names, chain, from_ms, until_ms }
    }

    fn add(&mut self, version: u64, names: &str, years: [i32; 2]) {
        let issued = self.put(&format!("{KEPT}/{version}"), names, years);
        let (domain, issued) = (issued.names[0].clone(), Some(issued));
        let record = CertificateRecord { issued, version, given: true, ..Default::default() };
        self.state.certificates.insert(domain, record);
    }

    /// The names for which each certificate is served.
    fn served(&self, domains: &str) -> (Vec<String>, Report) {
        let domains: Vec<String> = domains.split(' ').map(str::to_owned).collect();
        let directories = [DIRECTORY, KEPT].map(|name| self.path(name));
        let (found, report) = certificates(&directories, &domains, &self.state, NOW_MS);
        (found.iter().map(|one| one.domains.join(" ")).collect(), report)
    }
}

#[test]
fn files_that_come_change_or_go_are_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name);
    let mut seen = vec![files::stamps(dir.path())];
    let mut differs = |what: &str| {
        let now = files::stamps(dir.path());
        assert_eq!(now, files::stamps(dir.path()), "{what}");
        assert!(!seen.contains(&now), "{what}");
        seen.push(now);
    };
    fs::write(file("shop.test.crt"), "one").unwrap();
    differs("a new file");
    fs::write(file("shop.test.crt"), "longer").unwrap();
    differs("another length");
    let later = SystemTime::now() + std::time::Duration::from_secs(60);
    let opened = fs::File::options().write(true).open(file("shop.test.crt")).unwrap();
    opened.set_modified(later).unwrap();
    differs("another time");
    fs::rename(file("shop.test.crt"), file("photos.test.crt")).unwrap();
    differs("another domain");
    fs::remove_file(file("photos.test.crt")).unwrap();
    assert_eq!(files::stamps(dir.path()), seen[0]);
}

#[test]
fn a_certificate_serves_every_name_in_it_and_the_rest_is_self_signed() {
    let node = Node::new();
    node.put("tls/shop.test", "shop.test www.shop.test", [2029, 2031]);
    node.put("tls/example.test", "example.test *.example.test", [2029, 2031]);
    node.put("tls/postgres", "postgres", [2029, 2031]);
    let (names, report) = node.served("shop.test www.shop.test a.example.test photos.test");
    assert_eq!(
        names,
        ["*.example.test example.test", "shop.test www.shop.test", "localhost photos.test"]
    );
    assert!(report.findings.is_empty());
    assert_eq!(report.outdated_ms, Some(NOW_MS + 365 * 86_400_000));
}

#[test]
fn the_newest_certificate_serves_each_name_that_it_covers() {
    let mut node = Node::new();
    node.add(9, "a.shop.test other.test", [2029, 2035]);
    node.add(10, "shop.test *.shop.test", [2029, 2031]);
    node.put("tls/blog.test", "blog.test www.blog.test", [2028, 2031]);
    node.put("tls/renewed", "www.blog.test blog.test", [2029, 2031]);
    let (names, _) = node.served("a.shop.test other.test blog.test");
    let own = "blog.test renewed www.blog.test";
    assert_eq!(names, [own, "*.shop.test a.shop.test shop.test", "other.test", "localhost"]);
}

#[test]
fn bad_and_expired_files_are_reported_and_block_no_other() {
    let mut node = Node::new();
    node.add(1, "a.test b.test c.test", [2029, 2031]);
    node.put("tls/a.test", "a.test", [2029, 2031]);
    node.put("tls/b.test", "b.test", [2020, 2021]);
    node.put("tls/c.test", "c.test", [2029, 2031]);
    fs::copy(node.path("tls/c.test.key"), node.path("tls/a.test.key")).unwrap();
    fs::write(node.path("tls/d.test.crt"), "no certificate").unwrap();
    let (names, report) = node.served("a.test b.test c.test");
    assert_eq!(names, ["c.test", "a.test b.test", "localhost"]);
    let causes = [
        "a.test.crt cannot be used: the private key belongs to another",
        "d.test.crt cannot be used: the file contains no certificate",
        "b.test.crt cannot be used: the certificate expired",
    ];
    assert_eq!(report.findings.len(), causes.len());
    for (finding, cause) in report.findings.iter().zip(causes) {
        assert!(finding.message.contains(cause), "{}", finding.message);
    }
}
