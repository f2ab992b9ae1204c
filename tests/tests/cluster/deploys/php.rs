//! An app that names only its document root.

use std::fs;

use rung_tests::cluster::SOON;
use rung_tests::process::signal;
use rung_tests::{Cluster, eventually, http, until};

const MANIFEST: &str = r#"
name = "blog"
domain = "blog.test"

[web]
document_root = "."

[env]
GREETING = "hello"
"#;
const INDEX: &str = r#"<?php
error_log('a visit');
echo getenv('GREETING'), " $_SERVER[SERVER_NAME]$_SERVER[REQUEST_URI] ", posix_getppid();
"#;

// test: slice
#[test]
fn a_document_root_is_served_and_a_dead_php_fpm_is_replaced() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let folder = cluster.new_folder();
    fs::create_dir(&folder).unwrap();
    for (name, content) in [("rung.toml", MANIFEST), ("index.php", INDEX), ("site.css", "p {}")] {
        fs::write(folder.join(name), content).unwrap();
    }
    cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
    let get = |path: &str| http::get(cluster.http("n1"), "blog.test", path);
    let master = || {
        let text = get("/posts/1?a=b").ok()?.text();
        let pid = text.split_once("hello blog.test/posts/1?a=b ")?.1;
        pid.lines().next()?.parse::<u32>().ok()
    };
    let first = until("the front controller responds", SOON, master);
    assert_eq!(get("/site.css").unwrap().text(), "p {}");
    assert_eq!(get("/rung.toml").unwrap().status, 404);
    eventually("PHP's log reaches ctl", SOON, || cluster.ctl(&["logs", "blog"]).says("a visit"));

    signal(first, "KILL");
    eventually("a new php-fpm responds", SOON, || {
        master().is_some_and(|pid| pid > 1 && pid != first)
    });
}
