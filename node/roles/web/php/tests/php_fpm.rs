//! The server with the machine's php-fpm, and curl as the client.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use rung_test_support::skip;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);
const VARIABLES: &str =
    r#"<?php foreach ($_SERVER as $k => $v) if (is_string($v)) echo "$k=$v\n";"#;
/// Sends a line, waits for the file `go`, and sends another.
const WAITS: &str = r#"<?php while (ob_get_level()) ob_end_flush(); echo "first\n"; flush();
    while (!file_exists('go')) usleep(5000); echo "second\n";"#;

/// Among the variables of a server, makes `media` a shared directory.
const SHARES_MEDIA: (&str, &str) = ("SHARES_MEDIA", "1");

struct Server {
    child: Child,
    dir: TempDir,
    address: String,
    log: Receiver<String>,
}

fn write(dir: &Path, name: &str, content: impl AsRef<[u8]>) {
    let path = dir.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

impl Server {
    fn spawn(dir: TempDir, root: &str, env: &[(&str, &str)]) -> Server {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rung-php-test-server"));
        command.arg(root).current_dir(&dir).env_clear().stderr(Stdio::piped());
        if env.contains(&SHARES_MEDIA) {
            command.arg(dir.path().canonicalize().unwrap().join("media"));
        }
        command.envs([("HOST", "127.0.0.1"), ("PORT", "0"), ("PATH", "/usr/local/bin:/usr/bin")]);
        let mut child = command.envs(env.iter().copied()).spawn().unwrap();
        let lines = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        let (sender, log) = channel();
        std::thread::spawn(move || lines.for_each(|line| _ = sender.send(line)));
        Server { child, dir, address: String::new(), log }
    }

    fn start(files: &[(&str, &str)], env: &[(&str, &str)]) -> Option<Server> {
        let dir = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, content)| write(dir.path(), name, content));
        let mut server = Server::spawn(dir, ".", env);
        let line = server.logged("rung: ");
        if line.contains("this node has neither") {
            skip("php-fpm is not installed; scripts/test.sh installs it");
            return None;
        }
        server.address = line.split_once("php-fpm on ").expect(&line).1.to_owned();
        Some(server)
    }

    #[track_caller]
    fn logged(&self, text: &str) -> String {
        loop {
            let line = self.log.recv_timeout(TIMEOUT).expect(text);
            eprintln!("{line}");
            if line.contains(text) {
                return line;
            }
        }
    }

    /// The status and the output of curl.
    fn curl(&self, path: &str, options: &[&str]) -> (u16, String) {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "--path-as-is", "-m", "60", "-w", "%{http_code}"]);
        curl.args(options).arg(format!("http://{}{path}", self.address)).current_dir(&self.dir);
        let mut text = String::from_utf8(curl.output().unwrap().stdout).unwrap();
        (text.split_off(text.len() - 3).parse().unwrap(), text)
    }

    #[track_caller]
    fn expect(&self, path: &str, options: &[&str], status: u16, lines: &[&str]) -> String {
        let (actual, text) = self.curl(path, options);
        assert_eq!(actual, status, "{path} {options:?}: {text}");
        for line in lines {
            assert!(text.lines().any(|actual| actual == *line), "{path}: no {line:?} in {text}");
        }
        text
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.child.try_wait().unwrap().is_none() {
            self.terminate();
            self.child.wait().unwrap();
        }
    }
}

