//! Numbers that apps have their databases count: users, those who come back, revenue.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, http, run};
use serde_json::{Value, json};

/// As the page on apps has them.
const METRICS: &str = r#"
[metrics]
daily_users = "SELECT count(DISTINCT user_id) FROM visits WHERE at >= now() - interval '1 day'"
retention = """
SELECT avg(CASE WHEN EXISTS (
    SELECT 1 FROM visits WHERE user_id = users.id AND at >= now() - interval '7 days'
) THEN 1.0 ELSE 0 END)
FROM users WHERE created_at BETWEEN now() - interval '14 days' AND now() - interval '7 days'"""
revenue = "SELECT plan, sum(amount) FROM payments GROUP BY plan ORDER BY plan"
"#;

/// Eight users signed up ten days ago. Six of them came this week, three of these today. A ninth
/// one is new, and came twice today.
const ROWS: &str = "
CREATE TABLE users (id int PRIMARY KEY, created_at timestamptz NOT NULL);
CREATE TABLE visits (user_id int NOT NULL, at timestamptz NOT NULL);
CREATE TABLE payments (plan text NOT NULL, amount numeric(10,2) NOT NULL);
INSERT INTO users SELECT n, now() - interval '10 days' FROM generate_series(1, 8) AS n;
INSERT INTO users VALUES (9, now());
INSERT INTO visits SELECT id, created_at FROM users;
INSERT INTO visits SELECT n, now() - interval '3 days' FROM generate_series(1, 6) AS n;
INSERT INTO visits SELECT n, now() - interval '1 hour' FROM generate_series(1, 3) AS n;
INSERT INTO visits VALUES (9, now());
INSERT INTO payments VALUES ('pro', 19.90), ('team', 99), ('pro', 19.90), ('pro', 0.20);";

fn deploy(cluster: &mut Cluster, name: &'static str, engine: &str, metrics: &str) {
    let folder = cluster.hello(&Hello { name, instances: 1, ..Hello::default() });
    let manifest = folder.path().join("rung.toml");
    let text = std::fs::read_to_string(&manifest).expect("the manifest");
    let text = format!("{text}\n[db]\nengine = {engine:?}\nreplicas = 1\n{metrics}");
    std::fs::write(&manifest, text).expect("the manifest");
    cluster.deploy(&folder).expect(0);
}

/// What the nodes tell Prometheus of apps.
fn exported(cluster: &Cluster) -> Vec<String> {
    let pages = cluster.running().into_iter().map(|node| {
        let admin = SocketAddr::from((cluster.ip(&node), 7401));
        let open = http::get(admin, &admin.to_string(), "/metrics").expect("metrics").text();
        assert!(!open.contains("rung_app_metric{"), "results are served without a login");
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "http://node/metrics", "--unix-socket"]);
        run(curl.arg(cluster.data(&node).join("admin.sock")), SOON).expect(0).stdout
    });
    let lines = pages.flat_map(|page| page.lines().map(str::to_owned).collect::<Vec<_>>());
    lines.filter(|line| line.starts_with("rung_app_metric")).collect()
}

// test: slice
#[test]
fn an_expensive_metric_is_collected_less_often_and_reported() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let metrics = "[metrics]\ncheap = 'SELECT 1'\ndear = 'SELECT count(*) FROM pg_sleep(3)'";
    deploy(&mut cluster, "shop", "postgres", metrics);
    let is_slowed = || cluster.ctl(&["events"]).stdout.contains("dear of shop is now collected");
    eventually("the second run has slowed it down", Duration::from_secs(240), is_slowed);
    eventually("its interval is exported", SOON, || exported(&cluster).len() >= 4);
    let expected = [
        r#"rung_app_metric{app="shop",metric="cheap"} 1"#,
        r#"rung_app_metric{app="shop",metric="dear"} 1"#,
        r#"rung_app_metrics_failed{app="shop"} 0"#,
    ];
    let lines = exported(&cluster);
    assert_eq!(lines[..3], expected);
    let interval = r#"rung_app_metric_interval_seconds{app="shop",metric="dear"} "#;
    let seconds = lines[3].strip_prefix(interval).and_then(|it| it.parse::<u32>().ok());
    assert!(seconds >= Some(300), "{lines:#?}");
}

// test: slice
#[test]
fn users_retention_and_revenue_are_what_the_rows_say() {
    let mut cluster = Cluster::builder().nodes(3).start();
    for (app, engine) in [("shop", "embedded"), ("books", "postgres")] {
        deploy(&mut cluster, app, engine, METRICS);
        cluster.ctl(&["app", "metrics", app]).expect(1).saying("visits");
        let url = cluster.ctl(&["db", "url", app]).expect(0).stdout;
        let options = ["-X", "-v", "ON_ERROR_STOP=1", "-c", ROWS, url.trim()];
        run(Command::new("psql").args(options), SOON).expect(0);
        let expected: [&[&str]; 4] = [
            &["daily_users", "-", "4"],
            &["retention", "-", "0.75"],
            &["revenue", "plan=pro", "40"],
            &["revenue", "plan=team", "99"],
        ];
        // The copy that n2 asks may get the rows a moment later.
        eventually("n2 tells what the rows say", SOON, || {
            let shown = cluster.ctl_of("n2", &["app", "metrics", app]).stdout;
            let rows =
                shown.lines().skip(1).map(|line| line.split_whitespace().collect::<Vec<_>>());
            let is_right = rows.eq(expected.iter().map(|row| row.to_vec()));
            if !is_right {
                println!("{shown}");
            }
            is_right
        });
    }
    let told = cluster.ctl_of("n2", &["app", "metrics", "shop", "-o", "json"]).expect(0).json();
    let users: Value = json!({ "name": "daily_users", "values": [{ "value": 4.0 }] });
    assert_eq!(told[0], users);

    // A deploy with other metrics has them asked for at once, by one node alone.
    deploy(
        &mut cluster,
        "shop",
        "embedded",
        "[metrics]\npayments = \"SELECT count(*) FROM payments\"",
    );
    let payments = "rung_app_metric{app=\"shop\",metric=\"payments\"} 4";
    eventually("Prometheus is told", SOON, || exported(&cluster).iter().any(|one| one == payments));
    let all = exported(&cluster);
    assert_eq!(all.iter().filter(|line| *line == payments).count(), 1, "{all:#?}");
    assert!(all.iter().any(|line| line.contains("plan=\"team\"} 99")), "{all:#?}");

    // What writes is refused, and what fails says why.
    deploy(
        &mut cluster,
        "shop",
        "embedded",
        "[metrics]\ngone = \"DELETE FROM payments RETURNING 1\"",
    );
    cluster.ctl(&["app", "metrics", "shop"]).expect(1).saying("read-only");
    cluster.ctl(&["app", "metrics", "nobody"]).expect(5).saying("there is no app");
}
