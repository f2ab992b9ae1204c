//! The public routes to a bucket: `[files] domain`, and `[static]` in a shared directory.

use std::fs;
use std::process::Command;

use rung_tests::app::{AppFolder, Hello};
use rung_tests::cluster::SOON;
use rung_tests::http::{self, Answer};
use rung_tests::{Cluster, eventually, run};

const SECTIONS: &str = "[cdn]\n[static]\ndir = 'media'\npath = '/media'\n\
    [files]\ndomain = 'files.test'\npublic = ['public/']\ndirs = ['media']\n";
const HTTP: u16 = 8080;
const EDGE: u16 = 8081;
const HTTPS: u16 = 8443;

fn app(cluster: &mut Cluster, name: &'static str, sections: &str) -> AppFolder {
    let folder = cluster.hello(&Hello { name, instances: 1, ..Hello::default() });
    let manifest = folder.path().join("rung.toml");
    fs::write(&manifest, fs::read_to_string(&manifest).unwrap() + sections).unwrap();
    folder
}

/// curl, connected to n1 whatever the URL's host.
struct Client<'a> {
    cluster: &'a Cluster,
    credentials: String,
}

impl<'a> Client<'a> {
    fn new(cluster: &'a Cluster) -> Self {
        let variables = cluster.ctl(&["files", "env", "hello"]).expect(0).stdout;
        let mut lines = variables.lines();
        let secret = lines.find_map(|line| line.strip_prefix("AWS_SECRET_ACCESS_KEY="));
        Client { cluster, credentials: format!("hello:{}", secret.expect("a secret key")) }
    }

    #[track_caller]
    fn anonymous(&self, host: &str, port: u16, path: &str, options: &[&str]) -> Answer {
        let scheme = if port == HTTPS { "https" } else { "http" };
        let (head, body) = (self.cluster.dir().join("head"), self.cluster.dir().join("body"));
        fs::write(&body, "").unwrap();
        let mut curl = Command::new("curl");
        curl.args(["-sSk", "--noproxy", "*", "--path-as-is", "-w", "%{http_code}", "--resolve"]);
        curl.arg(format!("{host}:{port}:{}", self.cluster.ip("n1")));
        curl.arg("-D").arg(&head).arg("-o").arg(&body).args(options);
        let done = run(curl.arg(format!("{scheme}://{host}:{port}{path}")), SOON).expect(0);
        let head = fs::read_to_string(head).unwrap().to_lowercase();
        Answer { status: done.stdout.parse().unwrap(), head, body: fs::read(body).unwrap() }
    }

    #[track_caller]
    fn signed(&self, host: &str, port: u16, path: &str, options: &[&str]) -> Answer {
        let sign = ["--aws-sigv4", "aws:amz:rung:s3", "-u", &self.credentials];
        let payload = ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"];
        self.anonymous(host, port, path, &[&sign[..], &payload[..], options].concat())
    }