#[test]
fn paths_reach_scripts_as_with_nginx() {
    let files = [
        ("index.php", VARIABLES),
        ("a b/index.php", VARIABLES),
        ("docs/index.html", "manual"),
        ("empty/file.txt", ""),
    ];
    let Some(server) = Server::start(&files, &[]) else { return };
    server.expect("/", &[], 200, &["SCRIPT_NAME=/index.php", "REQUEST_URI=/"]);
    server.expect("/a%20b/", &[], 200, &["SCRIPT_NAME=/a b/index.php"]);
    let path_info = ["PATH_INFO=/.NET/é x.php", "PHP_SELF=/index.php/.NET/é x.php"];
    server.expect("/index.php/.NET/%C3%A9%20x.php", &[], 200, &path_info);
    let front = ["SCRIPT_NAME=/index.php", "REQUEST_URI=/wiki/.NET?a=%20", "QUERY_STRING=a=%20"];
    assert!(!server.expect("/wiki/.NET?a=%20", &[], 200, &front).contains("PATH_INFO"));
    for path in ["/empty/", "/empty/file.txt/x.php"] {
        server.expect(path, &[], 200, &["SCRIPT_NAME=/index.php"]);
    }
    server.expect("/missing.php", &[], 404, &[]);
    server.expect("/docs/", &[], 200, &["manual"]);
    server.expect("//docs?a=b", &["-i"], 301, &["location: /docs/?a=b"]);
}

#[test]
fn scripts_see_the_client_and_the_environment() {
    let env = r#"<?php echo getenv('SECRET'), '|', $_ENV['SECRET'], "\n";
        session_start(); echo $_SESSION['n'] = ($_SESSION['n'] ?? 0) + 1;"#;
    let files = [("index.php", VARIABLES), ("env.php", env)];
    let variables = [("SECRET", "a\"; ${b}"), ("TMPDIR", "/no such; folder")];
    let Some(server) = Server::start(&files, &variables) else { return };
    for count in ["1", "2"] {
        server.expect(
            "/env.php",
            &["-b", "jar", "-c", "jar"],
            200,
            &["a\"; ${b}|a\"; ${b}", count],
        );
    }
    let headers = [
        "-HHost: shop.test",
        "-HX-Forwarded-Proto: https",
        "-HX-Forwarded-For: 2001:db8::1",
        "-HCookie: a=1",
        "-HCookie: b=2",
        "-HProxy: dropped",
        "-HX_Forwarded_For: dropped",
        "-uann:secret",
    ];
    let expected = [
        "HTTPS=on",
        "SERVER_NAME=shop.test",
        "SERVER_PORT=443",
        "REMOTE_ADDR=2001:db8::1",
        "HTTP_COOKIE=a=1; b=2",
        "PHP_AUTH_USER=ann",
    ];
    assert!(!server.expect("/", &headers, 200, &expected).contains("dropped"));
    let expected = ["SERVER_PORT=8080", "REMOTE_ADDR=127.0.0.1", "REQUEST_SCHEME=http"];
    assert!(!server.expect("/", &["-HHost: shop.test:8080"], 200, &expected).contains("HTTPS="));
    let [a, b] = ["A", "B"].map(|name| format!("-H{name}: {}", "x".repeat(40_000)));
    server.expect("/", &[&a, &b], 200, &[&format!("HTTP_B={}", "x".repeat(40_000))]);
    server.expect("/", &[&a, &a], 431, &[]);
}

#[test]
fn private_files_are_not_served() {
    let hidden = [
        ".env",
        ".git/config",
        "rung.toml",
        "staging.env",
        "js/.env",
        "composer.json",
        "composer.lock",
        "auth.json",
        "vendor/autoload.php",
        "vendor/composer/installed.json",
        "config.php.bak",
        "config.php~",
        "config.PHP",
        "config.inc",
        "view.phtml",
    ];
    let denied = ["data/db.sqlite", "data/deep/run.php", "utf16/file.txt", "uploads/run.php"];
    let public = [".well-known/security.txt", "js/vendor/a.js", "data/open/a.txt", "uploads/a.txt"];
    let Some(server) = Server::start(&[("index.php", "front")], &[]) else { return };
    let dir = server.dir.path();
    hidden.iter().chain(&denied).chain(&public).for_each(|name| write(dir, name, "content"));
    write(dir, "data/.htaccess", b"# Acc\xe8s\r\nRequire all denied\r\n");
    write(dir, "data/open/.htaccess", "Require all granted");
    write(dir, "uploads/.htaccess", "<IfModule php_module>\nphp_flag engine off\n</IfModule>");
    let utf16 = "\u{feff}Deny from all\r\n".encode_utf16().flat_map(u16::to_le_bytes);
    write(dir, "utf16/.htaccess", utf16.collect::<Vec<_>>());
    for (names, status) in [(&hidden[..], 404), (&denied, 403), (&public, 200)] {
        for name in names {
            let text = server.expect(&format!("/{name}"), &[], status, &[]);
            assert_eq!(text == "content", status == 200, "{name}");
        }
    }
    for path in ["/js/../.env", "/js/%2e%2e/rung.toml", "/js%2f..%2f.env", "/index.php%00.txt"] {
        server.expect(path, &[], 400, &[]);
    }
    server.expect("/%2eenv", &[], 404, &[]);
    server.expect("/.//data/./db.sqlite", &[], 403, &[]);
}

