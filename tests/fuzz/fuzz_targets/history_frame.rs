//! The history of metrics: frames from peers, damaged files, and Prometheus pages.
#![no_main]

use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use rung_api::HistoryQuery;
use rung_proto::NodeId;
use rung_series::{Cluster, Frame, MAX_FRAME_BYTES, SAMPLE_MS, Sampler, Store, metric_names};

fn query_everything(store: &mut Store, now_ms: u64) {
    let query =
        HistoryQuery { metrics: metric_names().map(str::to_owned).collect(), ..Default::default() };
    store.maintain(now_ms, true);
    store.query(&query, &Cluster::default(), now_ms).unwrap();
}

fuzz_target!(|data: &[u8]| {
    if let Ok(page) = std::str::from_utf8(data) {
        let mut sampler = Sampler::new(NodeId(1), "n1");
        for step in 1..4 {
            let page = if step == 1 { "" } else { page };
            let now_ms = step * SAMPLE_MS;
            for frame in sampler.sample(page, now_ms, Duration::from_millis(now_ms)) {
                Frame::decode(&frame.encode()).unwrap();
            }
        }
    }
    let decoded = Frame::decode(data);
    if let Ok(frame) = &decoded {
        let encoded = frame.encode();
        assert!(encoded.len() <= MAX_FRAME_BYTES);
        assert_eq!(Frame::decode(&encoded).unwrap().header, frame.header);
    } else if !data.starts_with(b"RH") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("hour-0000000000000001-0"), data).unwrap();
    let mut store = Store::open(directory.path(), 1 << 20);
    let now_ms = decoded.as_ref().map_or(0, |frame| frame.header.start_ms) + 12 * SAMPLE_MS;
    assert_eq!(store.insert(data, now_ms).is_ok(), decoded.is_ok());
    query_everything(&mut store, now_ms);
});
