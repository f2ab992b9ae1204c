use super::*;

fn options(arguments: &[&str]) -> Options {
    Options::parse_from(["rungd", "--data", "d"].iter().chain(arguments))
}

#[test]
fn what_is_remembered_serves_until_the_command_line_says_otherwise() {
    let first = options(&["--name", "n1", "--dc", "east", "--bind", "127.0.0.11"]);
    let settings = first.settings(None).unwrap();
    assert_eq!(settings.public, settings.bind);
    let again = options(&[]).settings(Some((&settings, true))).unwrap();
    assert_eq!(again, settings);
    let moved = options(&["--bind", "127.0.0.12"]).settings(Some((&settings, true))).unwrap();
    assert_eq!(moved.bind.to_string(), "127.0.0.12");
    assert_eq!(moved.public, moved.bind);
    let separate = options(&["--public", "192.0.2.1"]).settings(Some((&moved, true))).unwrap();
    let moved = options(&["--bind", "127.0.0.13"]).settings(Some((&separate, true))).unwrap();
    assert_eq!(moved.public, separate.public);
    let renamed = options(&["--name", "n2"]).settings(Some((&settings, true))).unwrap_err();
    assert_eq!(renamed.code, Code::Config);
    // Nobody knows it by that name yet.
    let renamed = options(&["--name", "n2"]).settings(Some((&settings, false))).unwrap();
    assert_eq!(renamed.name, "n2");
}

#[test]
fn the_otlp_endpoint_is_validated_and_saved_until_it_is_removed() {
    let saved = options(&["--otlp-endpoint", "http://c:4318"]).settings(None).unwrap();
    let endpoint = |arguments: &[&str]| {
        options(arguments).settings(Some((&saved, true))).map(|settings| settings.otlp_endpoint)
    };
    assert_eq!(endpoint(&[]), Ok(Some("http://c:4318".to_owned())));
    assert_eq!(endpoint(&["--otlp-endpoint", "none"]), Ok(None));
    assert!(endpoint(&["--otlp-endpoint", "c:4318"]).is_err());
}

#[test]
fn a_port_is_opened_to_others_only_when_asked() {
    let listens = |arguments: &[&str], known| {
        let settings = options(arguments).settings(known);
        settings.map(|settings| settings.listen_postgres)
    };
    assert_eq!(listens(&[], None), Ok(false));
    let open = options(&["--listen", "postgres"]).settings(None).unwrap();
    assert!(open.listen_postgres);
    assert_eq!(listens(&[], Some((&open, true))), Ok(true));
    assert_eq!(listens(&["--listen", "none"], Some((&open, true))), Ok(false));
    assert!(listens(&["--listen", "redis"], None).is_err());
    assert!(listens(&["--listen", "postgres", "--bind", "0.0.0.0"], None).is_err());
    let file = parse_settings("[listen]\npostgres = true").unwrap();
    assert_eq!(file.listen.postgres, Some(true));
    assert!(parse_settings("[listen]\nredis = true").is_err());
}

#[test]
fn the_ports_of_a_site_are_opened_when_asked_and_remembered() {
    let ports = |arguments: &[&str], known| {
        options(arguments).settings(known).map(|settings| settings.ports)
    };
    assert_eq!(ports(&[], None), Ok(Ports::default()));
    let site = options(&["--http", "80", "--dns", "53"]).settings(None).unwrap();
    assert_eq!(site.ports, Ports { http: Some(80), https: None, dns: Some(53) });
    assert_eq!(ports(&[], Some((&site, true))), Ok(site.ports));
    let closed = ports(&["--http", "none", "--https", "443"], Some((&site, true))).unwrap();
    assert_eq!(closed, Ports { http: None, https: Some(443), dns: Some(53) });
    for wrong in ["", "0", "65536", "http", "-1"] {
        assert!(ports(&[&format!("--http={wrong}")], None).is_err(), "{wrong}");
    }
    assert!(ports(&["--http", "443", "--https", "443"], None).is_err());
    assert_eq!(parse_settings("[listen]\nhttp = 80").unwrap().listen.http, Some(80));
    // Settings that an older version remembered open nothing.
    let mut old = serde_json::to_value(&site).unwrap();
    old.as_object_mut().unwrap().remove("ports");
    assert_eq!(serde_json::from_value::<Settings>(old).unwrap().ports, Ports::default());
}

