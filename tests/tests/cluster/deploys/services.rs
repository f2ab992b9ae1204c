//! Private services, staging apps and previews.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};

use rung_tests::cluster::SOON;
use rung_tests::{Cluster, Run, eventually, http, until};

const HTTP: &str = "command = 'exec python3 -m http.server -b $HOST $PORT'\nhealth = '/'";
/// Speaks first, as MariaDB does, and echoes the client's bytes after a half-close.
const ECHO: &str = r#"
import os, socketserver
class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(os.environ["RUNG_NODE"].encode())
        self.wfile.write(self.rfile.read())
socketserver.ThreadingTCPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"#;

fn deploy(cluster: &mut Cluster, name: &str, manifest: &str, options: &str) -> Run {
    let folder = cluster.new_folder();
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("rung.toml"), format!("name = '{name}'\n{manifest}")).unwrap();
    fs::write(folder.join("index.html"), name).unwrap();
    fs::write(folder.join("echo.py"), ECHO).unwrap();
    let arguments =
        ["deploy", folder.to_str().unwrap()].into_iter().chain(options.split_whitespace());
    cluster.ctl(&arguments.collect::<Vec<_>>())
}

/// Deploys a site that calls `service` and publishes the URL that it got.
fn deploy_shop(cluster: &mut Cluster, service: &str) -> Run {
    let web = HTTP.replace("exec", "printf %s $URL >url; exec");
    deploy(
        cluster,
        "shop",
        &format!("domain = 'shop.test'\n[web]\n{web}\n[services]\nURL = '{service}'"),
        "",
    )
}

fn address(cluster: &Cluster, scheme: &str) -> SocketAddr {
    until("shop publishes its URL", SOON, || {
        let url = http::get(cluster.http("n1"), "shop.test", "/url").ok()?.text();
        url.strip_prefix(scheme)?.parse().ok()
    })
}

/// Returns the name of the node that echoed the message.
fn echo(address: SocketAddr, message: &str) -> io::Result<String> {
    let (mut stream, mut node, mut echoed) = (TcpStream::connect(address)?, [0; 2], String::new());
    stream.set_read_timeout(Some(SOON))?;
    stream.write_all(message.as_bytes())?;
    stream.read_exact(&mut node)?;
    stream.shutdown(Shutdown::Write)?;
    stream.read_to_string(&mut echoed)?;
    assert!(echoed == message, "{} of {} bytes", echoed.len(), message.len());
    Ok(String::from_utf8_lossy(&node).into_owned())
}

/// Repeats `request` while every instance of the app is replaced.
fn during_rollout(cluster: &Cluster, app: &str, request: impl Fn()) {
    let mut command = cluster.ctl_command("n1", &["env", "set", app, "A=1"]);
    let rollout = std::thread::spawn(move || rung_tests::run(&mut command, SOON * 4));
    while !rollout.is_finished() {
        request();
    }
    rollout.join().unwrap().expect(0);
}

// test: slice
#[test]
fn a_private_service_has_no_public_route_and_an_address_that_the_node_holds() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let get = |address| http::get(address, "billing", "/");
    deploy_shop(&mut cluster, "billing").expect(5).saying("no private service billing");
    deploy(&mut cluster, "billing", &format!("[web]\n{HTTP}\nprivate = true"), "").expect(0);
    assert_eq!(get(cluster.http("n1")).unwrap().status, 404);
    deploy_shop(&mut cluster, "billing").expect(0);
    let first = address(&cluster, "http://");
    assert_eq!(get(first).unwrap().text(), "billing");
    let public = format!("domain = 'billing.test'\n[web]\n{HTTP}");
    deploy(&mut cluster, "billing", &public, "").saying("must remain a private");

    cluster.ctl(&["app", "rm", "shop"]).expect(0);
    let _other_program = until("the port is released", SOON, || TcpListener::bind(first).ok());
    deploy_shop(&mut cluster, "billing").expect(0);
    let second = address(&cluster, "http://");
    assert_ne!(first, second);
    assert_eq!(get(second).unwrap().text(), "billing");

    cluster.ctl(&["app", "rm", "billing"]).expect(0);
    eventually("connections are reset", SOON, || get(second).is_err());
    assert!(TcpListener::bind(second).is_err());
    cluster.ctl(&["doctor"]).saying("shop calls the private service");
}

// test: slice
#[test]
fn services_are_balanced_across_nodes_and_replaced_without_errors() {
    let mut cluster = Cluster::builder().nodes(2).dcs(&["east"]).start();
    let private = "[web]\nprivate = true\ninstances = 2";
    let tcp = format!("{private}\nprotocol = 'tcp'\ncommand = 'exec python3 echo.py'");
    deploy(&mut cluster, "echo", &format!("{tcp}\nbalance = 'round-robin'"), "").expect(0);
    deploy_shop(&mut cluster, "echo").expect(0);
    let (service, large) = (address(&cluster, "tcp://"), "0123456".repeat(100_000));
    for (node, message) in [("n1", ""), ("n2", ""), ("n1", large.as_str()), ("n2", large.as_str())]
    {
        eventually("the node responds", SOON, || echo(service, message).unwrap() == node);
    }
    during_rollout(&cluster, "echo", || drop(echo(service, "hello").unwrap()));

    deploy(&mut cluster, "billing", &format!("{private}\n{HTTP}"), "").expect(0);
    deploy_shop(&mut cluster, "billing").expect(0);
    let service = address(&cluster, "http://");
    during_rollout(&cluster, "billing", || {
        assert_eq!(http::get(service, "billing", "/").unwrap().text(), "billing");
    });
}

// test: slice
#[test]
fn a_preview_has_its_own_data_and_is_removed_with_it() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let shop = format!("domain = 'shop.test'\n[web]\n{HTTP}\n[db]");
    let preview = |time: &str| format!("--as pr --domain pr.test --expires {time}");
    deploy(&mut cluster, "shop", &shop, "").expect(0);
    deploy(&mut cluster, "shop", &shop, "--expires 1s").saying("cannot become a preview");
    let broken = format!("{shop}\n[release]\ncommand = 'false'");
    deploy(&mut cluster, "shop", &broken, &preview("7d")).saying("release command");
    deploy(&mut cluster, "shop", &shop, &preview("7d")).expect(0);
    assert_eq!(http::get(cluster.http("n1"), "pr.test", "/").unwrap().text(), "shop");
    assert!(cluster.app("pr").expires_ms.is_some() && cluster.status().db.len() == 2);
    deploy(&mut cluster, "shop", &shop, &preview("1s")).expect(0);
    eventually("the preview's database is removed", SOON, || cluster.status().db.len() == 1);
    let status = cluster.status();
    assert!(status.apps.len() == 1 && status.apps[0].name == "shop", "{status:?}");
    assert_eq!(status.db[0].database, "shop");
}
