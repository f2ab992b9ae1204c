//! The actors of idle stores do not poll.

use rung_api::Top;
use rung_tests::app::Hello;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, eventually, until};

/// The messages handled by the host sampler, which gets one every 5 s, and by the stores' actors.
fn handled(cluster: &Cluster) -> (u64, Vec<u64>) {
    let run = cluster.ctl(&["top", "-o", "json"]);
    let top: Top = serde_json::from_str(&run.stdout).expect("JSON");
    let counts = |prefix: &'static str| {
        top.nodes[0]
            .actors
            .iter()
            .filter(move |it| it.name.starts_with(prefix))
            .map(|it| it.handled)
    };
    let stores =
        ["replica:", "scrubber", "compactor", "bucket:", "broker:"].into_iter().flat_map(counts);
    (counts("host").sum(), stores.collect())
}

// test: slice, slow
#[test]
fn the_actors_of_idle_stores_handle_few_messages() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let app = cluster.hello(&Hello { instances: 1, ..Hello::default() });
    let path = app.path().join("rung.toml");
    let manifest = std::fs::read_to_string(&path).expect("the manifest");
    let stores = ["", "[db]", "engine = 'embedded'", "[queue]", "[files]", "[redis]"];
    std::fs::write(path, manifest + &stores.join("\n")).expect("the manifest");
    cluster.deploy(&app).expect(0);
    eventually("each actor handles at most four messages in over 5 s", SOON, || {
        let (start, before) = handled(&cluster);
        let (_, after) =
            until("two samples", SOON, || Some(handled(&cluster)).filter(|it| it.0 >= start + 2));
        before.len() == 14 && before.iter().zip(after).all(|(before, after)| after <= before + 4)
    });
}
