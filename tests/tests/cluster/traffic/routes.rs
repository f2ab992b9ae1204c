//! Which requests an app gets: by its domains, its paths and its limits.

use std::cell::Cell;
use std::process::Command;

use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http, run};

// test: slice
#[test]
fn apps_share_a_domain_by_paths_and_limit_their_clients() {
    let mut cluster = Cluster::builder().alone().start();
    cluster.deploy_hello(&Hello { instances: 1, ..Hello::default() });
    let api = cluster.hello(&Hello { name: "api", instances: 1, ..Hello::default() });
    let manifest = api.path().join("rung.toml");
    let text = std::fs::read_to_string(&manifest).expect("the manifest");
    let shares = text.replace("\"api.test\"", "[\"api.test\", \"hello.test\", \"*.shops.test\"]");
    std::fs::write(&manifest, &shares).expect("the manifest");
    cluster.deploy(&api).expect(5).saying("hello.test belongs to the app hello");
    let said = "[web]\npath = \"/bytes\"\nrate = \"50/h\"\nsticky = true";
    std::fs::write(&manifest, shares.replace("[web]", said)).expect("the manifest");
    cluster.deploy(&api).expect(0);

    let address = cluster.http("n1");
    let get = |host: &str, path: &str| http::get(address, host, path).expect("an answer");
    for host in ["api.test", "hello.test", "x.shops.test"] {
        eventually("the new app answers", SOON, || {
            get(host, "/bytes?n=1").head.contains("rung_instance=")
        });
    }
    let own = get("hello.test", "/up");
    assert!(own.status == 200 && !own.head.contains("rung_instance="), "{}", own.head);
    assert_eq!(get("api.test", "/up").status, 404, "that path is nobody's there");
    eventually("it has had enough", SOON, || get("hello.test", "/bytes?n=1").status == 429);
    assert_eq!(get("x.shops.test", "/bytes?n=1").status, 429);
    assert_eq!(get("hello.test", "/up").status, 200, "the other app has no limit");

    std::fs::write(api.path().join("down.html"), "back soon").expect("the page");
    let keys = "[web]\npath = \"/bytes\"\nrate = \"50/h\"\ntrusted_proxies = [\"127.0.0.0/8\"]\n\
                error_pages = { 503 = \"down.html\" }";
    std::fs::write(&manifest, shares.replace("[web]", keys)).expect("the manifest");
    cluster.ctl(&["app", "maintenance", "api", "on"]).expect(0);
    cluster.deploy(&api).expect(0);
    maintenance_survives_a_deploy_and_visitors_have_their_own_limit(&cluster);
}

/// The test's own address has used up the rate limit of the app `api`.
fn maintenance_survives_a_deploy_and_visitors_have_their_own_limit(cluster: &Cluster) {
    let url = format!("http://{}/bytes?n=1", cluster.http("n1"));
    let visitors = Cell::new(0_u16);
    let visit = || {
        let [high, low] = visitors.replace(visitors.get() + 1).to_be_bytes();
        let visitor = format!("X-Forwarded-For: 10.0.{high}.{low}");
        let mut curl = Command::new("curl");
        curl.args(["-s", "-w", " %{http_code}", "-H", "Host: api.test", "-H", &visitor, &url]);
        run(&mut curl, SOON).stdout
    };
    eventually("the maintenance page is served", SOON, || visit() == "back soon 503");
    assert!(cluster.app("api").maintenance);
    assert_eq!(cluster.healthy("api").len(), 1);
    cluster.ctl(&["app", "show", "api"]).expect(0).saying("MAINTENANCE");
    cluster.ctl(&["app", "maintenance", "api", "off"]).expect(0);
    eventually("the app responds again", SOON, || visit().ends_with(" 200"));
}
