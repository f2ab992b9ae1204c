//! Apps' domains over HTTPS, with certificates from an authority.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rung_api::{CertificateSource, Certificates};
use rung_proto::Role;
use rung_tests::app::Hello;
use rung_tests::authority::Authority;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http, run};

/// What the certificate is that browsers get from a node; nothing for one that they refuse.
fn shown(cluster: &Cluster, node: &str, root: &Path) -> Option<String> {
    let to = format!("hello.test:443:{}:8443", cluster.ip(node));
    let mut command = Command::new("curl");
    command.args(["-sf", "--connect-to", &to, "--cacert"]).arg(root);
    command.args(["-w", "%{certs}", "-o", "/dev/null", "https://hello.test/"]);
    let said = run(&mut command, Duration::from_secs(20));
    let serial = said.stdout.lines().find(|line| line.starts_with("Serial Number:"));
    serial.map(str::to_owned).filter(|_| said.code == 0)
}

fn certificates(cluster: &Cluster) -> Certificates {
    let listed = cluster.ctl(&["cert", "ls", "-o", "json"]).expect(0);
    serde_json::from_str(&listed.stdout).expect("certificates")
}

// test: slice
#[test]
fn domains_get_certificates_by_themselves_and_every_balancer_shows_them() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let folder = cluster.hello(&Hello::default());
    let manifest = folder.path().join("rung.toml");
    let text = std::fs::read_to_string(&manifest).unwrap();
    std::fs::write(
        &manifest,
        text.replace("[web]", "[web]\nhttps = \"redirect\"")
            .replace("\"hello.test\"", "[\"hello.test\", \"*.shops.test\"]"),
    )
    .unwrap();
    cluster.deploy(&folder).expect(0);
    cluster.wait_healthy("hello", 2);
    let plain = |node: &str| http::get(cluster.http(node), "hello.test", "/x?y=1").unwrap();
    // Nobody is sent to a page that browsers warn of.
    assert_eq!(plain("n1").status, 404);
    assert_eq!(certificates(&cluster).domains[0].source, CertificateSource::SelfSigned);

    let authority = Authority::start(cluster.dir(), cluster.ip("n1"), 8080);
    let url = authority.url();
    cluster.ctl(&["cert", "auto", "--authority", &url, "--ca", &authority.own()]).expect(0);
    eventually("there is a certificate", SOON, || {
        certificates(&cluster).domains[0].source == CertificateSource::Automatic
    });
    let root = authority.root();
    let with_role = |role| {
        let nodes = cluster.status().nodes.into_iter();
        nodes.filter(|node| node.roles.contains(&role)).map(|node| node.name).collect::<Vec<_>>()
    };
    let balancers = with_role(Role::Lb);
    assert_eq!(balancers.len(), 2);
    for node in &balancers {
        eventually("it is shown", SOON, || shown(&cluster, node, &root).is_some());
        let answer = plain(node);
        assert_eq!(answer.status, 308);
        assert!(answer.head.contains("location: https://hello.test/x?y=1\r\n"), "{}", answer.head);
    }

    // The same certificate covers `www.`.
    let mut command = Command::new("curl");
    command.args(["-sf", "--connect-to", &format!("www.hello.test:443:{}:8443", cluster.ip("n1"))]);
    command.arg("--cacert").arg(&root).args(["-w", "%{certs}", "https://www.hello.test/up"]);
    let serial = shown(&cluster, "n1", &root).expect("a certificate");
    assert!(run(&mut command, SOON).stdout.contains(&serial));

    // One for all names of a domain is proved by the name servers.
    eventually("a name of the other domain has one", SOON, || {
        let to = format!("x.shops.test:443:{}:8443", cluster.ip("n1"));
        let mut command = Command::new("curl");
        command.args(["-sf", "--connect-to", &to, "--cacert"]).arg(&root);
        run(command.arg("https://x.shops.test/up"), SOON).code == 0
    });

    // A renewed one has another number, also after a start and on a new balancer.
    let first = shown(&cluster, "n1", &root);
    cluster.ctl(&["cert", "auto", "--off"]).expect(0);
    cluster.ctl(&["cert", "auto", "--authority", &url, "--ca", &authority.own()]).expect(0);
    cluster.ctl(&["cert", "renew", "hello.test"]).expect(0);
    let log = std::fs::read_to_string(cluster.dir().join("authority/log")).unwrap();
    assert_eq!(log.matches(" accounts in memory").count(), 1, "the account was replaced");
    eventually("the new one is shown", SOON, || {
        shown(&cluster, "n1", &root).is_some_and(|now| Some(&now) != first.as_ref())
    });
    let renewed = shown(&cluster, "n1", &root);
    let third =
        ["n1", "n2", "n3"].into_iter().find(|node| !balancers.contains(&(*node).to_owned()));
    let third = third.expect("a node that does not balance");
    cluster.ctl(&["role", "add", third, "lb"]).expect(0);
    eventually("a new balancer shows it", SOON, || shown(&cluster, third, &root) == renewed);

    drop(authority);
    cluster.ctl(&["cert", "renew", "hello.test"]).expect(1).saying("cannot reach the CA");
    cluster.ctl(&["doctor"]).saying("cannot obtain a certificate for hello.test");
    assert_eq!(shown(&cluster, "n1", &root), renewed);
    cluster.ctl(&["cert", "renew", "other.test"]).expect(5);
    cluster.ctl(&["cert", "rm", "hello.test"]).expect(0);
    eventually("it is gone", SOON, || shown(&cluster, "n1", &root).is_none());
}

