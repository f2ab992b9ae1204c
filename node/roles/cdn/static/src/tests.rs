use std::fs;
use std::io::Read;
use std::sync::Arc;

use rung_cdn::Field;

use crate::names::is_fingerprinted;
use crate::*;

const HTML: (&str, &str) = ("Accept", "text/html,application/xhtml+xml;q=0.9,*/*;q=0.8");
/// The content of a file that `.htaccess` withholds.
const DENIED: &str = "denied";
const GZIP: (&str, &str) = ("Accept-Encoding", "gzip, br");

/// `None` is a release that has not been loaded.
impl Release for Option<FileSet> {
    fn files(&self) -> Availability<'_> {
        self.as_ref().map_or(Availability::NotLoaded, Availability::Ready)
    }
}

type TestSite = Site<Option<FileSet>>;

fn index(files: &[(&str, &str)], budget: &Arc<MemoryBudget>) -> FileSet {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    std::os::unix::fs::symlink(files[0].0, dir.path().join("link")).unwrap();
    FileSet::index(dir.path(), &std::env::temp_dir(), budget, |name| {
        files.contains(&(name, DENIED))
    })
    .unwrap()
}

fn mount(version: &str, prefix: &str, files: &[(&str, &str)]) -> Mount<Option<FileSet>> {
    Mount {
        release: Arc::new((!files.is_empty()).then(|| index(files, &MemoryBudget::new(1 << 20)))),
        number: 0,
        withdrawn: [].into(),
        version: version.to_owned(),
        prefix: prefix.to_owned(),
        fallback: None,
        fallback_except: Vec::new(),
        rules: Rules::default(),
    }
}

fn site(prefix: &str, files: &[(&str, &str)]) -> TestSite {
    let current = Some(mount("v2", prefix, files));
    Site { has_app: true, current, incoming: Vec::new(), recent: Vec::new(), older: Vec::new() }
}

fn script(lines: usize) -> String {
    (0..lines).map(|line| format!("console.log('line {line}');\n")).collect()
}

struct Reply {
    head: String,
    body: Vec<u8>,
}

impl Reply {
    fn status(&self) -> &str {
        &self.head[9..12]
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    fn decoded(&self) -> String {
        let mut text = String::new();
        let mut reader: Box<dyn Read> = match self.header("content-encoding") {
            Some("gzip") => Box::new(flate2::read::GzDecoder::new(&self.body[..])),
            Some("zstd") => Box::new(zstd::Decoder::new(&self.body[..]).unwrap()),
            _ => Box::new(&self.body[..]),
        };
        reader.read_to_string(&mut text).unwrap();
        text
    }
}

/// The response, or else "app" or "load".
fn request(
    site: &TestSite,
    target: &str,
    head_only: bool,
    headers: &[(&str, &str)],
) -> Result<Reply, &'static str> {
    let fields: Vec<Field<'_>> =
        headers.iter().map(|(a, b)| (a.as_bytes(), b.as_bytes())).collect();
    if let Lookup::Compress(compression) = site.look(target.as_bytes(), head_only, &fields) {
        assert!(compression.is_new());
        compression.run();
    }
    match site.look(target.as_bytes(), head_only, &fields) {
        Lookup::Response(Response { head, body }) => {
            let head = String::from_utf8(head).unwrap();
            assert_eq!(head.find("\r\n\r\n"), Some(head.len() - 4), "{head}");
            Ok(Reply { head, body: body.read().unwrap().to_vec() })
        }
        Lookup::Miss => Err("app"),
        Lookup::Load(_) => Err("load"),
        Lookup::Compress(_) => panic!("{target} is compressed twice"),
    }
}

fn get(site: &TestSite, target: &str, headers: &[(&str, &str)]) -> Reply {
    request(site, target, false, headers).unwrap()
}

/// The status with the location or the body.
fn outcome(site: &TestSite, target: &str, headers: &[(&str, &str)]) -> String {
    request(site, target, false, headers).map_or_else(str::to_owned, |reply| {
        let detail = reply.header("location").map_or_else(|| reply.decoded(), str::to_owned);
        format!("{} {}", reply.status(), detail.trim_end())
    })
}

fn expect(site: &TestSite, headers: &[(&str, &str)], cases: &[(&str, &str)]) {
    for (target, expected) in cases {
        assert_eq!(outcome(site, target, headers), *expected, "{target}");
    }
}