#[test]
fn static_files_support_validators_and_ranges() {
    let large = "0123456789".repeat(20_000);
    let Some(server) = Server::start(&[("a.css", &large), ("empty", "")], &[]) else { return };
    assert_eq!(server.curl("/a.css", &[]), (200, large.clone()));
    assert_eq!(server.curl("/empty", &[]), (200, String::new()));
    let head = ["content-type: text/css", "content-length: 200000"];
    let head = server.expect("/a.css", &["-I"], 200, &head);
    let value = |name| head.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let (etag, modified) = (value("etag: "), value("last-modified: "));
    for condition in
        [format!("If-None-Match: \"x\", W/{etag}"), format!("If-Modified-Since: {modified}")]
    {
        assert_eq!(server.curl("/a.css", &["-H", &condition]), (304, String::new()));
    }
    for (range, part) in [("3-70000", 3..70_001), ("-4", 199_996..200_000), ("7-", 7..200_000)] {
        let options = ["-r", range, "-H", &format!("If-Range: {etag}")];
        assert_eq!(server.curl("/a.css", &options), (206, large[part].to_owned()));
    }
    server.expect("/a.css", &["-i", "-r2-4"], 206, &["content-range: bytes 2-4/200000"]);
    server.expect("/a.css", &["-i", "-r200000-"], 416, &["content-range: bytes */200000"]);
    server.expect("/a.css", &["-r0-1", "-HIf-Range: \"old\""], 200, &[]);
    server.expect("/a.css", &["-dx"], 405, &[]);
    server.expect("/other", &[], 404, &[]);
}

#[test]
fn request_bodies_arrive_within_the_upload_limit() {
    let upload = "<?php echo isset($_FILES['f']) ? $_FILES['f']['size'] : 'too large';";
    let body: String = (0..500_000).map(|number| format!("{number},")).collect();
    let files = [
        ("echo.php", "<?php readfile('php://input');"),
        ("ignores.php", "ignored"),
        ("upload.php", upload),
        ("more/upload.php", upload),
        ("more/.user.ini", "upload_max_filesize = 20M\npost_max_size = 20M"),
        ("3mb", &body),
        ("6mb", &body.repeat(2)),
        // curl may miss the response if the connection closes while it has more to send.
        ("over", &"x".repeat((4 << 20) + 1)),
    ];
    let Some(server) = Server::start(&files, &[("PHP_UPLOAD_LIMIT", "4M")]) else { return };
    let chunked = "-HTransfer-Encoding: chunked";
    for framing in ["-HA: b", chunked] {
        assert_eq!(server.curl("/echo.php", &[framing, "-da=b"]), (200, "a=b".to_owned()));
        assert!(server.curl("/echo.php", &[framing, "-T3mb"]) == (200, body.clone()));
        server.expect("/ignores.php", &[framing, "-T3mb"], 200, &["ignored"]);
        server.expect("/upload.php", &[framing, "-Ff=@3mb"], 200, &[&body.len().to_string()]);
    }
    server.expect("/upload.php", &["-Ff=@6mb"], 200, &["too large"]);
    server.expect("/more/upload.php", &["-Ff=@6mb"], 200, &[&(2 * body.len()).to_string()]);
    server.expect("/echo.php", &[chunked, "-Tover"], 413, &[]);
}

