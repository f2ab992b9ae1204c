//! Nodes on cloud machines: behind 1:1 NAT, with IPv4 and IPv6, and with nginx in front of them.
//!
//! ```text
//! visitor ── nginx ── hub (NAT) ─┬─ n1   IPv4 is translated, IPv6 is on the machine
//!                                └─ n2   both are translated
//! ```
//!
//! The hub drops packets that are sent to a private address, so the mesh crosses the NAT too.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::process::{Child, Command, Stdio};

use rung_test_support::skipped;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::namespaces::missing;
use rung_tests::{Cluster, eventually, run, until};

/// The harness names every machine like a node. Machine `nK` has 10.77.K.(10+K).
const NGINX: &str = "n3";
const VISITOR: &str = "n4";
const PUBLIC: [&str; 4] = ["203.0.113.1", "2001:db8:1::11", "203.0.113.2", "2001:db8:ff::2"];

const NAT: &str = "
table inet cloud {
    chain inbound {
        type nat hook prerouting priority dstnat;
        ip daddr 203.0.113.1 dnat ip to 10.77.1.11
        ip daddr 203.0.113.2 dnat ip to 10.77.2.12
        ip6 daddr 2001:db8:ff::2 dnat ip6 to 2001:db8:2::12
    }
    chain outbound {
        type nat hook postrouting priority srcnat;
        ip saddr 10.77.1.11 snat ip to 203.0.113.1
        ip saddr 10.77.2.12 snat ip to 203.0.113.2
    }
    chain private {
        type filter hook prerouting priority mangle;
        ip daddr { 10.77.1.11, 10.77.2.12 } drop
    }
}";

fn on(cluster: &Cluster, machine: &str, program: &str) -> Command {
    let namespace = cluster.namespace(machine).expect("a machine");
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", namespace.display())).args(["--", program]);
    command
}

/// Adds IPv6 to every machine, as 2001:db8:K::(10+K), and the NAT rules to the hub.
fn configure_network(cluster: &Cluster) {
    let ip = |machine: &str, words: String| {
        run(on(cluster, machine, "ip").args(words.split(' ')), SOON).expect(0);
    };
    for k in 1..=4 {
        let machine = format!("n{k}");
        ip("hub", format!("addr add 2001:db8:{k}::1/64 dev br{} nodad", k - 1));
        ip(&machine, format!("addr add 2001:db8:{k}::1{k}/64 dev eth0 nodad"));
        ip(&machine, format!("-6 route add default via 2001:db8:{k}::1"));
    }
    let forward = "echo 1 >/proc/sys/net/ipv6/conf/all/forwarding";
    run(on(cluster, "hub", "sh").args(["-c", forward]), SOON).expect(0);
    run(on(cluster, "hub", "nft").arg(NAT), SOON).expect(0);
}

fn start_nodes(cluster: &mut Cluster) {
    let token = cluster.token_file().display().to_string();
    let n1 = "--name n1 --bind 10.77.1.11 --advertise 203.0.113.1 \
              --public 203.0.113.1 --public 2001:db8:1::11";
    cluster.spawn("n1", &n1.split(' ').collect::<Vec<_>>());
    eventually("n1 responds", SOON, || cluster.status_of("n1").is_some());
    cluster.make_token(1);
    let n2 = "--name n2 --bind 10.77.2.12 --advertise 203.0.113.2 \
              --public 203.0.113.2 --public 2001:db8:ff::2 --public-bind 2001:db8:2::12 \
              --join 203.0.113.1:7400 --token-file";
    cluster.spawn("n2", &n2.split(' ').chain([token.as_str()]).collect::<Vec<_>>());
    cluster.wait_settled();
}

/// Terminates TLS. Port 9000 + N forwards to `PUBLIC[N]`: `/` over HTTP and `/tls/` over HTTPS.
struct Nginx(Child);

