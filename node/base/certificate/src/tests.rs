//! Files as CAs, OpenSSL and editors write them.

use std::fs;
use std::process::Command;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, date_time_ymd,
};

use crate::{CertificateError, KeyedChain, pem, read};

/// 2030-01-01.
const NOW_MS: u64 = 1_893_456_000_000;

type Ca = CertifiedIssuer<'static, KeyPair>;

fn ca(name: &str, parent: Option<&Ca>, until_year: i32) -> Ca {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(until_year, 1, 1);
    let key = KeyPair::generate().unwrap();
    match parent {
        Some(parent) => CertifiedIssuer::signed_by(params, key, parent).unwrap(),
        None => CertifiedIssuer::self_signed(params, key).unwrap(),
    }
}

struct Site {
    root: Ca,
    issuer: Ca,
    key: KeyPair,
    leaf: rcgen::Certificate,
}

impl Site {
    fn new() -> Self {
        Self::with(2040, |_| {})
    }

    fn with(issuer_until: i32, change: impl FnOnce(&mut CertificateParams)) -> Self {
        let root = ca("root", None, 2050);
        let (issuer, key) = (ca("issuer", Some(&root), issuer_until), KeyPair::generate().unwrap());
        let mut params =
            CertificateParams::new(["Shop.test".into(), "*.shop.test".into()]).unwrap();
        change(&mut params);
        let leaf = params.signed_by(&key, &issuer).unwrap();
        Self { root, issuer, key, leaf }
    }

    fn chain(&self) -> String {
        [self.leaf.pem(), self.issuer.pem(), self.root.pem()].concat()
    }

    fn read(&self) -> KeyedChain {
        read(&[self.chain().as_bytes(), self.key.serialize_pem().as_bytes()]).unwrap()
    }

    #[track_caller]
    fn expect(&self, files: &[&[u8]]) {
        let found = read(files).unwrap();
        assert_eq!(found.chain_pem(), self.chain());
        assert_eq!(found.key_pem(), self.key.serialize_pem());
        assert_eq!(found.names, ["shop.test", "*.shop.test"]);
    }
}

#[test]
fn every_order_in_one_file_or_several_gives_the_same_chain_without_the_key() {
    let site = Site::new();
    let pems = [site.leaf.pem(), site.issuer.pem(), site.root.pem(), site.key.serialize_pem()];
    let ders = [site.leaf.der(), site.issuer.der(), site.root.der(), site.key.serialized_der()];
    let orders = (0..256_usize).map(|code| [0, 2, 4, 6].map(|shift| (code >> shift) & 3));
    for order in orders.filter(|order| (0..4).all(|index| order.contains(&index))) {
        for parts in [order.map(|at| pems[at].as_bytes()), order.map(|at| ders[at])] {
            site.expect(&parts);
            site.expect(&[&parts.concat()]);
            site.expect(&[&parts.concat(), &parts.concat()]);
        }
    }
}

#[test]
fn spacing_and_encodings_do_not_matter() {
    let site = Site::new();
    let text = site.chain() + &site.key.serialize_pem();
    for line_end in ["\r\n", "\r", " \n", "\n    ", "\n\n", "\n\u{a0}", " ", "", "\\n"] {
        site.expect(&[text.replace('\n', line_end).as_bytes()]);
    }
    let marked = format!("\u{feff}{text}");
    site.expect(&[marked.as_bytes()]);
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        site.expect(&[&marked.encode_utf16().flat_map(unit).collect::<Vec<u8>>()]);
        let appended: Vec<u8> = site.chain().encode_utf16().flat_map(unit).collect();
        let error = read(&[&[text.as_bytes(), &appended].concat()]).unwrap_err();
        assert!(error.to_string().contains("zero byte"), "{error}");
    }
    site.expect(&[&[b"Bag Attributes\n friendlyName: M\xfcller\n", text.as_bytes()].concat()]);
    let key = site.key.serialize_pem();
    let bare: String = key.lines().filter(|line| !line.starts_with('-')).collect();
    site.expect(&[site.chain().as_bytes(), bare.as_bytes()]);
    // A key under the wrong label is still kept out of the chain.
    site.expect(&[text.replace("PRIVATE KEY", "CERTIFICATE").as_bytes()]);
}

#[test]
fn other_leaves_and_their_keys_are_dropped() {
    let (site, other) = (Site::new(), Site::new());
    let mut params = CertificateParams::new(["shop.test".into()]).unwrap();
    params.not_after = date_time_ymd(2020, 1, 1);
    let old = params.signed_by(&site.key, &site.issuer).unwrap();
    let stray = KeyPair::generate().unwrap().serialize_pem();
    let parts = [old.pem(), other.leaf.pem(), site.chain(), stray, site.key.serialize_pem()];
    site.expect(&[parts.concat().as_bytes()]);
}

