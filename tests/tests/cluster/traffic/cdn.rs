//! Edges and balancers that keep responses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rung_api::CdnStored;
use rung_proto::Role;
use rung_tests::app::{AppFolder, Hello};
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http, run};

mod sites;
mod without_cdn;

/// A purge reaches every edge within this, the time of `ctl` included, on a busy machine.
const PURGED: Duration = Duration::from_secs(10);

/// The site, whose manifest has one section more.
fn deploy(cluster: &mut Cluster) -> AppFolder {
    let folder = cluster.hello(&Hello::default());
    let manifest = folder.path().join("rung.toml");
    let text = std::fs::read_to_string(&manifest).unwrap();
    std::fs::write(&manifest, text.replace("[env]", "[cdn]\n\n[env]")).unwrap();
    cluster.deploy(&folder).expect(0);
    cluster.wait_healthy("hello", 2);
    folder
}

/// What the cache has to do with a page on a port of a node.
fn status(cluster: &Cluster, node: &str, port: u16, path: &str) -> String {
    let address = (cluster.ip(node), port).into();
    let Ok(answer) = http::get(address, "hello.test", path) else { return "closed".to_owned() };
    let status = answer.head.lines().find_map(|line| line.strip_prefix("cache-status: rung; "));
    format!("{} {}", answer.status, status.unwrap_or("-").split(';').next().unwrap_or_default())
}

// test: slice
#[test]
fn what_apps_allow_is_kept_until_it_is_purged_everywhere() {
    let mut cluster = Cluster::builder().nodes(3).start();
    deploy(&mut cluster);
    cluster.ctl(&["scale", "cdn", "2"]).expect(0);
    let with = |role| {
        let nodes = cluster.status().nodes.into_iter();
        nodes.filter(|node| node.roles.contains(&role)).map(|node| node.name).collect::<Vec<_>>()
    };
    let balancers = with(Role::Lb).into_iter().map(|node| (node, 8080));
    let edges = with(Role::Cdn).into_iter().map(|node| (node, 8081));
    let ports: Vec<(String, u16)> = balancers.chain(edges).collect();
    assert_eq!(ports.len(), 4);
    let page = "/bytes?n=100000&age=600";
    let kept_everywhere = |cluster: &Cluster| {
        for (node, port) in &ports {
            eventually("it is kept", SOON, || status(cluster, node, *port, page) == "200 hit");
        }
    };
    kept_everywhere(&cluster);
    let (node, port) = &ports[0];
    assert_eq!(status(&cluster, node, *port, "/bytes?n=5"), "200 fwd=uri-miss");

    let top = cluster.ctl(&["cdn", "top", "-o", "json"]).expect(0);
    let stored: CdnStored = serde_json::from_str(&top.stdout).unwrap();
    assert_eq!(stored.nodes.len(), 3);
    let asset = stored.assets.iter().find(|asset| asset.url.contains(page)).expect("the page");
    assert!(asset.saved >= 100_000 && asset.fetched >= 100_000, "{asset:?}");

    let url = format!("http://hello.test{page}");
    let begun = Instant::now();
    cluster.ctl(&["cdn", "purge", &url]).expect(0);
    println!("a purge took {:?}", begun.elapsed());
    assert!(begun.elapsed() < PURGED);
    // Both ports of a node give out of one cache, which the first request fills again.
    let first: BTreeMap<&str, u16> = ports.iter().map(|(node, port)| (&**node, *port)).collect();
    for (node, port) in first {
        assert_ne!(status(&cluster, node, port, page), "200 hit", "{node}:{port}");
    }

    // An edge that was away for the purge does it when it is back.
    kept_everywhere(&cluster);
    let away = ports.iter().map(|(node, _)| node).find(|node| *node != "n1").expect("two").clone();
    let pid = cluster.pid(&away);
    rung_tests::process::signal(pid, "STOP");
    cluster.ctl(&["cdn", "purge", "--app", "hello", "--timeout", "60s"]).expect(0);
    rung_tests::process::signal(pid, "CONT");
    let purged = || {
        let own: CdnStored =
            serde_json::from_str(&cluster.ctl_of(&away, &["cdn", "top", "-o", "json"]).stdout)
                .unwrap_or_default();
        own.nodes.iter().any(|node| node.node == away)
            && !own.assets.iter().any(|asset| asset.url.contains(page))
    };
    eventually("the edge that was away has forgotten it", SOON, purged);
    cluster.ctl(&["cdn", "purge", "--app", "nothing"]).expect(5);
    sites::an_edge_serves_a_site_through_its_deploys(&cluster);
    cached_responses_survive_a_restart_unless_purged_meanwhile(&mut cluster, &away);
}