#[test]
fn files_and_index_pages_are_served_and_other_paths_go_to_the_app() {
    let files =
        [("index.html", "top"), ("docs/index.html", "docs"), ("a b+c.txt", "x"), ("é.txt", "é")];
    let at_root = [
        ("/", "200 top"),
        ("/?a=1", "200 top"),
        ("/docs/", "200 docs"),
        ("/docs?a=/", "301 /docs/?a=/"),
        ("//docs", "app"),
        ("//", "app"),
        ("/a%20b+c.txt", "200 x"),
        ("/%c3%A9.txt", "200 é"),
        ("/index", "app"),
        ("/users/7", "app"),
        ("/docs/../index.html", "app"),
        ("/%ff", "app"),
        ("/link", "app"),
        ("/@v2/docs/", "200 docs"),
        ("/@v9/docs/", "app"),
    ];
    expect(&site("", &files), &[HTML], &at_root);
    let below = [("/s/", "200 top"), ("/s", "301 /s/"), ("/", "app"), ("/sdocs/", "app")];
    expect(&site("/s", &files), &[], &below);
}

#[test]
fn hidden_files_are_not_served_except_in_well_known() {
    let hidden = [".env", ".git/config", "a/.env", ".well-known/.key", "a/.well-known/b"];
    let mut files = Vec::from(hidden.map(|name| (name, "secret")));
    files.push((".well-known/acme-challenge/token", "proof"));
    let site = site("", &files);
    for name in hidden {
        for path in [name.to_owned(), name.replace('.', "%2e"), format!("@v2/{name}")] {
            assert_eq!(outcome(&site, &format!("/{path}"), &[]), "app", "{path}");
        }
    }
    assert_eq!(outcome(&site, "/.well-known/acme-challenge/token", &[]), "200 proof");
}

#[test]
fn media_types_are_those_that_browsers_require() {
    let types = [
        ("a.mjs", "text/javascript; charset=utf-8"),
        ("a.js", "text/javascript; charset=utf-8"),
        ("a.css", "text/css; charset=utf-8"),
        ("a.vtt", "text/vtt; charset=utf-8"),
        ("a.wasm", "application/wasm"),
        ("a.webmanifest", "application/manifest+json"),
        ("a.svg", "image/svg+xml"),
        ("a.avif", "image/avif"),
        ("a.woff2", "font/woff2"),
        ("a.js.map", "application/json"),
        ("a.m3u8", "application/vnd.apple.mpegurl"),
        ("A.JPG", "image/jpeg"),
        ("a.js/b", "application/octet-stream"),
        (".well-known/apple-app-site-association", "application/json"),
    ];
    for (name, expected) in types {
        let reply = get(&site("", &[(name, "x")]), &format!("/{name}"), &[]);
        assert_eq!(reply.header("content-type"), Some(expected), "{name}");
    }
}

#[test]
fn the_fallback_page_is_for_navigations_only() {
    let mut site = site("", &[("index.html", "spa"), ("app.js", "js")]);
    let current = site.current.as_mut().unwrap();
    current.fallback = Some("index.html".to_owned());
    current.fallback_except = vec!["/api".to_owned()];
    let navigations = [
        ("/users/j.doe", "200 spa"),
        ("/apiary", "200 spa"),
        ("/app.js", "200 js"),
        ("/api", "app"),
        ("/%61pi/export", "app"),
        ("/.well-known/openid-configuration", "app"),
        ("/@v2/gone.js", "app"),
    ];
    expect(&site, &[HTML], &navigations);
    expect(&site, &[("Accept", "*/*")], &[("/users/7", "app"), ("/gone.js", "app")]);
    let page = get(&site, "/users/7", &[HTML]);
    assert_eq!(
        (page.header("vary"), page.header("cache-control")),
        (Some("Accept"), Some("no-cache"))
    );
    site.has_app = false;
    expect(&site, &[], &[("/users/7", "200 spa"), ("/gone.js", "404 Not found")]);
}

#[test]
fn a_site_without_an_app_responds_to_every_path() {
    let mut site = site("/s", &[("about.html", "about"), ("404.html", "sorry")]);
    site.has_app = false;
    expect(&site, &[], &[("/s/about", "200 about"), ("/s/x", "404 sorry"), ("/", "404 sorry")]);
    expect(&site, &[("If-None-Match", "*"), ("Range", "bytes=1-")], &[("/s/x", "404 sorry")]);
}