#[test]
fn unreadable_files_are_refused_with_the_cause() {
    let (site, other) = (Site::new(), Site::new());
    let (chain, key) = (site.chain(), site.key.serialize_pem());
    let error = |files: &[&str]| {
        read(&files.iter().map(|it| it.as_bytes()).collect::<Vec<_>>()).unwrap_err()
    };
    assert_eq!(error(&[&chain]), CertificateError::NoKey);
    assert_eq!(error(&[&key]), CertificateError::NoCertificate);
    assert_eq!(error(&[&chain, &other.key.serialize_pem()]), CertificateError::KeyMismatch);
    assert_eq!(error(&["", &key]), CertificateError::UnknownFormat);
    assert_eq!(error(&["<html>404</html>", &key]), CertificateError::UnknownFormat);
    let request = pem::encode("CERTIFICATE REQUEST", b"request");
    assert_eq!(error(&[&request, &key]), CertificateError::SigningRequest);
    assert_eq!(error(&[&key.repeat(65)]), CertificateError::TooLarge);
    // A chain that is cut off anywhere in an issuer is never silently shortened.
    let (leaf, issuer) = (site.leaf.pem(), site.issuer.pem());
    let damaged = CertificateError::DamagedSection { line: leaf.lines().count() + 1 };
    for length in "-----BEGIN CERTIFICATE".len()..issuer.len() - "-----\n".len() {
        assert_eq!(error(&[&format!("{leaf}{}", &issuer[..length]), &key]), damaged);
    }
}

#[test]
fn certificates_that_clients_would_reject_fail_the_check() {
    let check = |site: Site| site.read().check(NOW_MS).map_err(|error| error.to_string());
    let fails = |site, cause: &str| assert!(check(site).unwrap_err().contains(cause), "{cause}");
    assert_eq!(check(Site::new()), Ok(()));
    fails(Site::with(2040, |it| it.not_after = date_time_ymd(2029, 3, 4)), "expired on Mar  4");
    fails(Site::with(2040, |it| it.not_before = date_time_ymd(2031, 1, 1)), "not valid before");
    fails(Site::with(2029, |_| {}), "its issuer expired");
    let client = vec![ExtendedKeyUsagePurpose::ClientAuth];
    fails(Site::with(2040, |it| it.extended_key_usages = client), "excludes TLS servers");
    let address = CertificateParams::new(["127.0.0.1".into()]).unwrap().subject_alt_names;
    fails(Site::with(2040, |it| it.subject_alt_names = address), "no DNS name");
}

#[test]
fn a_lone_certificate_is_completed_only_with_issuers_that_signed_it() {
    let (site, same_names) = (Site::new(), Site::new());
    let mut lone = read(&[site.leaf.der(), site.key.serialized_der()]).unwrap();
    lone.complete([same_names.chain().as_str()].into_iter(), NOW_MS);
    assert_eq!(lone.chain.len(), 1);
    lone.complete([same_names.chain().as_str(), &site.chain()].into_iter(), NOW_MS);
    assert_eq!(lone.chain_pem(), site.chain());
}

#[test]
fn the_files_of_openssl_are_read_or_refused_with_the_cause() {
    let directory = tempfile::tempdir().unwrap();
    let openssl = |arguments: &str| {
        let mut command = Command::new("openssl");
        let output = command.args(arguments.split(' ')).current_dir(&directory).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };
    let pair = |generate: &str| {
        let key = openssl(generate);
        fs::write(directory.path().join("key"), &key).unwrap();
        openssl("req -x509 -key key -subj /CN=a -addext subjectAltName=DNS:a.test -out crt");
        (fs::read(directory.path().join("crt")).unwrap(), key)
    };
    for generate in
        ["genrsa 2048", "ecparam -genkey -name prime256v1", "ecparam -genkey -name P-384"]
    {
        let (certificate, key) = pair(generate);
        let forms = ["pkey -in key", "pkey -in key -traditional", "pkey -in key -outform DER"];
        for key in forms.map(openssl).iter().chain([&key]) {
            let found = read(&[&certificate, key]).unwrap();
            let again = read(&[found.chain_pem().as_bytes(), found.key_pem().as_bytes()]).unwrap();
            assert_eq!((found.chain, found.key), (again.chain, again.key));
        }
        for form in [
            "x509 -in crt -outform DER",
            "x509 -in crt -text",
            "x509 -in crt -addtrust serverAuth",
            "crl2pkcs7 -nocrl -certfile crt",
            "crl2pkcs7 -nocrl -certfile crt -outform DER",
        ] {
            assert_eq!(read(&[&openssl(form), &key]).unwrap().chain_pem().as_bytes(), certificate);
        }
        for (form, error) in [
            ("pkey -in key -aes256 -passout pass:abcd", CertificateError::EncryptedKey),
            (
                "pkey -in key -traditional -aes256 -passout pass:abcd",
                CertificateError::EncryptedKey,
            ),
            (
                "pkcs8 -topk8 -in key -outform DER -passout pass:abcd",
                CertificateError::EncryptedKey,
            ),
            ("pkcs12 -export -in crt -inkey key -passout pass:", CertificateError::Pkcs12),
        ] {
            assert_eq!(read(&[&certificate, &openssl(form)]).unwrap_err(), error, "{form}");
        }
    }
    for (generate, error) in [
        ("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521", CertificateError::P521),
        ("genrsa 1024", CertificateError::UnsupportedKey),
    ] {
        let (certificate, key) = pair(generate);
        assert_eq!(read(&[&certificate, &key]).unwrap_err(), error);
    }
}