    #[track_caller]
    fn put(&self, key: &str, text: &str) {
        let headers = ["-H", "Cache-Control: public, max-age=600", "-H", "Content-Type: text/html"];
        let options = [&headers[..], &["-X", "PUT", "--data-binary", text][..]].concat();
        let answer = self.signed("files.test", HTTP, &format!("/hello/{key}"), &options);
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
}

fn signed_requests_arrive_unchanged(client: &Client<'_>) {
    let file = client.cluster.dir().join("upload");
    let bytes: Vec<u8> = (0..=250).cycle().take(3 << 20).collect();
    fs::write(&file, &bytes).unwrap();
    let upload = ["-T", file.to_str().unwrap(), "-H", "Accept-Encoding: gzip"];
    for (port, key) in [(HTTP, "/a//b%20c"), (HTTPS, "/a/../d"), (EDGE, "/e")] {
        let put = client.signed("files.test", port, &format!("/hello{key}"), &upload);
        assert_eq!(put.status, 200, "{key}: {}", put.text());
        let expected = if port == HTTPS { "http/2 200" } else { "http/1.1 100" };
        assert!(put.head.contains(expected), "{}", put.head);
        let part = client.signed("hello.files.test", port, key, &["-H", "Range: bytes=5-"]);
        assert!(part.status == 206 && part.body == bytes[5..], "{key}: {}", part.head);
        assert_eq!(client.anonymous("hello.files.test", port, key, &[]).status, 403);
    }
}

fn only_anonymous_public_objects_are_cached(client: &Client<'_>) {
    let path = "/hello/public/a";
    let get = || client.anonymous("files.test", HTTP, path, &[]);
    client.put("public/a", "old");
    eventually("it is cached", SOON, || get().head.contains("cache-status: rung; hit"));
    client.put("public/a", "new");
    let signed = client.signed("files.test", HTTP, path, &[]);
    assert!(signed.text() == "new" && signed.head.contains("fwd=bypass"), "{}", signed.head);
    assert_eq!(get().text(), "old");
    client.cluster.ctl(&["cdn", "purge", "files.test/hello/public/a"]).expect(0);
    eventually("the URL is purged", SOON, || get().text() == "new");
    client.put("public/a", "newest");
    client.cluster.ctl(&["cdn", "purge", "--app", "hello"]).expect(0);
    eventually("the app is purged", SOON, || get().text() == "newest");
}

fn uploads_are_static_files(client: &Client<'_>) {
    for (port, text) in [(HTTP, "first"), (EDGE, "second")] {
        client.put("media/a.html", text);
        let file = client.anonymous("hello.test", port, "/media/a.html", &[]);
        assert_eq!((file.status, file.text().as_str()), (200, text));
        assert!(file.head.contains("nosniff") && file.head.contains("sandbox"), "{}", file.head);
        assert!(!file.head.contains("immutable"), "{}", file.head);
        let missing = client.anonymous("hello.test", port, "/media/none", &[]);
        assert_eq!((missing.status, missing.text().as_str()), (404, "no such page\n"));
        let header = ["-H", "rung-site: hello"];
        assert_eq!(
            client.anonymous("hello.files.test", port, "/media/a.html", &header).status,
            403
        );
    }
}

// test: slice
#[test]
fn a_bucket_is_served_on_its_domain_and_as_static_files() {
    let mut cluster = Cluster::builder().nodes(1).start();
    // The release command of the first deploy already reaches the bucket by its domain.
    let release = format!(
        "[release]\ncommand = \"curl -s --noproxy '*' --retry 20 --retry-delay 1 \
         -H 'Host: files.test' http://{}/hello/private\"\n",
        cluster.http("n1")
    );
    let hello = app(&mut cluster, "hello", &format!("{SECTIONS}{release}"));
    cluster.deploy(&hello).expect(0).saying("AccessDenied");
    cluster.ctl(&["scale", "cdn", "1"]).expect(0);
    eventually("the only app gets every other host", SOON, || {
        let edge = (cluster.ip("n1"), EDGE).into();
        http::get(edge, "any.test", "/up").is_ok_and(|answer| answer.status == 200)
    });
    for host in ["files.test", "hello.files.test"] {
        let mut dig = Command::new("dig");
        dig.args([&format!("@{}", cluster.ip("n1")), "-p", "5300", "+short", host]);
        assert_eq!(run(&mut dig, SOON).stdout.trim(), cluster.ip("n1").to_string());
    }
    cluster.ctl(&["cert", "ls"]).expect(0).saying("hello.files.test");

    let client = Client::new(&cluster);
    signed_requests_arrive_unchanged(&client);
    only_anonymous_public_objects_are_cached(&client);
    uploads_are_static_files(&client);

    for (name, sections, owner) in [
        ("files", "", "the bucket of the app hello"),
        ("other", "[files]\ndomain = 'hello.test'", "the app hello"),
    ] {
        let folder = app(&mut cluster, name, sections);
        let refused = cluster.deploy(&folder).saying(&format!("belongs to {owner}"));
        assert_ne!(refused.code, 0);
    }
}
