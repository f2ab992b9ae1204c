//! Lines of access logs, and the conditions of a search.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rung_api::LogSearch;
use rung_logs::{Filter, Format, LogFiles, mask_query};

fuzz_target!(|bytes: &[u8]| {
    let text = String::from_utf8_lossy(bytes).into_owned();
    let masked = mask_query(&text);
    assert_eq!(mask_query(&masked), masked);
    let search = LogSearch { requests: true, ..LogSearch::default() };
    let _ = Filter::new(&LogSearch { status: Some(text), ..search.clone() });
    let (node, source, paths) = Default::default();
    let log = LogFiles { node, source, paths, format: Format::Access };
    let filter = Filter::new(&search).expect("a search without conditions");
    if let Some(request) = log.matching(bytes, &filter).and_then(|line| line.request) {
        assert_eq!(mask_query(&request.path), request.path);
    }
});