// test: slice
#[test]
fn a_certificate_of_ones_own_is_shown_for_all_its_names() {
    let mut cluster = Cluster::builder().nodes(1).start();
    cluster.deploy_hello(&Hello { instances: 1, ..Hello::default() });
    let names = ["hello.test".to_owned(), "*.hello.test".to_owned()];
    let made = rcgen::generate_simple_self_signed(names).unwrap();
    let other = rcgen::generate_simple_self_signed(["hello.test".to_owned()]).unwrap();
    let file = |name: &str, text: String| {
        let path = cluster.dir().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    // As an editor on Windows saves it.
    let chain = format!("\u{feff}{}", made.cert.pem().replace('\n', "\r\n"));
    let (chain, key) = (file("own.crt", chain), file("own.key", made.signing_key.serialize_pem()));
    let wrong = file("wrong.key", other.signing_key.serialize_pem());
    cluster.ctl(&["cert", "add", &chain, &wrong]).expect(2).saying("another certificate");
    let mut params = rcgen::CertificateParams::new(["hello.test".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let expired = file("expired.crt", params.self_signed(&made.signing_key).unwrap().pem());
    cluster.ctl(&["cert", "add", &expired, &key]).expect(2).saying("expired");
    cluster.ctl(&["cert", "add", &key, &chain]).expect(0);
    let root = std::path::PathBuf::from(file("root.crt", made.cert.pem()));
    eventually("it is shown", SOON, || shown(&cluster, "n1", &root).is_some());
    let listed = certificates(&cluster);
    assert_eq!(listed.domains[0].source, CertificateSource::Added);

    // A renewal in DER with its names in another order, while `tls/` has a mismatched pair.
    let tls = cluster.data("n1").join("tls");
    std::fs::create_dir_all(&tls).unwrap();
    std::fs::copy(&chain, tls.join("bad.test.crt")).unwrap();
    std::fs::copy(&wrong, tls.join("bad.test.key")).unwrap();
    let names = ["www.hello.test".to_owned(), "hello.test".to_owned()];
    let renewed = rcgen::generate_simple_self_signed(names).unwrap();
    let der = cluster.dir().join("renewed.der");
    std::fs::write(&der, [renewed.cert.der(), renewed.signing_key.serialized_der()].concat())
        .unwrap();
    cluster.ctl(&["cert", "add", der.to_str().unwrap()]).expect(0);
    let root = std::path::PathBuf::from(file("renewed.crt", renewed.cert.pem()));
    eventually("the renewed one is shown", SOON, || shown(&cluster, "n1", &root).is_some());
    eventually("doctor names the pair", SOON, || {
        cluster.ctl(&["doctor"]).stdout.contains("bad.test.crt")
    });
    cluster.kill("n1");
    cluster.restart("n1");
    eventually("it is shown after a start", SOON, || shown(&cluster, "n1", &root).is_some());
}
