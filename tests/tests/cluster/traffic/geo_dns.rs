//! Geo-DNS through a real resolver, and zone transfers, before and after a data center is lost.

use std::fs::{self, File};
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rung_proto::Role;
use rung_test_support::mmdb::{self, Value};
use rung_test_support::skipped;
use rung_tests::app::Hello;
use rung_tests::{Cluster, Run, eventually, run};

const UNBOUND: &str = "/usr/sbin/unbound";
const SOON: Duration = Duration::from_secs(20);
const FAILOVER: Duration = Duration::from_secs(10);
const CLIENTS: usize = 100;

fn dig(server: Ipv4Addr, port: &str, arguments: &str) -> Run {
    let mut command = Command::new("dig");
    command.args(["-r", &format!("@{server}"), "-p", port, "+tries=1", "+time=2"]);
    run(command.args(arguments.split_whitespace()), SOON)
}

/// unbound with its default caching and shuffling. It can reach only the cluster's name servers.
struct Resolver {
    process: Child,
    address: Ipv4Addr,
}

impl Resolver {
    fn start(cluster: &Cluster, name_servers: &[Ipv4Addr]) -> Self {
        let address = cluster.ip("n9");
        let stubs: String =
            name_servers.iter().map(|ip| format!("  stub-addr: {ip}@5300\n")).collect();
        let config = format!(
            r#"server:
  interface: {address}@5353
  outgoing-interface: 127.0.0.1
  do-ip6: no
  username: ""
  chroot: ""
  pidfile: ""
  use-syslog: no
  module-config: "iterator"
  do-not-query-localhost: no
  local-zone: "." refuse
  local-zone: "test." transparent
stub-zone:
  name: "."
{stubs}stub-zone:
  name: "hello.test"
{stubs}"#
        );
        let path = cluster.dir().join("unbound.conf");
        fs::write(&path, config).unwrap();
        let log = File::create(cluster.dir().join("unbound.log")).unwrap();
        let process = Command::new(UNBOUND).args(["-d", "-c"]).arg(path).stderr(log).spawn();
        let resolver = Self { process: process.unwrap(), address };
        eventually("unbound resolves the site", SOON, || resolver.first_addresses(1).len() == 1);
        resolver
    }

    /// The address that each of several clients connects to: the first in its response.
    fn first_addresses(&self, clients: usize) -> Vec<Ipv4Addr> {
        let arguments = format!("+noall +question +answer {}", "hello.test ".repeat(clients));
        let output = dig(self.address, "5353", &arguments).stdout;
        let first = |response: &str| response.split_whitespace().find_map(|it| it.parse().ok());
        let responses = output.split(";hello.test.").skip(1);
        responses.filter_map(|response| first(response.lines().nth(1)?)).collect()
    }
}

