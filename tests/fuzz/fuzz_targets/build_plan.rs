//! Project, lock and version files: a plan is always a script that `/bin/sh -c` can receive.
#![no_main]

use std::collections::BTreeMap;

use libfuzzer_sys::fuzz_target;
use rung_bundle::build::plan_source;

// The input is a list of files, separated by form feeds. The first line of each is its path.
fuzz_target!(|bytes: &[u8]| {
    let files = bytes.split(|byte| *byte == 0x0c).filter_map(|file| {
        let end = file.iter().position(|byte| *byte == b'\n')?;
        Some((std::str::from_utf8(&file[..end]).ok()?, &file[end + 1..]))
    });
    if let Ok(plan) = plan_source(&files.collect::<BTreeMap<_, _>>(), None) {
        let script = plan.script();
        assert!(script.len() < 128 * 1024 && !script.contains('\0'));
    }
});
