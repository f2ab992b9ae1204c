//! From source to a response with `ctl init` and `ctl deploy`. Only the test of runtimes downloads
//! packages.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rung_test_support::skip;
use rung_tests::{Cluster, Run, eventually, http, run};

const TIMEOUT: Duration = Duration::from_secs(240);

type Files<'a> = &'a [(&'a str, &'a str)];

const NODE: Files = &[
    (
        "package.json",
        r#"{"engines": {"node": ">=16"}, "devDependencies": {"greeting": "file:greeting"},
            "scripts": {"build": "node -p 'require(\"greeting\")' >page", "start": "node server.js"}}"#,
    ),
    ("greeting/package.json", r#"{"name": "greeting", "version": "1.0.0"}"#),
    ("greeting/index.js", "module.exports = 'hello from node'"),
    (
        "server.js",
        "const page = require('fs').readFileSync('page');
         require('http').createServer((_, response) => response.end(page))
             .listen(process.env.PORT, process.env.HOST);",
    ),
];

const RUBY: Files = &[
    ("Procfile", "web: bundle exec ruby server.rb"),
    ("Gemfile", "gem 'greeting', path: 'greeting'"),
    (
        "greeting/greeting.gemspec",
        "Gem::Specification.new('greeting', '1.0') { |s| s.summary = s.author = 'a' }",
    ),
    ("greeting/lib/greeting.rb", "GREETING = 'hello from ruby'"),
    (
        "server.rb",
        r#"require 'greeting'
           require 'socket'
           server = TCPServer.new(ENV['HOST'], ENV['PORT'])
           loop do
             Thread.new(server.accept) do |client|
               next unless client.gets("\r\n\r\n")
               client.write "HTTP/1.1 200 OK\r\nConnection: close\r\n" \
                 "Content-Length: #{GREETING.size}\r\n\r\n#{GREETING}"
             ensure
               client.close
             end
           end"#,
    ),
];

const PHP: Files = &[
    (
        "composer.json",
        r#"{"require": {"local/greeting": "*"},
            "repositories": [{"type": "path", "url": "greeting"}, {"packagist.org": false}]}"#,
    ),
    (
        "greeting/composer.json",
        r#"{"name": "local/greeting", "version": "1.0", "autoload": {"files": ["greeting.php"]}}"#,
    ),
    ("greeting/greeting.php", "<?php const GREETING = 'hello from php';"),
    ("public/index.php", "<?php require __DIR__ . '/../vendor/autoload.php'; echo GREETING;"),
];

const GO: Files = &[
    (
        "go.mod",
        "module a.test/shop\ngo 1.18\nrequire a.test/lib v0.0.0\nreplace a.test/lib => ./lib",
    ),
    ("lib/go.mod", "module a.test/lib\ngo 1.18"),
    ("lib/lib.go", "package lib\nconst Greeting = \"hello from go\""),
    (
        "main.go",
        r#"package main
           import ("a.test/lib"; "net/http"; "os")
           func main() {
               page := func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte(lib.Greeting)) }
               http.ListenAndServe(os.Getenv("HOST")+":"+os.Getenv("PORT"), http.HandlerFunc(page))
           }"#,
    ),
];

/// Whether app users can run the tools. Reports a skip if not.
fn has_tools(tools: &[&str]) -> bool {
    let exists = |tool: &str| {
        ["/usr/bin", "/usr/local/bin"].iter().any(|dir| Path::new(dir).join(tool).exists())
    };
    let missing = tools.iter().find(|tool| !exists(tool));
    if let Some(tool) = missing {
        skip(format!("{tool} is not installed; scripts/test.sh installs it"));
    }
    missing.is_none()
}

