//! A file name on the first line, and an `.htaccess` file.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let text = String::from_utf8_lossy(bytes);
    let (name, rules) = text.split_once('\n').unwrap_or_default();
    rung_bundle::htaccess::denies(rules, name);
    rung_bundle::htaccess::unevaluable_denial(rules);
});
