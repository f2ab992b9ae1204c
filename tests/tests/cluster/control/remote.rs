//! `ctl` on another machine, with only a URL and a token.

use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::Duration;

use rung_test_support::skipped;
use rung_tests::cluster::SOON;
use rung_tests::namespaces::missing;
use rung_tests::{Cluster, Run, eventually, run, until};

const CTL_TIMEOUT: Duration = Duration::from_secs(120);
const SERVE: &str =
    "echo serving $VERSION; exec /usr/bin/python3 -m http.server --bind $HOST $PORT";

/// A machine without a node.
struct Laptop {
    namespace: String,
    ctl: String,
    home: String,
    url: String,
}

impl Laptop {
    fn command(&self, token: Option<&str>, arguments: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace)).args(["--", &self.ctl]).args(arguments);
        command.env_clear().env("HOME", &self.home).current_dir(&self.home);
        command.env("PATH", std::env::var_os("PATH").unwrap());
        if let Some(token) = token {
            command.env("RUNG_URL", &self.url).env("RUNG_TOKEN", token);
        }
        command
    }

    #[track_caller]
    fn ctl(&self, token: Option<&str>, arguments: &[&str]) -> Run {
        run(&mut self.command(token, arguments), CTL_TIMEOUT)
    }

    fn write_app(&self, name: &str, domain: &str, version: &str) {
        let manifest = format!(
            "name = {name:?}\ndomain = {domain:?}\n[web]\ncommand = {SERVE:?}\n[db]\n[files]\n\
             [env]\nVERSION = {version:?}\n"
        );
        fs::create_dir_all(format!("{}/app", self.home)).unwrap();
        fs::write(format!("{}/app/rung.toml", self.home), manifest).unwrap();
    }
}

// test: slice
#[test]
fn a_token_deploys_and_operates_its_app_from_another_machine_until_it_is_revoked() {
    if skipped(missing()) {
        return;
    }
    // The machine n2 never runs a node.
    let mut cluster =
        Cluster::empty(Cluster::builder().nodes(2).on_machines().argument("--admin=0.0.0.0:7443"));
    cluster.found();
    cluster.wait_settled();
    let laptop = Laptop {
        namespace: cluster.namespace("n2").unwrap().display().to_string(),
        ctl: cluster.program("ctl").display().to_string(),
        home: cluster.new_folder().display().to_string(),
        url: format!("https://{}:7443", cluster.ip("n1")),
    };
    let add =
        "operator add ci --role deployer --app shop --app pr-* --domain shop.test --domain pr.test";
    let token = cluster.ctl(&Vec::from_iter(add.split(' '))).expect(0).stdout;
    let ci = |arguments: &[&str]| laptop.ctl(Some(&token), arguments);

    laptop.write_app("blog", "shop.test", "one");
    eventually("the token works", SOON, || ci(&["status"]).code == 0);
    ci(&["deploy", "app"]).expect(1).saying("deployer of blog");
    laptop.write_app("shop", "bank.test", "one");
    ci(&["deploy", "app"]).expect(1).saying("may not add the domain bank.test");
    for version in ["one", "two"] {
        laptop.write_app("shop", "shop.test", version);
        ci(&["deploy", "app"]).expect(0);
    }
    eventually("it logs", SOON, || ci(&["logs", "shop"]).expect(0).says("serving two"));
    let version = ["run", "shop", "--", "sh", "-c", "echo $VERSION; exit 7"];
    assert_eq!(ci(&version).expect(7).stdout, "two\n");
    ci(&["rollback", "shop"]).expect(0);
    assert_eq!(ci(&version).expect(7).stdout, "one\n");
    ci(&["app", "rm", "shop"]).expect(1).saying("forbidden");
    ci(&["app", "rm", "shop", "--with-data"]).expect(1).saying("only previews");
    ci(&["deploy", "app", "--as", "pr-7", "--domain", "pr.test", "--expires", "1d"]).expect(0);
    ci(&["app", "rm", "pr-7", "--with-data"]).expect(0);

    use_data(&cluster, &laptop, &token);
    let audit = cluster.ctl(&["audit", "-o", "json"]).expect(0).json();
    for action in ["deploy shop release 2", "download a backup of the database shop"] {
        let mut entries = audit.as_array().unwrap().iter();
        assert!(entries.any(|it| it["action"] == action && it["by"] == "operator ci"), "{audit}");
    }

    let output = format!("{}/followed", laptop.home);
    let mut follow = laptop.command(Some(&token), &["logs", "shop", "-f"]);
    follow.stdin(Stdio::null()).stdout(File::create(&output).unwrap());
    let mut follow = follow.spawn().unwrap();
    eventually("it follows", SOON, || fs::read_to_string(&output).unwrap().contains("serving"));
    cluster.ctl(&["operator", "rm", "ci"]).expect(0);
    until("the stream is closed", Duration::from_secs(10), || follow.try_wait().unwrap());
    assert_eq!(follow.wait().unwrap().code(), Some(6));
    ci(&["status"]).expect(1).saying("token-invalid");
}

/// Tunnels and backups. The admin uses a saved login.
fn use_data(cluster: &Cluster, laptop: &Laptop, token: &str) {
    let ci = |arguments: &[&str]| laptop.ctl(Some(token), arguments);
    let sql = |statement| ci(&["db", "shell", "shop", "--", "-Atc", statement]).expect(0).stdout;
    sql("CREATE TABLE orders (id bigint PRIMARY KEY)");
    sql("INSERT INTO orders VALUES (1)");
    ci(&["db", "backup", "shop", "--to", "shop.db"]).expect(0);
    sql("INSERT INTO orders VALUES (2)");
    let restore = ["db", "restore", "shop", "shop.db", "--replace"];
    ci(&restore).expect(1).saying("forbidden");

    let admin = cluster.ctl(&["operator", "add", "ada", "--role", "admin"]).expect(0).stdout;
    fs::write(format!("{}/token", laptop.home), admin).unwrap();
    laptop.ctl(None, &["login", &laptop.url, "--token-file", "token"]).expect(0).saying("ada");
    laptop.ctl(None, &restore).expect(0);
    let count = "psql $DATABASE_URL -Atc 'SELECT count(*) FROM orders'; exit 7";
    assert_eq!(ci(&["run", "--local", "shop", "--", "sh", "-c", count]).expect(7).stdout, "1\n");

    ci(&["files", "cp", "app/rung.toml", "shop:manifest"]).expect(0);
    ci(&["files", "cp", "shop:manifest", "-"]).expect(0).saying("shop.test");
}
