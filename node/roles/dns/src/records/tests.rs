use proptest::prelude::*;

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
    for (name, kind, data) in [
        ("@", "TXT", unsplit.as_str()),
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
        assert!(read_zone_file(text, Some("photos.test")).unwrap_err().contains("INCLUDE"));
    }
    assert!(read_zone_file("www A 192.0.2.1\n", None).is_err());
    assert!(read_zone_file(&" ".repeat(MAX_FILE + 1), Some("a.test")).is_err());
}

#[test]
fn parentheses_and_comments_are_taken_out_where_they_are_no_text() {
    let text = "a TXT ( \"x;(\\\"y\" ; z)\n b\\;c ) ; d (\ne";
    assert_eq!(one_line_each(text), "a TXT   \"x;(\\\"y\"    b\\;c    \ne");
}

proptest! {
    #[test]
    fn whatever_is_read_is_written_and_read_again_as_it_was(
        text in r#"(@|www|\*|a\\.b)? ([0-9]{1,4} )?(IN )?(TXT|MX|CAA|SRV|HINFO|A) [a-z0-9"\\; ().]{0,40}"#,
    ) {
        if let Ok(file) = read_zone_file(&text, Some("photos.test")) {
            let written = write_zone_file(&file.apex, &[], 1, &file.records);
            let again = read_zone_file(&written, None).unwrap();
            prop_assert_eq!(again.records, file.records);
        }
    }
}
