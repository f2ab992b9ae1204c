mod providers;
mod round_trip;

use super::reader::MAX_FILE_BYTES;
use super::*;

const FILE: &str = r#"
$ORIGIN photos.test.
$TTL 1h
@   IN SOA ns1.old.example. admin.photos.test. ( 2024010101 3600 600 604800 300 )
    IN NS  ns1.old.example.
    IN NS  ns2.old.example.
    IN MX  10 mail
    IN MX  20 mail.backup.example.
    IN TXT "v=spf1 mx -all" "second; \"part\" \\ end"
    IN CAA 0 issue "letsencrypt.org"
mail     IN A     192.0.2.25
         IN AAAA  2001:db8::25
_dmarc   300 IN TXT "v=DMARC1; p=none"
selector._domainkey IN TXT ( "v=DKIM1; k=rsa; "
                             "p=MIIB" )
autoconfig  IN CNAME mail
_imaps._tcp IN SRV 0 1 993 mail
*.preview   IN CNAME www.photos.test.
sub      IN NS ns1.sub
ns1.sub  IN A 203.0.113.53
"#;

fn lines(file: &ZoneFile) -> Vec<String> {
    let line = |r: &DnsRecord| format!("{} {} {} {}", r.name, r.ttl, r.kind, r.data);
    file.records.iter().map(line).collect()
}

#[test]
fn a_zone_file_with_mail_is_read_whole() {
    let file = read_zone_file(FILE, None).unwrap();
    assert_eq!(file.apex, "photos.test");
    assert_eq!(
        lines(&file),
        [
            "*.preview 3600 CNAME www.photos.test.",
            "@ 3600 CAA 0 issue \"letsencrypt.org\"",
            "@ 3600 MX 10 mail.photos.test.",
            "@ 3600 MX 20 mail.backup.example.",
            r#"@ 3600 TXT "v=spf1 mx -all" "second; \"part\" \\ end""#,
            "_dmarc 300 TXT \"v=DMARC1; p=none\"",
            "_imaps._tcp 3600 SRV 0 1 993 mail.photos.test.",
            "autoconfig 3600 CNAME mail.photos.test.",
            "mail 3600 A 192.0.2.25",
            "mail 3600 AAAA 2001:db8::25",
            "ns1.sub 3600 A 203.0.113.53",
            "selector._domainkey 3600 TXT \"v=DKIM1; k=rsa; \" \"p=MIIB\"",
            "sub 3600 NS ns1.sub.photos.test.",
        ]
    );
    assert_eq!(file.left_out.len(), 3, "{:?}", file.left_out);
}

#[test]
fn what_is_written_is_read_again_as_it_was() {
    let mut file = read_zone_file(FILE, None).unwrap();
    let alias = read_record("photos.test", "@", "alias", 60, "shop.test.").unwrap();
    assert_eq!((alias.kind.as_str(), alias.data.as_str()), ("ALIAS", "shop.test."));
    file.records.insert(1, alias);
    file.records.sort();
    let servers = ["ns1.photos.test".to_owned(), "ns2.photos.test".to_owned()];
    let text = write_zone_file(&file.apex, &servers, 7, &file.records);
    let again = read_zone_file(&text, None).unwrap();
    assert_eq!((again.apex, again.records), (file.apex, file.records));
}

#[test]
fn single_records_are_completed_and_checked() {
    let read = |name, kind, data| read_record("photos.test", name, kind, 60, data);
    let mx = read("@", "mx", "10 mail").unwrap();
    assert_eq!((mx.name.as_str(), mx.data.as_str()), ("@", "10 mail.photos.test."));
    assert_eq!(read("WWW.photos.test.", "A", "192.0.2.1").unwrap().name, "www");
    assert_eq!(read("@", "TXT", "v=spf1 mx -all").unwrap().data, "\"v=spf1 mx -all\"");
    let key = format!("p={}", "x".repeat(300));
    let long = read("@", "TXT", &key).unwrap().data;
    assert_eq!(long.replace("\" \"", ""), format!("\"{key}\""));
    let unsplit = format!("\"{key}\"");
    assert_eq!(read("@", "TXT", &unsplit).unwrap().data, long);
    for (name, kind, data) in [
        ("@", "A", "192.0.2.256"),
        ("@", "MX", "mail"),
        ("@", "NONSENSE", "x"),
        ("@", "NS", "ns1.example."),
        ("www.other.test.", "A", "192.0.2.1"),
        ("@", "TXT", "a\n@ A 192.0.2.1"),
        ("@", "DNSKEY", "257 3 13 AAAA"),
    ] {
        assert!(read(name, kind, data).is_err(), "{name} {kind} {data}");
    }
}