impl Nginx {
    fn start(cluster: &Cluster) -> Self {
        let dir = cluster.dir().join("nginx");
        fs::create_dir(&dir).unwrap();
        let made = rcgen::generate_simple_self_signed(["hello.test".to_owned()]).unwrap();
        fs::write(dir.join("site.crt"), made.cert.pem()).unwrap();
        fs::write(dir.join("site.key"), made.signing_key.serialize_pem()).unwrap();
        let server = |(port, public): (u16, &str)| {
            let [http, https] = [8080, 8443].map(|port| SocketAddr::new(ip(public), port));
            format!(
                "server {{ listen {port} ssl; listen [::]:{port} ssl;
                    location / {{ proxy_pass http://{http}; }}
                    location /tls/ {{ proxy_pass https://{https}/; }} }}\n"
            )
        };
        let servers = (9000..).zip(PUBLIC).map(server).collect::<Vec<_>>().concat();
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
            http {{
                access_log off;
                client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;
                uwsgi_temp_path uwsgi; scgi_temp_path scgi;
                ssl_certificate site.crt; ssl_certificate_key site.key;
                proxy_http_version 1.1; proxy_ssl_server_name on; proxy_ssl_name $host;
                proxy_set_header Host $host;
                proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
                proxy_set_header X-Forwarded-Proto $scheme;
                {servers}
            }}"
        );
        fs::write(dir.join("nginx.conf"), config).unwrap();
        let mut command = on(cluster, NGINX, "setpriv");
        command.args(["--pdeathsig", "KILL", "/usr/sbin/nginx", "-e", "stderr"]);
        command.args(["-c", "nginx.conf", "-p"]).arg(&dir).stdin(Stdio::null());
        Self(command.spawn().expect("nsenter starts"))
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// The client's address and scheme that the app sees for an HTTPS request of the visitor.
fn seen_by_app(cluster: &Cluster, to: SocketAddr, path: &str, more: &[&str]) -> (String, String) {
    let response = until(&format!("{to}{path} responds"), SOON, || {
        let mut curl = on(cluster, VISITOR, "curl");
        curl.args(["-sf", "-m", "3", "--noproxy", "*", "--connect-to"]);
        curl.arg(format!("hello.test:443:{to}")).args(more);
        let response = run(curl.arg(format!("https://hello.test{path}")), SOON);
        (response.code == 0).then(|| response.json())
    });
    let header = |name: &str| response["headers"][name].as_str().unwrap_or_default().to_owned();
    let client = header("x-forwarded-for").split(',').next().unwrap_or_default().to_owned();
    (client, header("x-forwarded-proto"))
}

/// dig accepts a UDP response only from the address that it queried.
fn resolve(cluster: &Cluster, server: &str, name: &str) -> Vec<String> {
    let mut dig = on(cluster, VISITOR, "dig");
    dig.arg(format!("@{server}")).args(["-p", "5300", "+short", "+tries=1", "+time=1"]);
    let response = run(dig.args([name, "A", name, "AAAA"]), SOON);
    let mut addresses: Vec<String> = response.stdout.lines().map(str::to_owned).collect();
    addresses.sort_by_key(|address| PUBLIC.iter().position(|public| public == address));
    addresses
}

// test: slice
#[test]
fn https_is_served_through_nat_over_ipv4_and_ipv6_behind_nginx() {
    if skipped(missing()) {
        return;
    }
    let builder = Cluster::builder().nodes(4).dcs(&["a", "b", "c", "d"]);
    let mut cluster = Cluster::empty(builder.on_machines());
    configure_network(&cluster);
    start_nodes(&mut cluster);
    let web = "trusted_proxies = [\"10.77.3.0/24\", \"2001:db8:3::/64\"]";
    let folder = cluster.hello(&Hello { instances: 1, web, ..Hello::default() });
    cluster.deploy(&folder).expect(0);
    let _nginx = Nginx::start(&cluster);

    for server in PUBLIC {
        eventually(&format!("{server} lists the public addresses"), SOON, || {
            resolve(&cluster, server, "hello.test") == PUBLIC
        });
    }
    assert_eq!(resolve(&cluster, PUBLIC[3], "ns1.hello.test"), PUBLIC[..2]);
    assert_eq!(resolve(&cluster, PUBLIC[0], "ns2.hello.test"), PUBLIC[2..]);

    let certificate = cluster.dir().join("nginx/site.crt").display().to_string();
    for (port, public) in (9000..).zip(PUBLIC) {
        let (nginx, visitor) = match ip(public) {
            IpAddr::V4(_) => ("10.77.3.13", "10.77.4.14"),
            IpAddr::V6(_) => ("2001:db8:3::13", "2001:db8:4::14"),
        };
        let expected = (visitor.to_owned(), "https".to_owned());
        for path in ["/", "/tls/"] {
            let to = SocketAddr::new(ip(nginx), port);
            let seen = seen_by_app(&cluster, to, path, &["--cacert", &certificate]);
            assert_eq!(seen, expected, "through nginx to {public}{path}");
        }
        // The visitor is not a trusted proxy. The node's own certificate is self-signed.
        let forged = ["-k", "-H", "X-Forwarded-For: 192.0.2.9", "-H", "X-Forwarded-Proto: http"];
        let seen = seen_by_app(&cluster, SocketAddr::new(ip(public), 8443), "/", &forged);
        assert_eq!(seen, expected, "directly to {public}");
    }

    let n2 = cluster.node("n2");
    assert_eq!(n2.address, "203.0.113.2:7400");
    assert_eq!(n2.public, [ip(PUBLIC[2]), ip(PUBLIC[3])]);
    cluster.ctl(&["doctor"]).saying("listens on 10.77.1.11 for its public address 203.0.113.1");
    cluster.ctl(&["trace", "hello.test/up"]).expect(0);
}
