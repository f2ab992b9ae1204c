//! Zone files, as `ctl dns import` sends them to a node.

#![no_main]

use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use rung_dns::{
    CookieSecret, NameServer, Snapshot, Zone, ZoneFileError, Zones, read_zone_file, write_zone_file,
};

fuzz_target!(|text: &str| {
    for domain in [None, Some("a.test")] {
        match read_zone_file(text, domain) {
            Ok(file) => {
                let exported = write_zone_file(&file.apex, &[], 1, &file.records);
                let again = read_zone_file(&exported, None).expect("an export can be imported");
                assert_eq!((&again.apex, &again.records), (&file.apex, &file.records));
                let server = NameServer { name: format!("ns1.{}", file.apex), addresses: vec![] };
                let zone = Zone { records: file.records, ..Zone::new(file.apex, vec![server]) };
                let zones = Zones { zones: vec![zone], ..Zones::default() };
                Snapshot::new(zones, CookieSecret::random(), Duration::ZERO).expect("it loads");
            }
            Err(ZoneFileError::Line { line, .. }) => {
                assert!((1..=text.split(['\n', '\r']).count()).contains(&line));
            }
            Err(_) => {}
        }
    }
});
