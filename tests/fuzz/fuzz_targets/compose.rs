//! Compose files, `.env` files and Dockerfiles: translating them never panics.
#![no_main]

use std::collections::BTreeMap;

use libfuzzer_sys::fuzz_target;
use rung_compose::{Options, translate};

// The input is a list of files, separated by form feeds. The first line of each is its path.
fuzz_target!(|bytes: &[u8]| {
    let files = bytes.split(|byte| *byte == 0x0c).filter_map(|file| {
        let end = file.iter().position(|byte| *byte == b'\n')?;
        Some((std::str::from_utf8(&file[..end]).ok()?, &file[end + 1..]))
    });
    _ = translate(&files.collect::<BTreeMap<_, _>>(), &Options::default());
});