#[test]
fn each_coding_has_its_own_validator_and_ranges_are_uncompressed() {
    let text = script(2000);
    let site = site("", &[("a.js", &text)]);
    let mut etags = Vec::new();
    for (accepted, coding) in [("", None), ("gzip, br", Some("gzip")), ("gzip, zstd", Some("zstd"))]
    {
        let accept = ("Accept-Encoding", accepted);
        let reply = get(&site, "/a.js", &[accept]);
        assert_eq!(reply.header("content-encoding"), coding);
        assert_eq!(reply.header("content-length"), Some(&*reply.body.len().to_string()));
        assert_eq!(reply.decoded(), text);
        let head = request(&site, "/a.js", true, &[accept]).unwrap();
        assert_eq!((&head.head, head.body.len()), (&reply.head, 0));
        for other in &etags {
            assert_eq!(
                get(&site, "/a.js", &[accept, ("If-None-Match", &String::clone(other))]).status(),
                "200"
            );
        }
        let etag = reply.header("etag").unwrap();
        let same = get(&site, "/a.js", &[accept, ("If-None-Match", etag)]);
        assert_eq!((same.status(), same.header("vary")), ("304", Some("Accept-Encoding")));
        etags.push(etag.to_owned());
    }
    let range = ("Range", "bytes=8-10");
    assert_eq!(outcome(&site, "/a.js", &[GZIP, range]), "206 log");
    assert_eq!(get(&site, "/a.js", &[GZIP, range, ("If-Range", &etags[1])]).status(), "200");
}

#[test]
fn precompressed_files_come_first_and_small_files_and_media_stay_as_they_are() {
    let text = script(100);
    let files =
        [("a.js", &*text), ("a.js.br", "BR"), ("a.js.gz", "GZ"), ("b.js", "b"), ("c.png", &text)];
    let site = site("", &files);
    for (accepted, coding, body) in [("gzip, br, zstd", "br", "BR"), ("zstd, gzip", "gzip", "GZ")] {
        let reply = get(&site, "/a.js", &[("Accept-Encoding", accepted)]);
        assert_eq!(
            (reply.header("content-encoding"), &reply.body[..]),
            (Some(coding), body.as_bytes())
        );
        assert_eq!(reply.header("content-type"), Some("text/javascript; charset=utf-8"));
    }
    let preferred = get(&site, "/a.js", &[("Accept-Encoding", "gzip;q=0.5, zstd, br;q=0")]);
    assert_eq!(preferred.header("content-encoding"), Some("zstd"));
    for path in ["/b.js", "/c.png", "/a.js.gz"] {
        let reply = get(&site, path, &[GZIP]);
        assert_eq!((reply.header("content-encoding"), reply.header("vary")), (None, None));
    }
}

#[tokio::test]
async fn a_file_is_compressed_once_and_requests_wait_for_a_bounded_time() {
    let site = site("", &[("a.js", &script(100))]);
    let look = || site.look(b"/a.js", false, &[(b"accept-encoding", b"gzip")]);
    let (Lookup::Compress(first), Lookup::Compress(second)) = (look(), look()) else {
        panic!("nothing is compressed yet");
    };
    assert!(first.is_new() && !second.is_new());
    second.wait().await;
    assert_eq!(get(&site, "/a.js", &[GZIP]).header("content-encoding"), None);
    first.run();
    assert_eq!(get(&site, "/a.js", &[GZIP]).header("content-encoding"), Some("gzip"));
}

#[test]
fn files_beyond_the_memory_budget_are_served_from_the_disk() {
    let texts = [script(100), script(101), script(102), script(20_000)];
    let files: Vec<_> = ["a.js", "b.js", "c.js", "d.js"]
        .into_iter()
        .zip(texts.iter().map(String::as_str))
        .collect();
    let budget = MemoryBudget::new(3000);
    let mut site = site("", &[]);
    site.current.as_mut().unwrap().release = Arc::new(Some(index(&files, &budget)));
    assert_eq!(budget.free_bytes(), 3000 - texts[0].len() as u64);
    for (name, text) in files {
        let path = format!("/{name}");
        assert!(get(&site, &path, &[("Accept-Encoding", "zstd")]).decoded() == text, "{name}");
        assert!(get(&site, &path, &[]).decoded() == text, "{name}");
        assert_eq!(outcome(&site, &path, &[("Range", "bytes=8-10")]), "206 log");
    }
    drop(site);
    assert_eq!(budget.free_bytes(), 3000);
}