#[test]
fn metrics_are_where_they_were_put() {
    let place = |arguments: &[&str], known| {
        options(arguments).settings(known).map(|settings| settings.metrics)
    };
    assert_eq!(place(&[], None), Ok(MetricsPort::Admin));
    let moved = options(&["--metrics", "10.0.0.1:9100"]).settings(None).unwrap();
    assert_eq!(moved.metrics, MetricsPort::At("10.0.0.1:9100".parse().unwrap()));
    assert_eq!(place(&[], Some((&moved, true))), Ok(moved.metrics));
    assert_eq!(place(&["--metrics", "none"], Some((&moved, true))), Ok(MetricsPort::Closed));
    assert_eq!(place(&["--metrics", "admin"], Some((&moved, true))), Ok(MetricsPort::Admin));
    assert!(place(&["--metrics", "9100"], None).is_err());
    // They are remembered as JSON.
    let text = serde_json::to_string(&moved).unwrap();
    assert_eq!(serde_json::from_str::<Settings>(&text).unwrap(), moved);
}

#[test]
fn slow_statements_are_those_over_a_second_unless_said() {
    let limit = |arguments: &[&str]| {
        options(arguments).settings(None).map(|settings| settings.slow_statement_ms)
    };
    assert_eq!(limit(&[]), Ok(Some(1000)));
    assert_eq!(limit(&["--slow-statement", "250ms"]), Ok(Some(250)));
    assert_eq!(limit(&["--slow-statement", "off"]), Ok(None));
    assert!(limit(&["--slow-statement", "soon"]).is_err());
    let off = options(&["--slow-statement", "off"]).settings(None).unwrap();
    assert_eq!(options(&[]).settings(Some((&off, true))).unwrap().slow_statement_ms, None);
    // Settings that an older version remembered have no word of it.
    let mut old = serde_json::to_value(&off).unwrap();
    old.as_object_mut().unwrap().remove("slow_statement_ms");
    let read: Settings = serde_json::from_value(old).unwrap();
    assert_eq!(read.slow_statement_ms, Some(1000));
    let file = parse_settings("[db]\nslow_statement = \"2s\"").unwrap();
    assert_eq!(file.db.slow_statement.as_deref(), Some("2s"));
}

#[test]
fn scrubs_are_made_once_a_day_unless_said() {
    let often = |arguments: &[&str]| {
        let settings = options(arguments).settings(None);
        settings.map(|settings| (settings.scrub_every_ms, settings.scrub_rate))
    };
    assert_eq!(often(&[]), Ok((Some(86_400_000), 4)));
    let given = ["--scrub-every", "7d", "--scrub-rate", "32"];
    assert_eq!(often(&given), Ok((Some(604_800_000), 32)));
    assert_eq!(often(&["--scrub-every", "off"]), Ok((None, 4)));
    for wrong in ["", "h", "0s", "1.5h", "+1h", "1w", "400d", "99999999999999999999d", "1ü"] {
        assert!(often(&["--scrub-every", wrong]).is_err(), "{wrong}");
    }
    let file = parse_settings("[db]\nscrub_every = \"1h\"\nscrub_rate = 8").unwrap();
    assert_eq!((file.db.scrub_every.as_deref(), file.db.scrub_rate), (Some("1h"), Some(8)));
}

#[test]
fn round_trips_are_remembered_and_bounded() {
    let longest = |arguments: &[&str]| {
        options(arguments).settings(None).map(|settings| settings.round_trip_ms)
    };
    assert_eq!(longest(&[]), Ok(150));
    assert_eq!(longest(&["--round-trip", "300ms"]), Ok(300));
    for wrong in ["149ms", "1s", "300", "far"] {
        assert!(longest(&["--round-trip", wrong]).is_err(), "{wrong}");
    }
    let far = options(&["--round-trip", "400ms"]).settings(None).unwrap();
    assert_eq!(options(&[]).settings(Some((&far, true))).unwrap().round_trip_ms, 400);
    let file = parse_settings("round_trip = \"200ms\"").unwrap();
    assert_eq!(file.round_trip.as_deref(), Some("200ms"));
}

fn public(settings: &Settings) -> Vec<String> {
    settings.advertised().map(|ip| ip.to_string()).collect()
}

#[test]
fn both_public_addresses_are_remembered() {
    let given = ["--bind", "10.0.0.1", "--public", "10.0.0.1", "--public", "2001:db8::1"];
    let both = options(&given).settings(None).unwrap();
    assert_eq!(public(&both), ["10.0.0.1", "2001:db8::1"]);
    let again = |arguments: &[&str]| options(arguments).settings(Some((&both, true))).unwrap();
    assert_eq!(again(&[]), both);
    assert_eq!(public(&again(&["--bind", "10.0.0.2"])), ["10.0.0.2", "2001:db8::1"]);
    assert_eq!(public(&again(&["--public", "::ffff:192.0.2.1"])), ["192.0.2.1"]);
    for (text, count) in [("public = '::1'", 1), ("public = ['192.0.2.1', '::1']", 2)] {
        assert_eq!(OneOrMany::into_vec(parse_settings(text).unwrap().public).len(), count);
    }
    assert!(parse_settings("public = 'example.org'").unwrap_err().contains("an IP address"));
}