#[test]
fn errors_are_logged_once_and_a_dead_master_stops_the_server() {
    let headers = "<?php http_response_code(201); setcookie('a', '1'); setcookie('b', '2');";
    let files = [
        ("headers.php", headers),
        ("throws.php", "<?php throw new Exception('broken');"),
        ("logs.php", "<?php error_log('one'); file_put_contents('php://stdout', \"two\\n\");"),
        ("crashes.php", "<?php posix_kill(getmypid(), 9);"),
        ("stops.php", "<?php posix_kill(posix_getppid(), 15);"),
    ];
    let Some(mut server) = Server::start(&files, &[("WEB_CONCURRENCY", "1")]) else { return };
    server.expect("/headers.php", &["-i"], 201, &["set-cookie: a=1", "set-cookie: b=2"]);
    assert_eq!(server.curl("/throws.php", &[]), (500, String::new()));
    server.logged("Uncaught Exception: broken");
    server.expect("/logs.php", &[], 200, &[]);
    assert!(server.logged("PHP message").ends_with("one"));
    assert_eq!(server.log.recv_timeout(TIMEOUT).unwrap(), "two");
    server.expect("/crashes.php", &[], 502, &[]);
    server.expect("/headers.php", &[], 201, &[]);
    server.curl("/stops.php", &[]);
    server.logged("rung: php-fpm stopped");
    assert!(!server.child.wait().unwrap().success());
}

#[test]
fn a_streamed_response_finishes_after_sigterm() {
    let files = [("index.php", WAITS), ("master.php", "<?php echo posix_getppid();")];
    let Some(mut server) = Server::start(&files, &[]) else { return };
    let mut client = TcpStream::connect(&server.address).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    let mut response = BufReader::new(client);
    assert!(response.by_ref().lines().any(|line| line.unwrap() == "first"));
    let master = server.expect("/master.php", &[], 200, &[]);
    server.terminate();
    while TcpStream::connect(&server.address).is_ok() {
        std::thread::yield_now();
    }
    write(server.dir.path(), "go", "");
    let rest = std::io::read_to_string(response).unwrap();
    assert!(rest.ends_with("second\n\r\n0\r\n\r\n"), "{rest:?}");
    assert!(server.child.wait().unwrap().success());
    assert!(!Path::new("/proc").join(master).exists());
}

#[test]
fn start_errors_name_their_cause() {
    let start = |program: &str, script: &str, root: &str, variable: (&str, &str)| {
        let dir = tempfile::tempdir().unwrap();
        // Written by a child: a file that this process has open while it forks cannot be run.
        write(dir.path(), "source", format!("#!/bin/sh\n{script}"));
        write(dir.path(), "rung.toml", "");
        write(dir.path(), "blog/data/posts.sqlite", "");
        write(dir.path(), "wiki/.htaccess", "<Files *.ini>\nRequire all denied\n</Files>");
        write(dir.path(), "wiki/site.ini", "");
        let mut copy = Command::new("install");
        assert!(copy.args(["-D", "source", program]).current_dir(&dir).status().unwrap().success());
        let path = dir.path().join("bin").display().to_string();
        Server::spawn(dir, root, &[("PATH", &path), variable]).logged("rung: ")
    };
    let (fpm, none) = ("sbin/php-fpm8.4", ("A", "b"));
    assert!(start("bin/other", "", ".", none).contains("install the package php-fpm"));
    assert!(start(fpm, "", "public", none).contains("\"public\" is not a folder"));
    assert!(start(fpm, "exit 78", ".", none).contains("php-fpm stopped (exit status: 78)"));
    assert!(start(fpm, "", ".", ("WEB_CONCURRENCY", "0")).contains("from 1 to 1000"));
    assert!(start(fpm, "", ".", ("PHP_UPLOAD_LIMIT", "1X")).contains("such as 512M"));
    assert!(start("bin/frankenphp", "", ".", none).contains("use a subfolder"));
    assert!(start("bin/frankenphp", "", "blog", none).contains("serve \"data/posts.sqlite\""));
    assert!(start("bin/frankenphp", "", "wiki", none).contains("serve \"site.ini\""));
    let arguments = start("bin/frankenphp", "echo rung: $A \"$@\" >&2", "bin", none);
    assert!(arguments.starts_with("rung: b php-server --listen 127.0.0.1:0 --root /"));
}

