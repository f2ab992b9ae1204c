//! Drivers get the same results before and after their database is sharded. This needs Citus.

use std::fs;
use std::time::Duration;

use rung_tests::clients::client;
use rung_tests::{Cluster, run};

const TIMEOUT: Duration = Duration::from_secs(300);
const MANIFEST: &str = "name = 'shop'\n[cron.idle]\nschedule = '@yearly'\ncommand = 'true'\n\
                        [db]\nengine = 'postgres'\nreplicas = 0\n";

// test: citus
#[test]
fn batches_settings_and_errors_are_those_of_one_server() {
    let cluster = Cluster::builder().nodes(1).start();
    let ctl =
        |arguments: &[&str]| run(&mut cluster.ctl_command("n1", arguments), TIMEOUT).expect(0);
    let app = cluster.dir().join("shop");
    fs::create_dir(&app).unwrap();
    let deploy = |pool: &str| {
        fs::write(app.join("rung.toml"), format!("{MANIFEST}{pool}")).unwrap();
        ctl(&["deploy", app.to_str().unwrap()]);
    };
    deploy("");
    let url = cluster.url("n1", "shop");
    let step = |name: &str| {
        run(client("sharded_sessions.py").args([&url, name]), TIMEOUT).expect(0).stdout
    };
    step("create");
    let (expected, deadlocks) = (step("run"), step("deadlock"));
    ctl(&["shard", "enable", "shop"]);
    step("distribute");
    ctl(&["shard", "split", "shop"]);
    assert_eq!(step("deadlock"), deadlocks);
    assert!(!fs::read_to_string(cluster.log("n1")).unwrap().contains("ERROR:"));
    for pool in ["", "pool = 'transaction'\npool_size = 1"] {
        deploy(pool);
        let actual = step("run");
        let differences =
            Vec::from_iter(actual.lines().zip(expected.lines()).filter(|it| it.0 != it.1));
        assert!(actual == expected, "{pool}: {differences:#?}");
    }
}
