//! What apps on one node see of each other, and tokens that require the sandbox.

use std::fs;
use std::process::Command;

use rung_test_support::skipped;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http, namespaces, run};
use rustix::thread::{CapabilitySet, remove_capability_from_bounding_set};

const WEB: &str = "[web]\ninstances = 1\nhealth = '/'\ncommand = \
    'printf %s $URL >url; exec /usr/bin/python3 -m http.server -b $HOST $PORT'";
/// Prints the names of the `NAME=PATH` and `NAME=ADDRESS` arguments that it can reach.
const PROBE: &str = r#"
import os, socket, sys, tempfile
def reaches(target):
    if target.startswith("/"):
        return os.path.exists(target)
    try:
        return socket.create_connection(target.split(":"), timeout=0.2)
    except TimeoutError:
        return False
for directory in ".", os.environ["HOME"], "/tmp", "/dev/shm":
    tempfile.TemporaryFile(dir=directory).close()
assert "NoNewPrivs:\t1" in open("/proc/self/status").read()
names = [name for name, target in (it.split("=") for it in sys.argv[1:]) if reaches(target)]
print("ro" if os.statvfs("/var").f_flag & os.ST_RDONLY else "rw", *names, end=".\n")
"#;

fn folder(cluster: &mut Cluster, name: &str, sandbox: bool, rest: &str) -> String {
    let folder = cluster.new_folder();
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("rung.toml"), format!("name = '{name}'\nsandbox = {sandbox}\n{rest}"))
        .unwrap();
    fs::write(folder.join("probe.py"), PROBE).unwrap();
    folder.display().to_string()
}

fn deploy(cluster: &mut Cluster, name: &str, sandbox: bool, rest: &str) {
    let folder = folder(cluster, name, sandbox, rest);
    let deployed = cluster.ctl(&["deploy", &folder]).expect(0);
    assert!(!deployed.says("sandbox is not enforced"), "{}", deployed.stderr);
}

// test: slice
#[test]
fn a_sandboxed_app_shares_only_the_services_that_it_names() {
    if skipped(namespaces::missing()) {
        return;
    }
    let mut cluster = Cluster::builder().nodes(1).start();
    deploy(&mut cluster, "billing", true, &format!("{WEB}\nprivate = true"));
    let shop = format!("domain = 'shop.test'\n{WEB}\n[services]\nURL = 'billing'");
    deploy(&mut cluster, "shop", true, &shop);
    deploy(&mut cluster, "blog", false, &format!("domain = 'blog.test'\n{WEB}"));

    let url = http::get(cluster.http("n1"), "shop.test", "/url").unwrap().text();
    let files = ["/tmp", "/dev/shm"].map(|it| tempfile::NamedTempFile::new_in(it).unwrap());
    let mut probe = format!("/usr/bin/python3 probe.py {}", url.replace("http://", "service="));
    probe += &format!(" tmp={} shm={}", files[0].path().display(), files[1].path().display());
    for app in ["billing", "shop", "blog"] {
        let instance = cluster.healthy(app).remove(0);
        let (ip, port, pid) = (cluster.ip("n1"), instance.port.unwrap(), instance.pid.unwrap());
        probe += &format!(" {app}-port={ip}:{port} {app}-process=/proc/{pid}");
    }
    for (app, expected) in [
        ("billing", "ro billing-port billing-process."),
        ("shop", "ro service shop-port shop-process."),
        ("blog", "rw tmp shm blog-port blog-process."),
    ] {
        cluster.ctl(&["run", app, "--", "sh", "-c", &probe]).expect(0).saying(expected);
    }
    for (sandbox, expected) in [(true, "ro."), (false, "rw tmp shm blog-port.")] {
        let rest = format!("{WEB}\nprivate = true\n[build]\ncommand = '{probe}; false'");
        let folder = folder(&mut cluster, "built", sandbox, &rest);
        cluster.ctl(&["deploy", &folder]).expect(1).saying(expected);
    }

    // Without any sandbox, `callers` closes only the service's own ports.
    deploy(&mut cluster, "ledger", false, &format!("{WEB}\nprivate = true\ncallers = ['till']"));
    deploy(&mut cluster, "search", false, &format!("{WEB}\nprivate = true"));
    let services = "[services]\nURL = 'ledger'\nSEARCH = 'search'";
    deploy(&mut cluster, "till", false, &format!("domain = 'till.test'\n{WEB}\n{services}"));
    let url = http::get(cluster.http("n1"), "till.test", "/url").unwrap().text();
    let mut probe = format!("/usr/bin/python3 probe.py {}", url.replace("http://", "service="));
    for app in ["ledger", "search"] {
        probe += &format!(" {app}={}:{}", cluster.ip("n1"), cluster.healthy(app)[0].port.unwrap());
    }
    for (app, expected) in
        [("blog", "rw search."), ("till", "rw service search."), ("ledger", "rw ledger search.")]
    {
        cluster.ctl(&["run", app, "--", "sh", "-c", &probe]).expect(0).saying(expected);
    }
}

