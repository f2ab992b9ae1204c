//! Zone files in the shapes that DNS providers export.

use super::*;

const MX: &str = "@ 3600 MX 10 mx.mail.test.";

/// Reads a file for `z.test` with and without `--domain`, which must not make a difference.
fn read(text: &str) -> ZoneFile {
    let file = read_zone_file(text, None).unwrap();
    assert_eq!(file.apex, "z.test");
    assert_eq!(read_zone_file(text, Some("Z.test.")).unwrap(), file);
    file
}

#[test]
fn cloudflare() {
    for dot in ["", "."] {
        let file = read(&format!(
            ";;\n;; Domain:     z.test.\n\
             z.test{dot}\t3600\tIN\tSOA\ta.ns.host.test. dns.host.test. 2050000001 1 2 3 4\n\
             z.test.\t86400\tIN\tNS\ta.ns.host.test.\n\
             app.z.test.\t1\tIN\tA\t192.0.2.1 ; it's the \"new\" one cf_tags=cf-proxied:true\n\
             z.test.\t1\tIN\tMX\t10 mx.mail.test.\n\
             z.test.\t1\tIN\tCNAME\tsite.pages.test.\n"
        ));
        assert_eq!(lines(&file), ["@ 300 MX 10 mx.mail.test.", "app 300 A 192.0.2.1"]);
        assert!(file.left_out[2].starts_with("line 7: z.test. CNAME: an alias to site.pages.test"));
        assert!(file.warnings[0].starts_with("line 5: app.z.test. A: was proxied"));
    }
    assert_eq!(lines(&read("$ORIGIN z.test.\na 1 A 192.0.2.1")), ["a 1 A 192.0.2.1"]);
}

#[test]
fn each_way_to_specify_the_domain() {
    for text in [
        // GoDaddy
        "; Domain: z.test\n$ORIGIN z.test.\n@\t3600\t IN \tSOA\ta.\tb. (\n\t1\n\t2 3 4 5\n\t) \n\
         @\t3600\t IN \tMX\t10\tmx.mail.test.",
        // cPanel
        "$TTL 3600\nz.test.\t86400\tIN\tSOA\ta.\tb.\t(\n\t1 ;Serial\n\t2 3 4 5\n\t)\n\
         @ IN MX 10 mx.mail.test.",
        // Azure
        "$TTL 300\n$ORIGIN z.test\n@ 3600 IN SOA a. b. ( 1 2 3 4 5 )\n@ 3600 IN MX 10 mx.mail.test.",
        // named-compilezone
        "$ORIGIN .\n$TTL 3600\t; 1 hour\nz.test IN SOA a. b. ( 1 2 3 4 5 )\n\t\tMX 10 mx.mail.test.\n\
         $ORIGIN z.test.\n",
        // dig axfr
        "z.test. 3600 IN SOA a. b. 1 2 3 4 5\nz.test. 3600 IN MX 10 mx.mail.test.\n\
         z.test. 3600 IN SOA a. b. 1 2 3 4 5\n;; XFR size: 3 records",
        "$origin z.test.\n@ mx 10 MX.mail.test.\n@ MX 10 mx.mail.test.\n; $INCLUDE old.keys",
    ] {
        assert_eq!(lines(&read(text)), [MX], "{text}");
    }
    // OVH
    let text =
        "$TTL 3600\n@\tIN SOA a. b. (1 2 3 4 5)\n  IN MX 10 mx.mail.test.\n 600 IN TXT \"a\"";
    assert_eq!(lines(&read_zone_file(text, Some("z.test")).unwrap()), [MX, "@ 600 TXT \"a\""]);
}

