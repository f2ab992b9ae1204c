//! Requests for static files: hidden files stay hidden, and every response can be parsed.
#![no_main]

use std::fs;
use std::sync::{Arc, LazyLock};

use libfuzzer_sys::fuzz_target;
use rung_cdn::Field;
use rung_lb::head::HeadLimits;
use rung_lb::request_head::{Method, parse_request};
use rung_lb::response_head::parse_response;
use rung_static::{Availability, Content, FileSet, Lookup, MemoryBudget, Mount, Release, Site};

const SECRET: &str = "secret";

struct Loaded(FileSet);

impl Release for Loaded {
    fn files(&self) -> Availability<'_> {
        Availability::Ready(&self.0)
    }
}

static SITE: LazyLock<Site<Loaded>> = LazyLock::new(|| {
    let dir = tempfile::tempdir().expect("a directory");
    fs::create_dir(dir.path().join("a")).expect("a directory");
    let page = "page ".repeat(300);
    for (name, text) in [("a/index.html", &*page), ("a/index.html.br", "br"), ("a/.env", SECRET)] {
        fs::write(dir.path().join(name), text).expect("a file");
    }
    let files = FileSet::index(dir.path(), dir.path(), &MemoryBudget::new(1 << 20), |_| false);
    let mount = Mount {
        release: Arc::new(Loaded(files.expect("an index"))),
        number: 1,
        withdrawn: [].into(),
        version: "1".to_owned(),
        prefix: String::new(),
        fallback: Some("a/index.html".to_owned()),
        fallback_except: vec!["/api".to_owned()],
        rules: Default::default(),
    };
    let (incoming, recent, older) = Default::default();
    Site { has_app: false, current: Some(mount), incoming, recent, older }
});

fuzz_target!(|bytes: &[u8]| {
    let Ok(Some((request, _))) = parse_request(bytes, &HeadLimits::default()) else { return };
    let fields: Vec<Field<'_>> = request.named_fields().collect();
    match SITE.look(request.path(), false, &fields) {
        Lookup::Response(response) => {
            let limits = HeadLimits { head_bytes: 1 << 20, ..HeadLimits::default() };
            let parsed = parse_response(&response.head, Method::Get, &limits);
            let (head, length) = parsed.expect("a valid head").expect("a complete head");
            assert_eq!(length, response.head.len());
            assert_eq!(head.content_length.unwrap_or(0), response.body.size() as u64);
            assert!(!matches!(response.body, Content::Memory(body) if body == SECRET));
        }
        Lookup::Compress(compression) => compression.run(),
        Lookup::Miss | Lookup::Load(_) => panic!("a loaded site without an app has no response"),
    }
});