// test: slice
#[test]
fn a_token_that_requires_the_sandbox_runs_no_code_outside_it() {
    if skipped(namespaces::missing()) {
        return;
    }
    let mut cluster = Cluster::builder().nodes(1).start();
    let address = format!("{}:7443", cluster.ip("n1"));
    cluster.stop("n1");
    cluster.spawn("n1", &["--admin", &address]);
    let rest = format!("{WEB}\nprivate = true");
    let [open, sandboxed] = [false, true].map(|it| folder(&mut cluster, "shop", it, &rest));
    eventually("an admin deploys", SOON, || cluster.ctl(&["deploy", &open]).code == 0);
    let add = "operator add ci --role deployer --app shop --app staging --require-sandbox";
    let token = cluster.ctl(&Vec::from_iter(add.split(' '))).expect(0).stdout;
    cluster.ctl(&["operator", "ls"]).saying("deployer (sandbox)");
    let ctl = |line: &str| {
        let mut ctl = Command::new(cluster.program("ctl"));
        ctl.env_clear().env("RUNG_URL", format!("https://{address}")).env("RUNG_TOKEN", &token);
        run(ctl.args(line.split(' ')), SOON * 4)
    };
    let expect_refusal = |line: &str| assert_ne!(ctl(line).saying("requires the sandbox").code, 0);
    eventually("the token works", SOON, || ctl("status").code == 0);

    for (folder, is_allowed) in [(open, false), (sandboxed, true)] {
        let (deploy, staging) =
            (format!("deploy {folder}"), format!("deploy {folder} --as staging"));
        for line in [&*deploy, &*staging, "run shop -- true", "env set shop A=1"] {
            match is_allowed {
                true => drop(ctl(line).expect(0)),
                false => expect_refusal(line),
            }
        }
    }
    expect_refusal("rollback shop");
    expect_refusal("rollback shop --to 1");
    cluster.ctl(&["rollback", "shop"]).expect(0);
    ctl("rollback shop --to 2").expect(0);
}

// test: slice
#[test]
fn a_sandbox_that_cannot_be_enforced_is_reported_and_refused_if_required() {
    if skipped(namespaces::missing()) {
        return;
    }
    let test = std::thread::spawn(|| {
        let mut cluster = Cluster::builder().nodes(1).start();
        let add = "operator add ci --role deployer --app shop --require-sandbox";
        let add = Vec::from_iter(add.split(' '));
        cluster.ctl(&add).expect(0);
        cluster.stop("n1");
        // Only the children of this thread lose the right to mount.
        remove_capability_from_bounding_set(CapabilitySet::SYS_ADMIN).unwrap();
        cluster.restart("n1");
        let gap = "the sandbox is not enforced on n1";
        eventually("the doctor names the node", SOON, || cluster.ctl(&["doctor"]).says(gap));

        let shop = folder(&mut cluster, "shop", true, &format!("{WEB}\nprivate = true"));
        assert_ne!(cluster.ctl(&["deploy", &shop]).saying(gap).code, 0);
        cluster.ctl(&["operator", "rm", "ci"]).expect(0);
        cluster.ctl(&["deploy", &shop]).expect(0).saying(gap);
        assert_ne!(cluster.ctl(&add).saying(gap).code, 0);
    });
    test.join().unwrap();
}