/// Writes the files into a new folder, and runs `ctl init` there.
fn init(cluster: &mut Cluster, name: &str, files: Files) -> String {
    let folder = cluster.new_folder();
    for (path, text) in files {
        let path = folder.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let folder = folder.display().to_string();
    let report = cluster.ctl(&["init", &folder, "--name", name, "-o", "json"]).expect(0).json();
    assert_eq!(report["created"][0], "rung.toml", "{report}");
    folder
}

fn deploy(cluster: &Cluster, folder: &str) -> Run {
    run(&mut cluster.ctl_command("n1", &["deploy", folder]), TIMEOUT)
}

fn expect_greeting(cluster: &Cluster, name: &str) {
    eventually(&format!("{name} responds"), Duration::from_secs(30), || {
        let response = http::get(cluster.http("n1"), &format!("{name}.test"), "/");
        response.is_ok_and(|response| response.text().contains(&format!("hello from {name}")))
    });
}

// test: slice
#[test]
fn ruby_php_and_go_apps_are_built_and_served() {
    if !has_tools(&["bundle", "composer", "go"]) {
        return;
    }
    let mut cluster = Cluster::builder().nodes(1).start();
    for (name, files) in [("ruby", RUBY), ("php", PHP), ("go", GO)] {
        let folder = init(&mut cluster, name, files);
        deploy(&cluster, &folder).expect(0);
        expect_greeting(&cluster, name);
    }
}

// test: slice
#[test]
fn a_node_app_is_built_and_keeps_serving_after_deploys_with_bad_input() {
    if !has_tools(&["node", "npm"]) {
        return;
    }
    let mut cluster = Cluster::builder().nodes(1).start();
    let folder = init(&mut cluster, "node", NODE);
    deploy(&cluster, &folder).expect(0).saying("==> npm run build");
    expect_greeting(&cluster, "node");
    let instances = || cluster.healthy("node").into_iter().map(|it| it.id).collect::<Vec<_>>();
    let before = instances();

    let manifest = fs::read_to_string(Path::new(&folder).join("rung.toml")).unwrap();
    let manifest = manifest.replace("[build]", "[build]\npackages = [\"rung-absent-package\"]");
    for (file, text, message) in [
        (".nvmrc", "banana", "unknown Node.js version"),
        (".nvmrc", "99", "but this node has"),
        ("package-lock.json", "{\"packages\": {", "package-lock.json is broken"),
        ("rung.toml", manifest.as_str(), "rung-absent-package"),
    ] {
        let path = Path::new(&folder).join(file);
        fs::write(&path, text).unwrap();
        let failed = deploy(&cluster, &folder).saying(message);
        assert_ne!(failed.code, 0, "{failed}");
        fs::remove_file(path).unwrap();
    }
    assert_eq!(instances(), before);
    expect_greeting(&cluster, "node");
}

// test: slice
#[test]
fn a_release_brings_its_runtime_package_manager_and_public_variables() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let package = r#"{"packageManager": "yarn@1.22.22", "engines": {"node": "16.x"}, "scripts": {
        "build": "echo hello from node $VITE_TITLE/$SECRET/ >page", "start": "node server.js"}}"#;
    let files = [("package.json", package), ("Procfile", "web: yarn start"), NODE[3]];
    let folder = init(&mut cluster, "node", &files);
    deploy(&cluster, &folder).expect(0).saying("Using node 16.");
    expect_greeting(&cluster, "node");

    cluster.ctl(&["env", "set", "node", "VITE_TITLE=shop", "SECRET=hidden"]).expect(0);
    // The release provides the runtime to a builder that has no cache.
    let cache = cluster.dir().join("n1/web/cache/node");
    let layer = || {
        let record = fs::read_to_string(cache.join("runtime-layer")).unwrap();
        record.split_once(' ').unwrap().1.to_owned()
    };
    let first = layer();
    fs::remove_dir_all(&cache).unwrap();
    deploy(&cluster, &folder).expect(0).saying("from conda-forge, cached");
    assert_eq!(layer(), first);
    let console = cluster.ctl(&["run", "node", "--", "sh", "-c", "cat page; node --version"]);
    console.expect(0).saying("shop//").saying("v16.");

    cluster.ctl(&["env", "unset", "node", "VITE_TITLE"]).expect(0).saying("next `ctl deploy`");
    deploy(&cluster, &folder).expect(0);
    cluster.ctl(&["run", "node", "--", "cat", "page"]).expect(0).saying("node //");
    deploy(&cluster, &folder).expect(0).saying("nothing to do");

    let webpack_hash = "require('crypto').createHash('md4')";
    cluster.ctl(&["run", "node", "--", "node", "-e", webpack_hash]).expect(0);

    let script = "<?php echo 'hello from php ', PHP_VERSION, ' ', ini_get('post_max_size');";
    let files = [PHP[0], PHP[1], PHP[2], ("public/index.php", script), (".php-version", "8.1")];
    let folder = init(&mut cluster, "php", &files);
    deploy(&cluster, &folder).expect(0);
    expect_greeting(&cluster, "php");
    let response = http::get(cluster.http("n1"), "php.test", "/").unwrap();
    let page = response.text();
    assert!(page.contains(" 8.1.") && page.contains(" 67108864"), "{page}");
}

// test: slice
#[test]
fn a_folder_of_pages_is_served_without_its_private_files() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let files = [("index.html", "hello from pages"), ("dump.sql", ""), (".gitignore", "*.sql")];
    let folder = init(&mut cluster, "pages", &files);
    fs::write(format!("{folder}/staging.env"), "KEY=secret").unwrap();
    deploy(&cluster, &folder).expect(0).saying("staging.env is part of the bundle");
    expect_greeting(&cluster, "pages");
    for path in ["/staging.env", "/dump.sql", "/rung.toml", "/.gitignore"] {
        assert_eq!(http::get(cluster.http("n1"), "pages.test", path).unwrap().status, 404);
    }
}

// test: slice
#[test]
fn a_generated_secret_is_retained_and_a_broken_home_page_stops_the_deploy() {
    if !has_tools(&["node", "npm"]) {
        return;
    }
    let server = "require('http').createServer((_, response) => {
            response.statusCode = process.env.NODE_ENV == 'production' ? 200 : 500;
            response.end('hello from keyed ' + process.env.SESSION_SECRET);
        }).listen(process.env.PORT, process.env.HOST);";
    let files = [("package.json", "{}"), ("server.js", server), (".env", "NODE_ENV=development")];
    let mut cluster = Cluster::builder().nodes(1).start();
    let folder = init(&mut cluster, "keyed", &files);
    let page = || {
        expect_greeting(&cluster, "keyed");
        http::get(cluster.http("n1"), "keyed.test", "/").unwrap().text()
    };
    deploy(&cluster, &folder).expect(0);
    let first = page();
    assert_eq!(first.len(), "hello from keyed ".len() + 64);

    let arguments = ["deploy", &folder, "--env-file", &format!("{folder}/.env")];
    fs::write(Path::new(&folder).join("changed"), "").unwrap();
    let failed = run(&mut cluster.ctl_command("n1", &arguments), TIMEOUT);
    assert_ne!(failed.saying("overrides [env]").saying("GET / returned 500").code, 0);
    deploy(&cluster, &folder).expect(0);
    assert_eq!(page(), first);
}
