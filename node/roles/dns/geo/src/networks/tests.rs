use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

fn read(text: &str) -> String {
    let networks = read_networks(text).unwrap_or_else(|error| panic!("{text:?}: {error}"));
    networks.iter().map(Prefix::to_string).collect::<Vec<_>>().join(" ")
}

#[test]
fn common_layouts_are_read_completely() {
    let both = "192.0.2.0/24 198.51.100.0/24";
    for text in [
        "192.0.2.0/24\n198.51.100.0/24",
        "192.0.2.0/24\r\n\r\n198.51.100.0/24\r\n",
        "192.0.2.0/24\r198.51.100.0/24\r",
        "192.0.2.0/24 198.51.100.0/24",
        "192.0.2.0/24, 198.51.100.0/24;",
        "[\"192.0.2.0/24\",\n \"198.51.100.0/24\"\n]",
        "# 10.0.0.0/8\n; 10.0.0.0/8\n192.0.2.0/24 # 10.0.0.0/8\n198.51.100.0/24 // 10.0.0.0/8",
        "network,geoname_id,latitude\n192.0.2.0/24,2921044,51.29\n198.51.100.0/24,,-9.5\n,,",
        "sep=;\nSite;IPv4 network;Since\nBonn;192.0.2.0/24;26.12.2025\n;198.51.100.0/24;1/2/2025",
        "192.0.2.0/24 ; SBL1 12:30:00\n198.51.100.0/24\thttps://example.org/a/1\tUS-CA",
        "192.0.2.0-192.0.2.255\n198.51.100.0 - 198.51.100.255 office",
        "192.0.2.0 \u{2013} 192.0.2.255, 198.51.100.0 -198.51.100.255",
        "start,end,country\n\"192.0.2.0\",\"192.0.2.255\",DE\n198.51.100.0,198.51.100.255,256",
        "allow 192.0.2.0/24;\n- 198.51.100.0/24 - office",
    ] {
        assert_eq!(read(text), both, "{text:?}");
    }
    assert_eq!(read("192.0.2.7 - printer\n2001:db8::1"), "192.0.2.7/32 2001:db8::1/128");
    assert_eq!(read("192.0.2.1-192.0.2.4"), "192.0.2.1/32 192.0.2.2/31 192.0.2.4/32");
    assert_eq!(read("0.0.0.0-255.255.255.255"), "0.0.0.0/0");
    assert_eq!(read("::-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"), "::/0");
}

#[test]
fn a_line_that_would_lose_a_network_is_refused_with_its_number() {
    for line in [
        "192.0.2.0/33",
        "192.0.2.0/24 198.51.100.256/24",
        "192.0.2.0/24 198.51.100/24",
        "192.0.2.0/24 198.51.100",
        "192.0.2.0/24 198.51.100.*",
        "192.0.2.0/24 2001:db8:/32",
        "192.0.2.0/24-198.51.100.0/24",
        "192.0.2.0/24 - 198.51.100.0/24",
        "192.0.2.0/255.255.255.0",
        "192.0.2.0 255.255.255.0",
        "192.0.2.0,255.255.255.0",
        "192.0.2.0 /24",
        "192.0.2.0,24",
        "ripencc|DE|ipv4|192.0.2.0|256|20250101|allocated",
        "192.0.2.0 to 192.0.2.255",
        "192.0.2.1, 192.0.2.5, 192.0.2.9",
        "192.0.2.0-255",
        "192.0.2.0 - 255",
        "192.0.2.9-192.0.2.1",
        "192.0.2.0-2001:db8::1",
        "3221225984,3221226239,DE",
    ] {
        let error = |text: String| read_networks(&text).map_err(|error| error.line);
        assert_eq!(error(format!("# list\n10.0.0.0/8\n{line}")), Err(3), "{line}");
        assert_eq!(error(format!("{line}\n10.0.0.0/8")), Err(1), "{line} is no header");
    }
    let error = read_networks("network\n10.0.0.0/8\nexample.org").unwrap_err();
    assert_eq!(error.to_string(), "line 3: \"example.org\" has no network");
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(rung_test_support::seed()),
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_prefixes_of_a_range_cover_it_exactly(a in any::<u32>(), b in any::<u32>()) {
        let (first, last) = (a.min(b), a.max(b));
        let text = format!("{}-{}", Ipv4Addr::from_bits(first), Ipv4Addr::from_bits(last));
        let mut next = u64::from(first);
        for prefix in read_networks(&text).unwrap() {
            prop_assert_eq!(prefix.address(), IpAddr::V4(Ipv4Addr::from_bits(next as u32)));
            next += 1 << (32 - prefix.length());
        }
        prop_assert_eq!(next, u64::from(last) + 1);
    }
}