#[test]
fn assets_of_other_releases_stay_reachable() {
    let mut site = site("", &[("app.js", "2")]);
    let old = [("app.js", "1"), ("app.3f2a9c1b.js", "1"), ("sw.js", "1"), ("index.html", "1")];
    site.recent.push(mount("v1", "", &old));
    site.older.push(mount("v0", "/static", &[("app.00aa11bb.js", "0")]));
    site.incoming.push(mount("v3", "", &[("app.js", "3"), ("new.js", "3")]));
    let cases = [
        ("/app.js", "200 2"),
        ("/new.js", "200 3"),
        ("/app.3f2a9c1b.js", "200 1"),
        ("/sw.js", "app"),
        ("/", "app"),
        ("/@v1/app.js", "200 1"),
        ("/static/app.00aa11bb.js", "app"),
        ("/static/@v0/app.00aa11bb.js", "200 0"),
    ];
    expect(&site, &[], &cases);
    assert!(get(&site, "/@v1/app.js", &[]).head.contains("immutable"));
    site.incoming = vec![mount("v3", "", &[])];
    expect(&site, &[], &[("/app.js", "200 2"), ("/new.js", "load"), ("/users/7", "app")]);
}

#[test]
fn hashes_of_common_build_tools_are_recognized() {
    for name in [
        "assets/index-BxQz_k-m.css",
        "main.3f2a9c1b.chunk.js",
        "chunk-5FZQ7KXA.js.map",
        "css/base.5af66c1b1797.css",
        "k2Jd8sLq0aB/_buildManifest.js",
    ] {
        assert!(is_fingerprinted(name), "{name}");
    }
    for name in [
        "sw.js",
        "app-settings.js",
        "IMG-20240101.jpg",
        "3f2a9c1b.pdf",
        "3f2a9c1b.html",
        "3f2a9c1b",
    ] {
        assert!(!is_fingerprinted(name), "{name}");
    }
}

fn declared(keys: &str, files: &[(&str, &str)]) -> Mount<Option<FileSet>> {
    let text = format!("name = 'a'\ndomain = 'a.test'\n[static]\ndir = 'dist'\n{keys}");
    let rules = rung_bundle::parse_manifest(&text).unwrap().files.unwrap().rules.unwrap();
    Mount { rules: Rules::new(&rules), ..mount("v", "", files) }
}

#[test]
fn declared_headers_replace_the_defaults() {
    const YEAR: &str = "public, max-age=31536000, immutable";
    let files = [("a/x.js", "x"), ("a/x.html", "x"), ("b.js", "b"), ("404.html", "sorry")];
    for (keys, expected) in [
        ("", [YEAR, "no-cache", "public, max-age=60"]),
        ("headers.Cache-Control = 'max-age=5'", [YEAR, "max-age=5", "max-age=5"]),
        (
            "immutable_headers.Cache-Control = 'private'",
            ["private", "no-cache", "public, max-age=60"],
        ),
    ] {
        let keys = format!("immutable = ['a/']\nheaders.Access-Control-Allow-Origin = '*'\n{keys}");
        let site = Site { current: Some(declared(&keys, &files)), has_app: false, ..site("", &[]) };
        let cases = ["/a/x.js", "/a/x.html", "/b.js"].into_iter().zip(expected);
        for (path, expected) in cases.chain([("/@v/b.js", YEAR), ("/a/gone.js", "no-cache")]) {
            for header in [GZIP, ("If-None-Match", "*"), ("Range", "bytes=0-0")] {
                let reply = get(&site, path, &[header]);
                assert_eq!(reply.header("cache-control"), Some(expected), "{path}, {keys}");
                assert_eq!(reply.header("access-control-allow-origin"), Some("*"));
            }
        }
        assert_eq!(get(&site, "/b.js", &[("Range", "bytes=9-")]).header("cache-control"), None);
    }
}