#[test]
fn files_in_a_shared_directory_are_never_executed() {
    let script = "<?php echo 'ran' . 'code';";
    let uploads = ["media/a.php", "media/a.jpg", "media/sub/index.php", "media/sub/a.phtml"];
    let Some(server) = Server::start(&[("index.php", "front"), ("a.txt", "")], &[SHARES_MEDIA])
    else {
        return;
    };
    let dir = server.dir.path();
    uploads.iter().for_each(|name| write(dir, name, script));
    write(dir, "media/large.html", "x".repeat(200_000));
    let links = [("media", "alias"), ("media/a.jpg", "link.php"), ("a.php", "media/source.txt")];
    for (target, link) in links {
        std::os::unix::fs::symlink(target, dir.join(link)).unwrap();
    }
    for path in ["/media/a.php", "/media/a.php/x.jpg", "/media/sub/", "/alias/a.php", "/link.php"] {
        server.expect(path, &[], 403, &[]);
    }
    for path in ["/media/source.txt", "/media/sub/a.phtml"] {
        server.expect(path, &[], 404, &[]);
    }
    server.expect("/media/a.jpg/x.php", &[], 200, &["front"]);
    let headers = ["x-content-type-options: nosniff", "content-security-policy: sandbox"];
    assert!(server.expect("/alias/a.jpg", &["-i"], 200, &headers).ends_with(script));
    assert_eq!(server.expect("/media/large.html", &[], 200, &[]).len(), 200_000);
    assert!(!server.expect("/a.txt", &["-i"], 200, &[]).contains("sandbox"));
    write(dir, "media/a.pdf", "<script></script>");
    let pdf = ["content-type: application/pdf", "x-content-type-options: nosniff"];
    assert!(!server.expect("/media/a.pdf", &["-i"], 200, &pdf).contains("sandbox"));
}

#[test]
fn file_sections_apply_to_subdirectories_scripts_and_index_files() {
    let rules = "<FilesMatch \"\\.sqlite$|^cron|html$\">\r\nRequire all denied\r\n</FilesMatch>";
    let files =
        [("index.php", "front"), (".htaccess", rules), ("a/.htaccess", "Require all granted")];
    let Some(server) = Server::start(&files, &[]) else { return };
    for name in ["data.sqlite", "a/data.sqlite", "cron.php", "a/index.html", "a/b.css"] {
        write(server.dir.path(), name, "content");
    }
    for path in ["/data.sqlite", "/a//data.sqlit%65", "/cron.php/x.css", "/a/"] {
        server.expect(path, &[], 403, &[]);
    }
    assert_eq!(server.expect("/a/b.css", &[], 200, &[]), "content");
}

#[test]
fn a_rewrite_rule_can_hide_the_extension_of_scripts() {
    let rules = "RewriteRule ^(.+)$ $1.php [L]\n<Files cron.php>\nRequire all denied\n</Files>";
    let files = [
        ("index.php", "front"),
        ("a/.htaccess", rules),
        (".htaccess", "RewriteEngine On\nRewriteRule ^(faq)$ $1.php"),
        ("a/off/.htaccess", "RewriteEngine Off"),
    ];
    let Some(server) = Server::start(&files, &[]) else { return };
    for name in ["page.php", "a/page.php", "a/cron.php", "a/off/page.php"] {
        write(server.dir.path(), name, "<?php echo 6 * 7;");
    }
    for (path, body) in [
        ("/a/page", "42"),
        ("/a/page/", "42"),
        ("/a/other", "front"),
        ("/a/off/page", "front"),
        ("/page", "front"),
    ] {
        assert_eq!(server.expect(path, &[], 200, &[]), body, "{path}");
    }
    server.expect("/a/cron", &[], 403, &[]);
}

