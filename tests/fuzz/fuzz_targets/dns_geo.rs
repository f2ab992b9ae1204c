//! MMDB files, compiled geolocation tables, and lists of networks.
#![no_main]

use std::collections::BTreeMap;

use libfuzzer_sys::fuzz_target;
use rung_api::{Coordinates, DcLocation};
use rung_geo::{GeoMap, compile_mmdb, read_networks};

fuzz_target!(|input: &[u8]| {
    let location = DcLocation { coordinates: Coordinates::new(50.0, 8.0), ..DcLocation::default() };
    let locations = BTreeMap::from([("east".to_owned(), location)]);
    if let Ok(compiled) = compile_mmdb(input) {
        GeoMap::load(&compiled.table[..], &locations).expect("a compiled table loads");
    }
    let _ = GeoMap::load(input, &locations);
    if let Ok(networks) = read_networks(&String::from_utf8_lossy(input)) {
        let plain: Vec<String> = networks.iter().map(ToString::to_string).collect();
        assert_eq!(read_networks(&plain.join("\n")), Ok(networks));
    }
});