#[test]
fn declared_files_of_all_retained_releases_stay_reachable_whatever_their_names() {
    let chunks = |files: &[(&str, &str)]| declared("immutable = ['/c/']", files);
    let mut site = Site { current: Some(chunks(&[("c/new.js", "4")])), ..site("", &[]) };
    site.recent.push(chunks(&[("c/0-x_~.js", "3"), ("c/a.html", "3"), ("a.3f2a9c1b.js", "3")]));
    site.recent.push(mount("v2", "", &[("c/undeclared.js", "2")]));
    site.older = vec![chunks(&[("c/d/e.bin", "1")]), mount("v0", "", &[("c/deleted.js", "0")])];
    let cases = [
        ("/c/0-x_~.js", "200 3"),
        ("/c/a.html", "app"),
        ("/a.3f2a9c1b.js", "app"),
        ("/c/undeclared.js", "200 2"),
        ("/c/d/e.bin", "200 1"),
        ("/c/deleted.js", "app"),
    ];
    expect(&site, &[], &cases);
    site.older = vec![chunks(&[])];
    expect(&site, &[], &[("/c/0-x_~.js", "200 3"), ("/c/d/e.bin", "load"), ("/api.json", "app")]);
}

#[test]
fn an_empty_value_omits_a_header() {
    let keys =
        "immutable = true\nheaders.A = 'b'\nimmutable_headers = { A = '', Cache-Control = '' }";
    let site = Site { current: Some(declared(keys, &[("a.js", "a")])), ..site("", &[]) };
    let reply = get(&site, "/a.js", &[]);
    assert_eq!([reply.header("a"), reply.header("cache-control")], [None, None]);
}

#[test]
fn the_charset_can_be_omitted() {
    for (charset, expected) in [(true, "text/css; charset=utf-8"), (false, "text/css")] {
        let files = declared(&format!("charset = {charset}"), &[("a.css", "a")]);
        let site = Site { current: Some(files), ..site("", &[]) };
        assert_eq!(get(&site, "/a.css", &[]).header("content-type"), Some(expected));
    }
}

#[test]
fn a_file_that_the_current_release_withholds_is_served_from_no_release() {
    let mut site = site("", &[("index.html", "home"), ("scan.3f2a9c1b.png", DENIED)]);
    site.recent.push(mount("v1", "", &[("scan.3f2a9c1b.png", "scan"), ("a.3f2a9c1b.js", "old")]));
    for target in ["/scan.3f2a9c1b.png", "/@v2/scan.3f2a9c1b.png", "/@v1/scan.3f2a9c1b.png"] {
        assert_eq!(outcome(&site, target, &[]), "app", "{target}");
    }
    for target in ["/a.3f2a9c1b.js", "/@v1/a.3f2a9c1b.js"] {
        assert_eq!(get(&site, target, &[]).body, b"old");
    }
}

#[test]
fn a_purge_names_only_files_that_the_current_release_lacks() {
    let mut site = site("/s", &[("app.js", "new")]);
    let old = [
        ("app.js", "old"),
        ("é.3f2a9c1b.js", "a"),
        ("é.3f2a9c1b.js.gz", "a"),
        ("d/index.html", "d"),
    ];
    site.recent.push(mount("v1", "/s", &old));
    let retained = |site: &TestSite, target: &str| {
        let mut names = Vec::from_iter(site.retained(target).ok()?.into_iter().map(|it| it.0));
        names.sort();
        Some(names.join(" "))
    };
    let script = "é.3f2a9c1b.js é.3f2a9c1b.js.gz";
    for (target, expected) in [
        ("/s/%C3%A9.3f2a9c1b.js?v=1", script),
        ("/s/@v1/%C3%A9.3f2a9c1b.js", script),
        ("/s/d/", "d/index.html"),
        ("/s/d*", "d/index.html"),
        ("/*", &format!("d/index.html {script}")),
        ("/s/app.js", ""),
        ("/s/@v1/app.js", ""),
        ("/s/missing.js", ""),
        ("/d/", ""),
    ] {
        assert_eq!(retained(&site, target).as_deref(), Some(expected), "{target}");
    }

    site.recent[0].withdrawn.extend(script.split(' ').map(str::to_owned));
    for target in ["/s/%C3%A9.3f2a9c1b.js", "/s/@v1/%C3%A9.3f2a9c1b.js"] {
        assert_eq!(outcome(&site, target, &[]), "app", "{target}");
    }
    assert_eq!(retained(&site, "/*").as_deref(), Some("d/index.html"));

    site.older.push(mount("v0", "/s", &[]));
    assert_eq!(retained(&site, "/s/d/"), None, "a release must be loaded first");
    assert_eq!(retained(&site, "/s/app.js").as_deref(), Some(""));
}