#[test]
fn databases_need_a_grant_by_name_and_a_script_can_guard_files() {
    let rules = "<Files open.db>\nRequire ip 127\n</Files>\n<If \"a && b\">\n<Files b.*>\nDeny from all\n\
        </Files>\n</If>\nRewriteEngine On\nRewriteRule ^(.*)\\.pdf$ index.php?file=$1 [QSA]";
    let files = [("index.php", VARIABLES), (".htaccess", rules), ("store", "SQLite format 3\0")];
    let Some(server) = Server::start(&files, &[]) else { return };
    for (name, status) in
        [("a.db-wal", 404), ("open.db", 200), ("a.pdf", 200), ("b.csv", 403), ("b.css", 200)]
    {
        write(server.dir.path(), name, "");
        server.expect(&format!("/{name}"), &[], status, &[]);
    }
    server.expect("/store", &[], 404, &[]);
    server.expect("/open.db", &["-i"], 200, &["cache-control: private"]);
    server.expect("/open.db", &["-HX-Forwarded-For: 192.0.2.1"], 403, &[]);
    server.expect("/a.pdf?b", &[], 200, &["QUERY_STRING=file=a&b"]);
}

/// Each line of the cases is an `.htaccess` file. What follows `=>` is that of its subdirectory.
#[test]
fn a_file_is_served_exactly_if_apache_serves_it() {
    let Some(server) = Server::start(&[("index.php", "front")], &[]) else { return };
    let (dir, mut paths) = (server.dir.path(), Vec::new());
    for (number, case) in include_str!("htaccess.txt").lines().enumerate() {
        for (text, directory) in case.split(" => ").zip(["", "sub/"]) {
            write(dir, &format!("{number}/{directory}.htaccess"), text.replace("; ", "\n"));
        }
        for name in ["a.txt", "b.css", "sub/a.txt", "sub//B.MD", "sub/index.html"] {
            write(dir, &format!("{number}/{name}"), "content");
            paths.push((format!("/{number}/{}", name.trim_end_matches("index.html")), case));
        }
    }
    let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let mut config = format!(
        "ServerName a\nListen {address}\nUser nobody\nGroup nogroup\nPidFile pid\nErrorLog log\n\
         DocumentRoot {dir:?}\n<Directory {dir:?}>\nAllowOverride All\n</Directory>\n"
    );
    let modules = "mpm_prefork authz_core authz_host authz_user authn_core auth_basic access_compat alias dir rewrite setenvif";
    for name in modules.split(' ') {
        config += &format!("LoadModule {name}_module /usr/lib/apache2/modules/mod_{name}.so\n");
    }
    write(dir, "httpd.conf", config);
    let mut apache = Command::new("/usr/sbin/apache2");
    let Ok(child) = apache.args(["-X", "-f", "httpd.conf", "-d"]).arg(dir).process_group(0).spawn()
    else {
        return skip("apache2-bin is not installed; scripts/test.sh installs it");
    };
    let (dir, address) = (tempfile::tempdir().unwrap(), address.to_string());
    let apache = Server { child, dir, address, log: channel().1 };
    apache.expect("/index.php", &["--retry", "6", "--retry-connrefused"], 200, &[]);
    let serves = |server: &Server, path: &str| server.curl(path, &[]).1 == "content";
    paths.retain(|(path, _)| serves(&server, path) != serves(&apache, path));
    assert_eq!(paths, []);
}
