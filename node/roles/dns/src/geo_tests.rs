use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use rung_api::DcLocation;
use rung_geo::*;
use rung_proto::Prefix;
use rung_test_support::mmdb::{self, Value};

use crate::locations::{LocationTable, Locations};

fn city_file() -> Vec<u8> {
    mmdb::build(
        "GeoLite2-City",
        &[
            ("10.0.0.0/16", Value::city("NA", "US-MA", 42.36, -71.06)),
            ("10.1.0.0/16", Value::city("NA", "US-CA", 37.77, -122.42)),
            ("10.2.0.0/16", Value::city("EU", "FR", 48.86, 2.35)),
            ("10.3.0.0/16", Value::city("OC", "NZ", -36.85, 174.76)),
            ("10.4.0.0/16", Value::country("NA", "CA")),
            ("10.5.0.0/16", Value::Map(vec![("registered_country", Value::country("EU", "FR"))])),
            ("2001:db8::/32", Value::city("EU", "FR", 48.86, 2.35)),
            ("2001:db8:1::/48", Value::city("NA", "US-CA", 37.77, -122.42)),
        ],
    )
}

/// Each location is a name, coordinates, countries and continents.
fn locations(all: &[(&str, &str, &str, &str)]) -> BTreeMap<String, DcLocation> {
    let codes = |text: &str| text.split_whitespace().map(str::to_owned).collect();
    let location = |(dc, at, countries, continents): &(&str, &str, &str, &str)| {
        let (countries, continents) = (codes(countries), codes(continents));
        ((*dc).to_owned(), DcLocation { coordinates: at.parse().ok(), countries, continents })
    };
    all.iter().map(location).collect()
}

fn map(file: &[u8], all: &[(&str, &str, &str, &str)]) -> GeoMap {
    GeoMap::load(&compile_mmdb(file).unwrap().table[..], &locations(all)).unwrap()
}

fn order(map: &GeoMap, address: &str) -> String {
    let (order, _) = map.find(address.parse().unwrap());
    order.map(|order| map.orders()[order].join(" ")).unwrap_or_default()
}

const EAST: &str = "39.04,-77.49";
const WEST: &str = "45.84,-119.7";
const EUROPE: &str = "50.11,8.68";

#[test]
fn coordinates_order_data_centers_by_distance() {
    let compiled = compile_mmdb(&city_file()).unwrap();
    assert_eq!((&*compiled.name, compiled.built_ms), ("GeoLite2-City", mmdb::BUILT_S * 1000));
    assert!(compiled.has_coordinates);
    let all = [("east", EAST, "", ""), ("west", WEST, "", ""), ("eu", EUROPE, "", "")];
    let map = map(&city_file(), &all);
    for (address, expected) in [
        ("10.0.255.255", "east west eu"),
        ("10.1.0.0", "west east eu"),
        ("10.2.3.4", "eu east west"),
        // Across the date line.
        ("10.3.0.1", "west east eu"),
        ("10.4.0.1", ""),
        ("10.5.0.1", ""),
        ("9.255.255.255", ""),
        ("255.255.255.255", ""),
        ("2001:db8::1", "eu east west"),
        ("2001:db8:1:ffff::1", "west east eu"),
        ("2001:db8:2::", "eu east west"),
        ("2001:db9::", ""),
    ] {
        assert_eq!(order(&map, address), expected, "{address}");
    }
    assert_eq!(failover_order("eu", &locations(&all)), ["eu", "east", "west"]);
    assert_eq!(failover_order("south", &locations(&all)), ["south"]);
}

#[test]
fn the_smallest_assigned_area_wins_over_distance() {
    let all = [("east", EAST, "US-CA", ""), ("west", WEST, "US", ""), ("eu", EUROPE, "", "NA")];
    let map = map(&city_file(), &all);
    assert_eq!(order(&map, "10.1.0.0"), "east west eu", "subdivision, country, continent");
    assert_eq!(order(&map, "10.0.0.0"), "west eu east");
    assert_eq!(order(&map, "10.4.0.0"), "eu east west", "then by the distance from eu");
}

#[test]
fn a_country_database_locates_only_assigned_areas() {
    let networks = [
        ("10.0.0.0/16", Value::country("AF", "NA")),
        ("10.1.0.0/16", Value::country("NA", "US")),
        ("10.2.0.0/16", Value::country("NA", "MX")),
    ];
    let file = mmdb::build("DBIP-Country-Lite", &networks);
    assert!(!compile_mmdb(&file).unwrap().has_coordinates);
    let map = map(&file, &[("east", "", "", "NA"), ("eu", EUROPE, "DE", "")]);
    assert_eq!(order(&map, "10.0.0.1"), "", "Namibia is not North America");
    assert_eq!(order(&map, "10.2.0.1"), "east");
    assert_eq!(map.ranges(), 3 + 1, "neighbors are merged, and IPv6 is one range");
}