impl Drop for Resolver {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn addresses(server: Ipv4Addr, subnet: &str) -> Vec<Ipv4Addr> {
    let output = dig(server, "5300", &format!("+short +subnet={subnet} hello.test")).stdout;
    output.lines().filter_map(|line| line.parse().ok()).collect()
}

/// n1 in east and n2 in west are load balancers and name servers. n3 in east keeps the quorum.
fn start_cluster() -> Cluster {
    let mut cluster = Cluster::empty(Cluster::builder().nodes(3));
    cluster.found();
    cluster.make_token(2);
    cluster.join(2);
    cluster.wait_joined("n2");
    eventually("n2 faces clients", SOON, || {
        let roles = cluster.node("n2").roles;
        roles.contains(&Role::Lb) && roles.contains(&Role::Dns)
    });
    cluster.join(3);
    cluster.wait_settled();
    cluster.deploy_hello(&Hello::default());
    cluster
}

/// The serial and the records of the zone, if the transfer succeeds.
fn transfer(server: Ipv4Addr, key: &str) -> Option<(u32, Vec<String>)> {
    let output = dig(server, "5300", &format!("-y {key} hello.test AXFR")).stdout;
    let lines = output.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    let records: Vec<String> =
        lines.filter(|it| !it.starts_with(';') && it.contains(" IN ")).collect();
    let serial = records.first()?.split(' ').nth(6)?.parse().ok()?;
    Some((serial, records))
}

fn locate_clients(cluster: &Cluster, servers: &[Ipv4Addr]) {
    let networks = [
        ("192.0.2.0/24", Value::city("NA", "US-MA", 42.36, -71.06)),
        ("198.51.100.0/24", Value::city("NA", "US-CA", 37.77, -122.42)),
        ("203.0.113.0/24", Value::city("EU", "FR", 48.86, 2.35)),
    ];
    let (file, path) = (mmdb::build("GeoLite2-City", &networks), cluster.dir().join("city.mmdb"));
    fs::write(&path, &file[..file.len() / 2]).unwrap();
    cluster.ctl(&["dc", "geo", path.to_str().unwrap()]).expect(2).saying("truncated");
    fs::write(&path, file).unwrap();
    cluster.ctl(&["dc", "geo", path.to_str().unwrap()]).expect(0).saying("GeoLite2-City");
    cluster.ctl(&["dc", "locate", "east", "--at", "39.04,-77.49"]).expect(0);
    cluster.ctl(&["dc", "locate", "west", "--at", "45.84,-119.7", "--country", "fr"]).expect(0);
    cluster.ctl(&["dc", "near", "west", "127.0.0.0/8", "192.0.2.128/25"]).expect(0);
    let (east, west) = (cluster.ip("n1"), cluster.ip("n2"));
    let expected = [
        ("192.0.2.0/25", east),
        ("192.0.2.128/25", west),
        ("198.51.100.0/24", west),
        ("203.0.113.0/24", west),
    ];
    for server in servers {
        eventually("the name server locates clients", SOON, || {
            expected.iter().all(|(subnet, address)| addresses(*server, subnet) == [*address])
        });
        eventually("an unknown client gets both data centers", SOON, || {
            addresses(*server, "10.0.0.0/24").len() == 2
        });
    }
}

/// Returns the key as `dig -y` takes it.
fn add_secondary(cluster: &Cluster) -> String {
    let secondary = UdpSocket::bind((cluster.ip("n9"), 0)).unwrap();
    secondary.set_read_timeout(Some(SOON)).unwrap();
    let address = secondary.local_addr().unwrap();
    let add = format!("dns secondary add outside --notify {address} --ns ns.example.net -o name");
    let key = cluster.ctl(&add.split(' ').collect::<Vec<_>>()).expect(0).stdout;
    let mut notify = [0; 512];
    secondary.recv(&mut notify).expect("a NOTIFY");
    assert_eq!((notify[2] >> 3, &notify[12..24]), (4, &b"\x05hello\x04test\0"[..]));
    cluster.ctl(&["dns", "secondary", "ls"]).expect(0).saying("ns.example.net");
    key.trim().to_owned()
}

// test: slice
#[test]
fn clients_reach_the_near_data_center_through_unbound_and_fail_over() {
    if skipped((!Path::new(UNBOUND).exists()).then_some("unbound is not installed")) {
        return;
    }
    let mut cluster = start_cluster();
    let (east, west) = (cluster.ip("n1"), cluster.ip("n2"));
    locate_clients(&cluster, &[east, west]);

    let key = add_secondary(&cluster);
    let mut before = None;
    eventually("both name servers transfer the same zone", SOON, || {
        before = transfer(east, &key);
        before.is_some() && before == transfer(west, &key)
    });
    let (serial, records) = before.unwrap();
    let address_record = |address| format!("hello.test. 5 IN A {address}");
    let outside = "hello.test. 300 IN NS ns.example.net.".to_owned();
    for record in [address_record(east), address_record(west), outside] {
        assert!(records.contains(&record), "{record} is not in {records:?}");
    }

    let resolver = Resolver::start(&cluster, &[east, west]);
    let near = resolver.first_addresses(CLIENTS).into_iter().filter(|it| *it == west).count();
    assert!(near >= 98, "{near} of {CLIENTS} clients reach the near data center");

    let lost_at = Instant::now();
    cluster.kill("n2");
    let has_moved = |clients| {
        let addresses = resolver.first_addresses(clients);
        addresses.len() == clients && !addresses.contains(&west)
    };
    eventually("a client reaches the other data center", FAILOVER, || has_moved(1));
    assert!(has_moved(CLIENTS));
    let took = lost_at.elapsed();
    println!("all clients had left the lost data center after {:.1} s", took.as_secs_f64());
    assert!(took <= FAILOVER, "{took:?}");

    eventually("transfers omit the lost load balancer", SOON, || {
        transfer(east, &key)
            .is_some_and(|(now, records)| now > serial && !records.contains(&address_record(west)))
    });
    eventually("the new name server has the key and the database", SOON, || {
        let n3 = cluster.ip("n3");
        let log = fs::read_to_string(cluster.log("n3")).unwrap();
        transfer(n3, &key).is_some() && log.contains("loaded the geolocation database")
    });
    cluster.ctl(&["dns", "secondary", "rm", "outside"]).expect(0);
    eventually("the removed key is refused", SOON, || transfer(east, &key).is_none());
}
