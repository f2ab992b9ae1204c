//! An app's response to the release check.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let text = String::from_utf8_lossy(bytes);
    rung_web::home_page::error_message(&text);
    let links = rung_web::page_links(&text, "a.test", "/a/");
    rung_web::has_remote_styles(&text, "a.test");
    for url in rung_web::page_resources(&text, "a.test", "/a/").into_iter().chain(links) {
        let path = url.split('?').next().unwrap_or_default();
        assert!(path.starts_with('/') && !path.contains("/../") && !url.contains(['\r', '\n']));
    }
});