#[test]
fn what_would_be_syntax_in_a_zone_file_is_written_in_quotes() {
    for (data, written) in [
        (r#""amd64" "Linux""#, "amd64 Linux"),
        (r#""x86(64)" "a;b""#, r#""x86(64)" "a;b""#),
        (r#""Intel Xeon" Linux"#, r#""Intel Xeon" "Linux""#),
    ] {
        let record = read_record("photos.test", "@", "HINFO", 60, data).unwrap();
        assert_eq!(record.data, written);
        let file = write_zone_file("photos.test", &[], 1, std::slice::from_ref(&record));
        assert_eq!(read_zone_file(&file, None).unwrap().records, [record]);
    }
}

#[test]
fn files_of_the_machine_are_not_read() {
    for text in ["$INCLUDE /etc/passwd\n", "$include /etc/passwd\n@ A 192.0.2.1\n"] {
        assert!(
            read_zone_file(text, Some("photos.test")).unwrap_err().to_string().contains("INCLUDE")
        );
    }
    assert!(read_zone_file("www A 192.0.2.1\n", None).is_err());
    assert!(read_zone_file(&" ".repeat(MAX_FILE_BYTES + 1), Some("a.test")).is_err());
}

#[test]
fn errors_name_the_line() {
    for (line, expected) in [
        ("c A 192.0.2", "\"192.0.2\" is not an IPv4 address"),
        ("c A 192.0.2.1 192.0.2.2", "unexpected \"192.0.2.2\""),
        ("c 192.0.2.1", "is not a record type"),
        ("c AAA ::1", "\"AAA\" is not a record type"),
        ("c 1x A 192.0.2.1", "is not a TTL"),
        ("c MX mail", "is not a priority"),
        ("c MX 10", "a host name is missing"),
        ("c CNAME https://a.test/", "is not a host name"),
        ("c TXT \"open", "a quote is not closed"),
        ("c TXT ( \"a\"", "a parenthesis is not closed"),
        ("c TXT a )", "no opening one"),
        ("c TXT \"\\256\"", "invalid escape"),
        ("c TXT “a”", "typographic quote"),
        ("c TXT \\# 3 01", "hex of the given length"),
        ("c..d A 192.0.2.1", "a valid domain name"),
        ("a CNAME b", "has a CNAME and another record (line 3)"),
        ("other.test. SOA a. b. 1 2 3 4 5", "is for other.test, not for photos.test"),
        ("$GENERATE 1-9 h$ A 192.0.2.$", "$GENERATE is not supported"),
    ] {
        let text = format!("; comment\n\na TXT ( \"x\" ; y\n \"z\" )\n{line}\nd A 192.0.2.1\n");
        let error = read_zone_file(&text, Some("photos.test")).unwrap_err().to_string();
        assert!(error.starts_with("line 5: ") && error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn a_byte_order_mark_and_other_line_ends_change_nothing() {
    let clean = read_zone_file(FILE.trim_start(), None).unwrap();
    for end in ["\r\n", "\r"] {
        let text = format!("\u{feff}{}", FILE.trim_start().replace('\n', end));
        for bytes in [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()] {
            assert_eq!(read_zone_file(&rung_text::decode(&bytes).unwrap(), None).unwrap(), clean);
        }
    }
}

#[test]
fn the_domain_is_never_guessed_wrongly() {
    let apex = |text, domain| read_zone_file(text, domain).map(|file| file.apex).ok();
    let two = "$ORIGIN a.test.\n@ MX 10 m.\n$ORIGIN sub\nx A 192.0.2.1\n";
    assert_eq!(apex(two, None).unwrap(), "a.test");
    assert_eq!(apex("$ORIGIN bücher.test.\n", None).unwrap(), "xn--bcher-kva.test");
    assert_eq!(apex(two, Some("b.test")), None);
    assert_eq!(apex("a.test SOA a. b. 1 2 3 4 5\n", Some("b.test")), None);
    assert_eq!(apex("other.test. 300 IN MX 10 mx.mail.test.\n", Some("a.test")), None);
    for unusable in ["$ORIGIN .\n", "$ORIGIN *.test.\n", "$ORIGIN a/b.test.\n", ". SOA a. b. 1\n"] {
        assert_eq!(apex(unusable, None), None, "{unusable}");
    }
}

#[test]
fn the_diff_pairs_records_and_detects_a_wipe() {
    let read = |text: &str| read_zone_file(text, Some("photos.test")).unwrap();
    let old = read("@ MX 10 a.\n@ MX 20 b.\n@ TXT x\nwww A 192.0.2.1\n").records;
    let changes = diff(&old, &read("@ MX 10 a.\n@ MX 20 c.\nnew A 192.0.2.2\n@ 60 TXT x\n"));
    let changed: Vec<_> = changes.changed.iter().map(|(a, b)| (&*a.data, &*b.data)).collect();
    assert_eq!(changed, [("20 b.", "20 c."), ("\"x\"", "\"x\"")]);
    assert_eq!((&*changes.added[0].name, &*changes.removed[0].name), ("new", "www"));
    assert_eq!((changes.added.len(), changes.removed.len(), changes.unchanged), (1, 1, 1));
    let soa = "@ SOA a. b. 1 2 3 4 5\n";
    for (text, wipes) in [
        ("", true),
        (soa, true),
        ("new A 192.0.2.2\n", true),
        (&format!("{soa}new A 192.0.2.2\n"), false),
        ("@ MX 30 d.\n", false),
        ("a TXT a\nb TXT b\nc TXT c\n", false),
    ] {
        assert_eq!(diff(&old, &read(text)).wipes, wipes, "{text}");
    }
    assert!(!diff(&[], &read("")).wipes);
}
