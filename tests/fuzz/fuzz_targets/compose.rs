//! Compose files, `.env` files and Dockerfiles: reading them never panics.
#![no_main]

use std::collections::BTreeMap;

use libfuzzer_sys::fuzz_target;
use rung_compose::{Input, Settings, Stage};

// The input is a list of files, separated by form feeds. The first line of each is its path.
fuzz_target!(|bytes: &[u8]| {
    let files = bytes.split(|byte| *byte == 0x0c).filter_map(|file| {
        let end = file.iter().position(|byte| *byte == b'\n')?;
        Some((std::str::from_utf8(&file[..end]).ok()?, &file[end + 1..]))
    });
    let (source, folder) = (&files.collect::<BTreeMap<_, _>>(), "/a".to_owned());
    let input = Input { source, folder, shell: BTreeMap::new(), env_file: None };
    Stage::read(&String::from_utf8_lossy(bytes));
    let Ok((files, _)) = rung_compose::compose_files(&input) else { return };
    let settings = Settings { files, ..Settings::default() };
    if let Ok(text) = rung_compose::manifest(&input, &settings, "a", "a.test")
        && let Ok(mut table) = text.parse()
    {
        _ = rung_compose::resolve(&input, &Settings::take(&mut table).unwrap().unwrap());
    }
});
