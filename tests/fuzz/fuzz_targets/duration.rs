//! Durations: an accepted one can be formatted and parsed again, and means the same everywhere.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rung_duration::{YEAR, format, parse, parse_argument};

fuzz_target!(|text: &str| {
    let argument = parse_argument(text).ok();
    match parse(text) {
        Ok(duration) => {
            assert_eq!(parse(&format(duration)), Ok(duration));
            assert_eq!(argument, Some(duration).filter(|duration| *duration <= YEAR));
        }
        Err(_) => assert!(argument.is_none_or(|seconds| Ok(seconds.as_secs()) == text.parse())),
    }
});