#[test]
fn a_wrong_or_damaged_file_is_refused_with_the_cause() {
    let file = city_file();
    let asn = [("10.0.0.0/8", Value::Map(vec![("autonomous_system_number", Value::U32(1))]))];
    let flat = [("10.0.0.0/8", Value::Map(vec![("country", Value::text("DE"))]))];
    let tar = [&[b'a'; 257][..], b"ustar", &[b'0'; 250], &file].concat();
    let cases = [
        (Vec::new(), "truncated or not an MMDB file"),
        (file[..file.len() / 2].to_vec(), "truncated or not an MMDB file"),
        (file[..file.len() - 9].to_vec(), "damaged"),
        (file[24..].to_vec(), "damaged"),
        ([&[0; 8], &file[8..]].concat(), "damaged"),
        ([&[0xff; 8], &file[8..]].concat(), "damaged"),
        (b"network,geoname_id\r\n".to_vec(), "text file"),
        (b"\x1f\x8b\x08\0".to_vec(), "gzip archive"),
        (tar, "tar archive"),
        (mmdb::build("GeoLite2-ASN", &asn), "this GeoLite2-ASN database has no countries"),
        (mmdb::build("Flat", &flat), "unsupported layout"),
    ];
    for (index, (file, cause)) in cases.into_iter().enumerate() {
        let error = compile_mmdb(&file).unwrap_err().to_string();
        assert!(error.contains(cause), "case {index}: {error}");
    }
}

#[test]
fn a_damaged_table_is_refused() {
    let table = compile_mmdb(&city_file()).unwrap().table;
    let load = |table: &[u8]| GeoMap::load(table, &locations(&[("east", EAST, "", "")]));
    for length in 0..table.len() {
        assert!(load(&table[..length]).is_err(), "cut at {length}");
    }
    assert!(matches!(load(&[&table[..], &[0]].concat()), Err(TableError::Damaged(_))));
    assert!(matches!(load(b"RUNGGEO\x02\0"), Err(TableError::UnknownFormat)));
}

fn networks(max: usize) -> impl Strategy<Value = Vec<(Prefix, usize)>> {
    let network = (any::<u8>(), 16u8..=24, 0usize..3).prop_map(|(third, length, choice)| {
        (Prefix::new([10, 0, third, 0].into(), length).unwrap(), choice)
    });
    prop::collection::vec(network, 1..max).prop_map(|mut networks| {
        networks.sort_by_key(|(prefix, _)| prefix.length());
        networks
    })
}

fn longest_match(networks: &[(Prefix, usize)], address: IpAddr) -> Option<usize> {
    let contains = |it: &Prefix| Prefix::new(address, it.length()).as_ref() == Ok(it);
    networks.iter().rfind(|(prefix, _)| contains(prefix)).map(|(_, choice)| *choice)
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(rung_test_support::seed()),
        ..ProptestConfig::with_cases(64)
    })]

    #[test]
    fn listed_networks_win_and_a_scope_never_covers_another_result(
        located in networks(20),
        listed in networks(3),
    ) {
        let dcs = ["a", "b", "c"];
        let record = |(prefix, choice): &(Prefix, usize)| {
            (prefix.to_string(), Value::country("EU", ["DE", "FR", "IT"][*choice]))
        };
        let file = mmdb::build("Test", &located.iter().map(record).collect::<Vec<_>>());
        let table = LocationTable::new(&Locations {
            default: vec!["home".to_owned()],
            entries: listed.iter().map(|(it, dc)| (*it, vec![dcs[*dc].to_owned()])).collect(),
            geo: Some(Arc::new(map(&file, &[("a", "", "DE", ""), ("b", "", "FR", "")]))),
        });
        let address = |block: u32| IpAddr::V4(Ipv4Addr::from_bits(0x0a00_0000 + (block << 8)));
        let places: Vec<_> = (0..512).map(|block| table.find(address(block))).collect();
        for (block, place) in places.iter().enumerate() {
            let client = address(block as u32);
            let by_country = longest_match(&located, client).filter(|choice| *choice < 2);
            let expected = longest_match(&listed, client).or(by_country);
            prop_assert_eq!(&table.orders()[place.order][0], expected.map_or("home", |it| dcs[it]));
            prop_assert!(place.scope <= 24);
            let blocks = 1 << (24 - place.scope.max(15));
            let covered = &places[block / blocks * blocks..][..blocks];
            prop_assert!(covered.iter().all(|other| other.order == place.order), "{client}");
        }
    }

    #[test]
    fn a_file_with_changed_bytes_is_refused_or_loads(
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut file = city_file();
        for (at, byte) in edits {
            *at.get_mut(&mut file) = byte;
        }
        if let Ok(compiled) = compile_mmdb(&file) {
            prop_assert!(GeoMap::load(&compiled.table[..], &BTreeMap::new()).is_ok());
        }
    }
}
