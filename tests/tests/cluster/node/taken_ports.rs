//! A node beside other programs that listen on its ports.

use std::fs;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Child, Command, Stdio};

use rung_tests::cluster::SOON;
use rung_tests::{Cluster, Run, eventually, http};

const STORES: [u16; 5] = [5432, 5672, 6379, 6381, 9900];
const HTTP: u16 = 1080;
const HTTPS: u16 = 1443;
const DNS: u16 = 1053;

const MANIFEST: &str = r#"
name = "shop"
domain = "shop.test"
web.command = "exec /usr/bin/python3 app.py serve"
build.command = "/usr/bin/python3 app.py"
release.command = "/usr/bin/python3 app.py"
db.engine = "embedded"
files.domain = "files.test"
[queue]
[cache]
[redis]
"#;
const APP: &str = r#"
import http.server, os, socket, socketserver, sys, urllib.parse
GREETINGS = {"DATABASE_URL": b"\0\0\0\x08\x04\xd2\x16\x2f", "QUEUE_URL": b"AMQP\0\0\x09\x01",
    "CACHE_URL": b"*1\r\n$4\r\nPING\r\n", "REDIS_URL": b"*1\r\n$4\r\nPING\r\n",
    "FILES_LOCAL_ENDPOINT": b"GET / HTTP/1.1\r\nHost: s3\r\n\r\n"}
def responds(name):
    url = urllib.parse.urlparse(os.environ[name])
    try:
        with socket.create_connection((url.hostname, url.port), 5) as server:
            server.sendall(GREETINGS[name])
            return len(server.recv(1))
    except OSError:
        return 0
def report():
    names = GREETINGS.keys() & os.environ.keys()
    return f"{sum(map(responds, names))} of {len(names)} respond"
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = report().encode()
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
print(report())
if sys.argv[1:]:
    socketserver.ThreadingTCPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;

// test: slice
#[test]
fn neighbors_are_named_and_receive_nothing_and_their_ports_are_taken_over() {
    let mut cluster = Cluster::empty(Cluster::builder().nodes(1));
    let ip = cluster.ip("n1");
    let options = format!(
        "--name n1 --bind {ip} --admin {ip}:7443 --http {HTTP} --https {HTTPS} --dns {DNS}"
    );
    cluster.spawn("n1", &Vec::from_iter(options.split(' ')));
    eventually("n1 responds", SOON, || cluster.status_of("n1").is_some());
    let tunnel = Tunnel::open(&cluster);
    cluster.stop("n1");

    let tcp = [&STORES[..], &[HTTP, HTTPS]].concat();
    let neighbors = Vec::from_iter(tcp.iter().map(|port| TcpListener::bind((ip, *port)).unwrap()));
    let resolver = UdpSocket::bind((ip, DNS)).unwrap();
    let all = [tcp, vec![DNS]].concat();
    cluster.restart("n1");
    expect_owner(&ctl(&cluster, "doctor -o json"), &all);

    let folder = cluster.new_folder();
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("rung.toml"), MANIFEST).unwrap();
    fs::write(folder.join("app.py"), APP).unwrap();
    let deploy = cluster.ctl(&["deploy", folder.to_str().unwrap()]).expect(0);
    expect_owner(&deploy.saying("0 of 5 respond"), &all);
    expect_owner(&ctl(&cluster, "status"), &all);
    expect_owner(&ctl(&cluster, "doctor").expect(1), &all);
    let commands = ["db shell", "queue url", "cache url", "redis url", "files ls"];
    for (command, port) in commands.into_iter().zip(STORES) {
        let refused = ctl(&cluster, &format!("{command} shop"));
        assert_ne!(refused.code, 0, "{refused}");
        expect_owner(&refused, &[port]);
    }
    ctl(&cluster, "run shop -- /usr/bin/python3 app.py").saying("0 of 5 respond");
    let get = |port: u16, host: &str| http::get(SocketAddr::from((ip, port)), host, "/shop/x");
    assert_eq!(get(8080, "shop.test").unwrap().text(), "0 of 5 respond");
    assert_eq!(get(8080, "files.test").unwrap().status, 503);
    assert!(!tunnel.responds());

    let pid = cluster.healthy("shop")[0].pid;
    // The kernel queues every connection, even one that has been closed since.
    for neighbor in neighbors {
        neighbor.set_nonblocking(true).unwrap();
        assert_eq!(neighbor.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }
    resolver.set_nonblocking(true).unwrap();
    assert_eq!(resolver.recv(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    drop(resolver);

    eventually("the site works", SOON, || {
        get(HTTP, "shop.test").is_ok_and(|it| it.text() == "5 of 5 respond")
    });
    eventually("every port is open", SOON, || {
        all.iter().all(|port| TcpStream::connect((ip, *port)).is_ok())
            && cluster.problems("n1").is_empty()
    });
    assert_eq!(cluster.healthy("shop")[0].pid, pid);
    assert_eq!(get(HTTP, "files.test").unwrap().status, 403);
    assert!(tunnel.responds());
    assert!(!ctl(&cluster, "doctor").says("in use"));
    ctl(&cluster, "run shop -- printenv DATABASE_URL").saying(":5432/");
}

fn ctl(cluster: &Cluster, line: &str) -> Run {
    cluster.ctl(&Vec::from_iter(line.split(' ')))
}

/// Checks that the output names this process as the owner of each port.
#[track_caller]
fn expect_owner(run: &Run, ports: &[u16]) {
    let name = fs::read_to_string("/proc/self/comm").unwrap();
    let owner = format!("is in use by {} (PID {})", name.trim(), std::process::id());
    for port in ports {
        let mut lines = run.stdout.lines().chain(run.stderr.lines());
        let is_named = lines.any(|it| it.contains(&format!(":{port}")) && it.contains(&owner));
        assert!(is_named, "port {port}: {run}");
    }
}

/// `ctl db connect` through the operator port.
struct Tunnel {
    process: Child,
    address: String,
}

impl Tunnel {
    fn open(cluster: &Cluster) -> Self {
        ctl(cluster, "db create other --engine embedded").expect(0);
        let token = ctl(cluster, "operator add ada --role admin").expect(0).stdout;
        let remote = |arguments: &[&str]| {
            let mut ctl = Command::new(cluster.program("ctl"));
            ctl.env_clear().env("RUNG_URL", format!("https://{}:7443", cluster.ip("n1")));
            ctl.env("RUNG_TOKEN", &token).args(arguments).stdout(Stdio::piped());
            ctl
        };
        eventually("the token works", SOON, || {
            remote(&["status"]).output().unwrap().status.success()
        });
        let process = remote(&["db", "connect", "other", "--port", "0"]).spawn().unwrap();
        let mut tunnel = Self { process, address: String::new() };
        let mut url = String::new();
        BufReader::new(tunnel.process.stdout.as_mut().unwrap()).read_line(&mut url).unwrap();
        tunnel.address = url.rsplit(['@', '/']).nth(1).unwrap().to_owned();
        assert!(tunnel.responds());
        tunnel
    }

    /// Whether a server responds to PostgreSQL's `SSLRequest`.
    fn responds(&self) -> bool {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        stream.write_all(b"\0\0\0\x08\x04\xd2\x16\x2f").is_ok()
            && stream.read_exact(&mut [0]).is_ok()
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