fn cached_responses_survive_a_restart_unless_purged_meanwhile(cluster: &mut Cluster, node: &str) {
    let serves = |cluster: &Cluster| status(cluster, node, 8081, "/bytes?n=5").starts_with("200 ");
    // A pinned role does not move while its node is down.
    eventually("it is an edge", SOON, || cluster.ctl(&["role", "add", node, "cdn"]).code == 0);
    eventually("it serves", SOON, || serves(cluster));
    let [stays, purged] = ["/bytes?n=200000&age=600", "/bytes?n=300000&age=600"];
    for path in [stays, purged] {
        assert_eq!(status(cluster, node, 8081, path), "200 fwd=uri-miss");
    }
    eventually("both are on disk", SOON, || {
        let files = std::fs::read_dir(cluster.data(node).join("cdn")).unwrap().flatten();
        let complete = files.filter(|file| file.path().extension().is_none());
        complete.filter(|file| file.metadata().is_ok_and(|it| it.len() > 200_000)).count() == 2
    });
    cluster.kill(node);
    let url = format!("http://hello.test{purged}");
    cluster.ctl(&["cdn", "purge", &url, "--timeout", "60s"]).expect(0);
    cluster.restart(node);
    // Without a request, which could cache it again.
    eventually("the node has applied the purge to its files", SOON, || {
        let top = cluster.ctl_of(node, &["cdn", "top", "-o", "json"]).stdout;
        let assets = serde_json::from_str::<CdnStored>(&top).unwrap_or_default().assets;
        let has = |path: &str| assets.iter().any(|asset| asset.url.ends_with(path));
        has(stays) && !has(purged)
    });
    eventually("it serves again", SOON, || serves(cluster));
    assert_eq!(status(cluster, node, 8081, stays), "200 hit");
}

/// The edges that a name server knows.
fn edges(server: IpAddr) -> Vec<SocketAddr> {
    let mut dig = Command::new("dig");
    dig.args([&format!("@{server}"), "-p", "5300", "+tries=1", "+time=1", "+short"]);
    let said = run(dig.args(["cdn.hello.test", "A"]), Duration::from_secs(10));
    let found = said.stdout.lines().filter_map(|line| line.parse::<IpAddr>().ok());
    found.map(|address| (address, 8081).into()).collect()
}

/// A page from an edge, as a browser asks: the next address if one does not answer.
fn look(servers: &[IpAddr], path: &str) -> Result<(), String> {
    let mut why = "the site has no edge".to_owned();
    for edge in
        servers.iter().map(|server| edges(*server)).find(|found| !found.is_empty()).iter().flatten()
    {
        match http::get(*edge, "hello.test", path) {
            Ok(answer) if answer.status == 200 => return Ok(()),
            Ok(answer) => return Err(answer.head),
            Err(error) => why = format!("{edge}: {error}"),
        }
    }
    Err(why)
}

// test: slice
#[test]
fn nobody_who_looks_up_an_edge_notices_that_others_die() {
    let mut cluster = Cluster::builder().nodes(5).alone().start();
    deploy(&mut cluster);
    cluster.ctl(&["scale", "cdn", "3"]).expect(0);
    let nodes = cluster.status().nodes;
    let has = |role| nodes.iter().filter(move |node| node.roles.contains(&role));
    let servers: Vec<IpAddr> = has(Role::Dns).map(|node| cluster.ip(&node.name).into()).collect();
    // One name server stays.
    let mut victims_first: Vec<_> = has(Role::Cdn).collect();
    victims_first.sort_by_key(|node| node.roles.contains(&Role::Dns));
    let victims: Vec<String> = victims_first[..2].iter().map(|node| node.name.clone()).collect();
    eventually("the name servers know three edges", SOON, || {
        servers.iter().all(|server| edges(*server).len() == 3)
    });
    let (seen, ends) = (AtomicU64::new(0), AtomicBool::new(false));
    let look_on = || {
        let goal = seen.load(Ordering::Relaxed) + 50;
        eventually("more pages are seen", SOON, || seen.load(Ordering::Relaxed) >= goal);
    };
    let failures = std::thread::scope(|scope| {
        let visitors: Vec<_> = (0..3)
            .map(|visitor| {
                let (servers, seen, ends) = (&servers, &seen, &ends);
                scope.spawn(move || {
                    let mut failures = Vec::new();
                    while !ends.load(Ordering::Relaxed) {
                        let number = seen.fetch_add(1, Ordering::Relaxed);
                        // Some were seen before, and some were not.
                        let path = format!("/bytes?n={}&age=600", number % 50 + visitor * 25);
                        failures.extend(look(servers, &path).err());
                    }
                    failures
                })
            })
            .collect();
        look_on();
        for victim in &victims {
            cluster.kill(victim);
            look_on();
        }
        ends.store(true, Ordering::Relaxed);
        let failures = visitors.into_iter().map(|visitor| visitor.join().unwrap());
        failures.flatten().collect::<Vec<String>>()
    });
    println!("{} pages while two edges died", seen.into_inner());
    assert_eq!(failures, Vec::<String>::new());
}