#[test]
fn local_and_advertised_addresses_are_remembered_until_they_are_reset() {
    let given = ["--public", "192.0.2.1", "--public-bind", "10.0.0.1", "--advertise", "192.0.2.1"];
    let nat = options(&given).settings(None).unwrap();
    assert_eq!(nat.public_bind, ["10.0.0.1".parse::<IpAddr>().unwrap()]);
    assert_eq!(nat.advertise, Some(nat.public));
    let again = |arguments: &[&str]| options(arguments).settings(Some((&nat, true))).unwrap();
    assert_eq!(again(&[]), nat);
    assert!(again(&["--public-bind", "auto"]).public_bind.is_empty());
    assert!(again(&["--public", "2001:db8::1"]).public_bind.is_empty());
    assert_eq!(again(&["--advertise", "none"]).advertise, None);
}

#[test]
fn addresses_that_do_not_fit_together_are_refused() {
    for wrong in [
        "--public 192.0.2.1 --public 192.0.2.2",
        "--public 0.0.0.0 --public ::1",
        "--public 192.0.2.1 --public-bind ::1",
        "--public-bind 10.0.0.1 --public-bind 10.0.0.2",
        "--public-bind 10.0.0.1 --public-bind auto",
        "--public-bind 0.0.0.0",
        "--public-bind eth0",
        "--advertise 2001:db8::1",
        "--advertise 192.0.2.1:7400",
    ] {
        let arguments: Vec<&str> = wrong.split(' ').collect();
        assert_eq!(options(&arguments).settings(None).unwrap_err().code, Code::Config, "{wrong}");
    }
}

#[test]
fn proxy_protocol_networks_are_remembered_until_cleared() {
    let given = options(&["--proxy-protocol", "10.0.8.0/24,::1"]).settings(None).unwrap();
    let networks: Vec<String> = given.proxy_protocol.iter().map(ToString::to_string).collect();
    assert_eq!(networks, ["10.0.8.0/24", "::1/128"]);
    let again = |arguments: &[&str]| options(arguments).settings(Some((&given, true)));
    assert_eq!(again(&[]).unwrap().proxy_protocol, given.proxy_protocol);
    assert_eq!(again(&["--proxy-protocol", "none"]).unwrap().proxy_protocol, []);
    assert_eq!(again(&["--proxy-protocol", "yes"]).unwrap_err().code, Code::Config);
}

#[test]
fn floating_addresses_and_the_shutdown_delay_are_remembered_until_cleared() {
    let given = options(&["--floating", "192.0.2.9,2001:db8::9", "--shutdown-delay", "5s"]);
    let given = given.settings(None).unwrap();
    let again = |arguments: &[&str]| {
        let settings = options(arguments).settings(Some((&given, true)));
        settings.map(|it| (it.floating.len(), it.shutdown_delay().as_secs())).ok()
    };
    assert_eq!(again(&[]), Some((2, 5)));
    assert_eq!(again(&["--floating", "none", "--shutdown-delay", "0s"]), Some((0, 0)));
    assert_eq!(again(&["--shutdown-delay", "16s"]), None);
    for wrong in ["192.0.2.9/24", "0.0.0.0", "127.0.0.1", "none,192.0.2.9"] {
        assert_eq!(again(&["--floating", wrong]), None, "{wrong}");
    }
}

#[test]
fn the_operator_port_is_closed_by_default_and_remembered() {
    let admin = |arguments: &[&str], known| options(arguments).settings(known).map(|it| it.admin);
    assert_eq!(admin(&[], None), Ok(None));
    let open = options(&["--admin", "[::]:7443"]).settings(None).unwrap();
    assert_eq!(admin(&[], Some((&open, true))), Ok("[::]:7443".parse().ok()));
    assert_eq!(admin(&["--admin", "none"], Some((&open, true))), Ok(None));
    for wrong in ["7443", "0.0.0.0", "0.0.0.0:0"] {
        assert!(admin(&["--admin", wrong], None).is_err(), "{wrong}");
    }
}

#[test]
fn limits_are_validated_and_saved_until_they_are_reset() {
    let file = parse_settings("[limits]\nmax_streams = 500\nbuffer_memory = '1GB'").unwrap();
    let saved = options(&["--buffer-memory", "64MB"]).limits.settings(file.limits, None).unwrap();
    assert_eq!((saved.max_streams, saved.buffer_bytes), (Some(500), Some(64 << 20)));
    let next = |argument| options(&[argument]).limits.settings(LimitsFile::default(), Some(saved));
    let reset = next("--max-streams=auto").unwrap();
    assert_eq!((reset.max_streams, reset.buffer_bytes), (None, Some(64 << 20)));
    for invalid in ["--data-threads=0", "--max-connections=many", "--buffer-memory=100"] {
        assert_eq!(next(invalid).unwrap_err().code, Code::Config, "{invalid}");
    }
}
