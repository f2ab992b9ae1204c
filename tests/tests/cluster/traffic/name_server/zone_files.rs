//! Importing and checking a zone that encloses the domain of the app `hello`.

use std::net::UdpSocket;
use std::thread::JoinHandle;

use rung_tests::{Cluster, eventually};

use super::{GONE, addresses, dig};

const ZONE: &str = "$ORIGIN test.\r\n\
    hello MX 10 mx.mail.example.\r\n\
    hello A 192.0.2.1\r\n\
    k._domainkey.hello TXT v=DKIM1\\;p=AAAA\r\n\
    blog ALIAS site.pages.example.\r\n\
    ns1 A 192.0.2.53\r\n\
    @ CAA 0 issue \"other-ca.example\"\r\n";

pub fn import_and_check(cluster: &Cluster) {
    let path = cluster.dir().join("test.zone");
    let import = |text: &str, flags: &[&str]| {
        let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write::<_, Vec<u8>>(&path, utf16).expect("the zone file is written");
        cluster.ctl(&[&["dns", "import", path.to_str().expect("a UTF-8 path")], flags].concat())
    };
    let short = |name: &str, kind: &str| dig(cluster, "n1", &[name, kind, "+short"]).stdout;

    import(ZONE, &["--dry-run"]).expect(3).saying("add    hello 3600 MX 10 mx.mail.example.");
    cluster.ctl(&["dns", "ls", "test"]).expect(5);
    import(&format!("{ZONE}bad A 192.0.2\r\n"), &[]).expect(2).saying("line 8");
    import(ZONE, &[]).expect(0).saying("left out: line 5: blog.test. ALIAS");
    eventually("the app's zone serves the imported mail records", GONE, || {
        short("hello.test", "MX").contains("mx.mail.example.")
    });
    assert!(short("k._domainkey.hello.test", "TXT").contains("\"v=DKIM1;p=AAAA\""));
    let served = addresses(cluster, "n1", &[]);
    assert!(!served.is_empty() && !served.contains(&"192.0.2.1".to_owned()), "{served:?}");

    let export = cluster.ctl(&["dns", "export", "test"]).expect(0).stdout;
    import(&export, &[]).expect(0).saying("nothing to do");
    let without_mail = ZONE.replace("hello MX 10 mx.mail.example.\r\n", "");
    import(&without_mail, &[]).expect(5).saying("--yes");
    import(&export, &[]).expect(0).saying("nothing to do");
    import(&without_mail, &["--yes"]).expect(0).saying("remove hello 3600 MX");
    import(&format!("{ZONE}old TXT x\r\n"), &[]).expect(0);
    import(ZONE, &[]).expect(0).saying("remove old");
    import("", &["--domain", "test"]).expect(5).saying("--accept-data-loss");

    let (resolver, thread) = resolver_with_ds_record();
    let check = cluster.ctl(&["dns", "check", "test", "--resolver", &resolver]).expect(0);
    check.saying("has a DS record").saying("the CAA records of test").saying("A 192.0.2.53");
    thread.join().expect("the resolver was queried");
    cluster.ctl(&["doctor"]).saying("hello.test A 192.0.2.1 of test is not served");

    cluster.ctl(&["dns", "rm", "hello.test", "MX"]).expect(0);
    eventually("the inherited record is removed", GONE, || {
        !short("hello.test", "MX").contains("mx.mail.example.")
    });
    import("", &["--domain", "test", "--accept-data-loss"]).expect(0).saying("remove ns1");
}

/// The address of a resolver on loopback that responds to one query with a DS record.
fn resolver_with_ds_record() -> (String, JoinHandle<()>) {
    const OPT_BYTES: usize = 11;
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    socket.set_read_timeout(Some(GONE)).expect("a timeout");
    let address = socket.local_addr().expect("an address").to_string();
    let thread = std::thread::spawn(move || {
        let mut query = [0; 512];
        let (length, client) = socket.recv_from(&mut query).expect("a query");
        let header = b"\x81\x80\0\x01\0\x01\0\0\0\0";
        let record = b"\xc0\x0c\0\x2b\0\x01\0\0\0\x3c\0\x08\x30\x39\x0d\x02\xab\xab\xab\xab";
        let response = [&query[..2], header, &query[12..length - OPT_BYTES], record].concat();
        socket.send_to(&response, client).expect("the response is sent");
    });
    (address, thread)
}