#[test]
fn records_are_stored_in_a_form_that_older_nodes_serve() {
    for (line, expected) in [
        ("www CNAME @", "www 60 CNAME z.test."),
        ("a MX 10 @", "a 60 MX 10 z.test."),
        ("@ CNAME www", "@ 60 ALIAS www.z.test."),
        ("_imap._tcp SRV 0 0 0   .", "_imap._tcp 60 SRV 0 0 0 ."),
        (r"\052.z.test. A 192.0.2.1", "* 60 A 192.0.2.1"),
        ("a IN 1h30m A 192.0.2.2", "a 5400 A 192.0.2.2"),
        ("my_host 7 in a 192.0.2.2", "my_host 7 A 192.0.2.2"),
        ("12345 CNAME send.test.", "12345 60 CNAME send.test."),
        ("bücher CNAME bücher.test.", "xn--bcher-kva 60 CNAME xn--bcher-kva.test."),
        (r"a TYPE1 \# 4 c000 0201", "a 60 A 192.0.2.1"),
        (r#"a TXT "v=DMARC1\; p=none\;""#, r#"a 60 TXT "v=DMARC1; p=none;""#),
        (r#"a TXT "p=AAAA" BB/B+B\;"#, r#"a 60 TXT "p=AAAA" "BB/B+B;""#),
        (r#"a TXT "a\059b caf\195\169" "é""#, r#"a 60 TXT "a;b café" "é""#),
        (r#"@ CAA 0 issue "ca.test; x=y""#, r#"@ 60 CAA 0 issue "ca.test; x=y""#),
        (r#"@ CAA 0 issuewild ";""#, r#"@ 60 CAA 0 issuewild ";""#),
        (r#"@ CAA 0 iodef "mailto:a@b.test""#, r#"@ 60 CAA 0 iodef "mailto:a@b.test""#),
        (
            r#"@ HTTPS 1 . ipv4hint="192.0.2.1" alpn="h3,h2" ech="AAT+DQAA""#,
            r#"@ 60 HTTPS 1 . alpn=h3,h2 ipv4hint=192.0.2.1 ech="AAT+DQAA""#,
        ),
        ("a SVCB 1 b alpn=h2 no-default-alpn", "a 60 SVCB 1 b.z.test. alpn=h2 no-default-alpn"),
        ("a SSHFP 1 1 ( ABCD\n EF01 )", "a 60 SSHFP 1 1 abcdef01"),
        (
            r#"a NAPTR 1 2 "U" "E2U+sip" "!^(.*)$!sip:\\1@a!" ."#,
            r#"a 60 NAPTR 1 2 "U" "E2U+sip" "!^(.*)$!sip:\\1@a!" ."#,
        ),
    ] {
        let file = read(&format!("$ORIGIN z.test.\n$TTL 60\n{line}\n"));
        assert_eq!(lines(&file), [expected]);
        assert_eq!((file.left_out.len(), file.warnings.len()), (0, 0), "{file:?}");
    }
}

#[test]
fn every_record_that_is_left_out_is_reported_by_line() {
    for (line, reason) in [
        ("@ ALIAS site.pages.test.", "an alias to site.pages.test"),
        ("blog ANAME site.pages.test.", "an alias to site.pages.test"),
        ("@ 86400 AWS ALIAS A lb.cloud.test. ABCDEFG false", "previous provider"),
        ("go URL301 https://a.test/", "previous provider"),
        ("@ SPF \"v=spf1 mx -all\"", "obsolete"),
        ("sub DS 12345 13 2 ABAB", "DNSSEC"),
        ("@ DNSKEY 257 3 13 AAAA==", "DNSSEC"),
        ("@ RRSIG MX 13 2 60 ( 20300101000000\n 20200101000000 1 z.test. AAAA )", "DNSSEC"),
        ("@ LOC 52 22 23.000 N 4 53 32.000 E -2.00m", "record type"),
        (r"@ TYPE65534 \# 1 00", "record type"),
        ("version CH TXT x", "class"),
        ("other.test. A 192.0.2.1", "not in z.test"),
        (r"a\.b A 192.0.2.1", "only names"),
    ] {
        let file = read(&format!("$ORIGIN z.test.\n@ MX 10 mx.mail.test.\n{line}\n"));
        assert_eq!(lines(&file), [MX]);
        let [report] = &file.left_out[..] else { panic!("{file:?}") };
        assert!(report.starts_with("line 3: ") && report.contains(reason), "{report}");
    }
}

#[test]
fn likely_mistakes_are_imported_with_a_warning() {
    for (line, expected) in [
        ("www.z.test A 192.0.2.1", "contains the domain twice"),
        ("@ MX 10 mx.mail.test", "means mx.mail.test.z.test"),
        ("@ TXT v=spf1 mx -all", "without quotes"),
        ("_dmarc TXT v=DMARC1; p=none", "without quotes"),
        ("a ALIAS b\nb A 192.0.2.1", "not to the address of b.z.test"),
    ] {
        let file = read(&format!("$ORIGIN z.test.\n{line}\n"));
        let [warning] = &file.warnings[..] else { panic!("{file:?}") };
        assert!(warning.starts_with("line 2: ") && warning.contains(expected), "{warning}");
    }
}

#[test]
fn an_alias_to_an_app_of_the_cluster_is_imported() {
    let existing = Existing { hosts: &["*.shop.test".to_owned()], ..Existing::NONE };
    let file = existing.read("@ ALIAS a.shop.test.\nb ALIAS shop.test.", Some("z.test")).unwrap();
    assert_eq!(lines(&file), ["@ 3600 ALIAS a.shop.test."]);
}
