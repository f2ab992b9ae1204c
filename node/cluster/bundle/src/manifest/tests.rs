use rung_api::{Engine, Locale};

use super::*;

const HELLO: &str = r#"
name = "hello"
domain = "Hello.test."

[web]
command = "./hello"
instances = 2
health = "/up"

[env]
GREETING = "hi"
WORKERS = 4
DEBUG = false
"#;

fn error_of(text: &str) -> ManifestError {
    parse_manifest(text).expect_err("must be refused")
}

#[test]
fn a_manifest_is_read_with_its_defaults() {
    let manifest = parse_manifest(HELLO).unwrap();
    assert_eq!(manifest.name, "hello");
    assert_eq!(manifest.domain, "hello.test");
    assert_eq!(manifest.web.command, "./hello");
    assert_eq!(manifest.web.instances, Instances::fixed(2));
    assert_eq!(manifest.web.health.as_deref(), Some("/up"));
    assert!(!manifest.web.allow_public_listen);
    assert_eq!(manifest.web.test, None);
    assert_eq!(manifest.web.drain_timeout(), Duration::from_secs(30));
    assert_eq!((manifest.web.idle_timeout(), manifest.web.buffer_bytes), (None, None));
    assert_eq!(manifest.web.start_timeout(), Duration::from_secs(120));
    assert_eq!(manifest.env["WORKERS"], "4");
    assert_eq!(manifest.env["DEBUG"], "false");
}

#[test]
fn a_start_may_take_as_long_as_the_manifest_says() {
    let manifest = parse_manifest(&HELLO.replace("[env]", "start_timeout = \"10m\"\n[env]"));
    assert_eq!(manifest.unwrap().web.start_timeout(), Duration::from_secs(600));
    let error = error_of(&HELLO.replace("[env]", "start_timeout = \"long\"\n[env]"));
    assert_eq!(error.line, Some(10));
}

#[test]
fn a_manifest_survives_storage() {
    let manifest = parse_manifest(HELLO).unwrap();
    let bytes = rung_proto::encoding::encode(&manifest);
    assert_eq!(rung_proto::encoding::decode::<Manifest>(&bytes).unwrap(), manifest);
}

#[test]
fn a_manifest_says_how_long_streams_may_be_silent() {
    let idle = |text: &str| HELLO.replace("[env]", &format!("idle_timeout = {text:?}\n[env]"));
    let manifest = parse_manifest(&idle("45m")).unwrap();
    assert_eq!(manifest.web.idle_timeout(), Some(Duration::from_secs(2700)));
    for wrong in ["0s", "999ms", "61m", "long"] {
        assert_eq!(error_of(&idle(wrong)).line, Some(10), "{wrong}");
    }
}

#[test]
fn a_manifest_says_how_much_is_kept_for_slow_clients() {
    let buffer = |text: &str| HELLO.replace("[env]", &format!("buffer = {text:?}\n[env]"));
    for (text, bytes) in [("0KB", 0), ("512KB", 524_288), ("3MB", 3_145_728), ("64GB", 64 << 30)] {
        assert_eq!(parse_manifest(&buffer(text)).unwrap().web.buffer_bytes, Some(bytes));
    }
    for wrong in ["", "1", "GB", "1 GB", "+1GB", "1gb", "65GB", "99999999999999999999KB"] {
        assert_eq!(error_of(&buffer(wrong)).line, Some(10), "{wrong}");
    }
}

#[test]
fn an_unknown_key_is_an_error_with_its_line() {
    let error = error_of(&HELLO.replace("instances = 2", "instnaces = 2"));
    assert_eq!(error.line, Some(7));
    assert!(error.message.contains("instnaces"), "{error}");
    let error = error_of(&format!("colour = 1\n{HELLO}"));
    assert_eq!(error.line, Some(1));
}

#[test]
fn every_value_is_checked_where_it_stands() {
    let cases = [
        (r#"name = "hello""#, r#"name = "Hello""#, 2),
        (r#"name = "hello""#, r#"name = "-x""#, 2),
        (r#"name = "hello""#, r#"name = "../x""#, 2),
        (r#"name = "hello""#, "name = \"\"", 2),
        (r#""Hello.test.""#, r#""a..b""#, 3),
        (r#""Hello.test.""#, r#""10.0.0.1""#, 3),
        (r#""Hello.test.""#, r#""a b""#, 3),
        (r#""./hello""#, r#"" ""#, 6),
        (r#""./hello""#, r#""a\u0000b""#, 6),
        ("instances = 2", "instances = \"5..2\"", 7),
        ("instances = 2", "instances = 1001", 7),
        ("instances = 2", "instances = -1", 7),
        ("instances = 2", "instances = \"+1\"", 7),
        (r#""/up""#, r#""up""#, 8),
        (r#""/up""#, r#""/u\r\nHost: x""#, 8),
        ("GREETING", "PORT", 11),
        ("GREETING", "RUNG_NODE", 11),
        ("GREETING", "\"A=B\"", 11),
        ("\"hi\"", "\"\\u0000\"", 11),
        ("\"hi\"", "1.5", 11),
    ];
    for (from, to, line) in cases {
        let error = error_of(&HELLO.replace(from, to));
        assert_eq!(error.line, Some(line), "{to}: {error}");
    }
}

const WORKERS: &str = r#"
[queue]
replicas = 1

[worker.resize]
command = "./resize"
queue = "thumbnails"
instances = "0..50"
target_wait = "2s"
drain_timeout = "1m"

[worker.mail]
command = "./mail"
"#;

#[test]
fn workers_are_read_with_their_defaults() {
    let manifest = parse_manifest(&format!("{HELLO}{WORKERS}")).unwrap();
    assert_eq!(manifest.queues(), Some(Queue { replicas: 1 }));
    let worker = |command: &str, queue: &str, instances, target_wait_ms, drain_timeout_ms| Worker {
        command: command.to_owned(),
        queue: queue.to_owned(),
        queues: Vec::new(),
        has_queue_key: queue == "thumbnails",
        backlog: None,
        instances,
        target_wait_ms,
        drain_timeout_ms,
        auto_rollback: None,
        strategy: Strategy::Rolling,
        has_strategy_key: false,
        limits: ResourceLimits::NONE,
    };
    let range = Instances { min: 0, max: 50 };
    assert_eq!(manifest.workers["resize"], worker("./resize", "thumbnails", range, 2000, 60_000));
    let one = Instances::fixed(1);
    assert_eq!(manifest.workers["mail"], worker("./mail", "mail", one, 5000, 600_000));
    let bytes = rung_proto::encoding::encode(&manifest);
    assert_eq!(rung_proto::encoding::decode::<Manifest>(&bytes).unwrap(), manifest);
    let only = parse_manifest(&format!("{HELLO}[worker.a]\ncommand = \"a\"\n")).unwrap();
    assert_eq!((only.queue, only.queues()), (None, Some(Queue::default())));
}

#[test]
fn what_is_wrong_with_workers_is_named_with_its_line() {
    let cases = [
        ("replicas = 1", "replicas = 5", 3),
        ("replicas = 1", "copies = 1", 3),
        ("[worker.resize]", "[worker.web]", 5),
        ("[worker.resize]", "[worker.Resize]", 5),
        ("\"./resize\"", "\"\"", 6),
        ("\"thumbnails\"", "\"a/b\"", 7),
        ("\"0..50\"", "\"50..0\"", 8),
        ("\"2s\"", "\"0s\"", 9),
        ("\"2s\"", "2", 9),
        ("\"1m\"", "\"1d\"", 10),
    ];
    let before = HELLO.matches('\n').count();
    for (from, to, line) in cases {
        let error = error_of(&format!("{HELLO}{}", WORKERS.replace(from, to)));
        assert_eq!(error.line, Some(before + line), "{to}: {error}");
    }
}

#[test]
fn data_centers_share_a_cache_only_if_the_app_says_so() {
    let with = |lines: &str| format!("{HELLO}[cache]\n{lines}\n");
    let cache = |lines| parse_manifest(&with(lines)).unwrap();
    for (lines, scope) in [
        ("", CacheScope::DataCenter),
        ("scope = \"dc\"", CacheScope::DataCenter),
        ("scope = \"cluster\"", CacheScope::Cluster),
    ] {
        let manifest = cache(lines);
        assert_eq!(manifest.cache.unwrap().scope, scope);
    }
    let error = error_of(&with("scope = \"world\""));
    assert!(error.message.contains("\"cluster\""), "{error}");
    for policy in ["policy = \"noeviction\"", "policy = \"volatile-lru\""] {
        assert!(cache(policy).cache.is_some());
    }
    let free = cache("headroom = \"20%\"");
    assert_eq!(free.cache.unwrap().headroom, 20);
    for wrong in ["\"20\"", "\"91%\"", "\"+5%\"", "\"%\"", "\"-1%\""] {
        let error = error_of(&with(&format!("headroom = {wrong}")));
        assert!(error.message.contains("20%"), "{wrong}: {error}");
    }
}

#[test]
fn a_locale_needs_postgresql() {
    let with = |lines: &str| format!("{HELLO}[db]\n{lines}\n");
    let manifest = parse_manifest(&with("engine = \"postgres\"\nlocale = \"C\"")).unwrap();
    assert_eq!(manifest.db.unwrap().locale, Some(Locale::C));
    assert!(error_of(&with("locale = \"C\"")).message.contains("needs engine"));
    let system = with("engine = \"postgres\"\nlocale = \"en_US.UTF-8\"");
    assert!(error_of(&system).message.contains("en-US"));
}

#[test]
fn each_consistency_level_is_read() {
    let with = |level: &str| format!("{HELLO}[db]\nconsistency = '{level}'\n");
    for level in [Consistency::Session, Consistency::PreferCurrent, Consistency::Current] {
        let manifest = parse_manifest(&with(level.name())).unwrap();
        assert_eq!(manifest.db.unwrap().consistency, Some(level));
    }
    assert!(error_of(&with("strong")).message.contains("prefer-current"));
}

#[test]
fn a_login_needs_postgresql() {
    let with = |name: &str| format!("{HELLO}[db]\nengine = 'postgres'\nlogin = '{name}'\n");
    assert!(parse_manifest(&with("web")).is_ok());
    for (text, expected) in [
        (with("rung_node"), "reserved"),
        (with("a@b"), "only letters"),
        (with("web").replace("postgres", "embedded"), "needs engine"),
    ] {
        assert!(error_of(&text).message.contains(expected), "{text}");
    }
}

#[test]
fn pooling_needs_postgresql() {
    let with = |lines: &str| format!("{HELLO}[db]\nengine = 'postgres'\n{lines}\n");
    let manifest = parse_manifest(&with("pool = 'transaction'\npool_size = 7")).unwrap();
    assert_eq!(manifest.db.unwrap().pool.unwrap().size, Some(7));
    for (text, expected) in [
        (with("pool = 'statement'"), "expected \"transaction\""),
        (with("pool_size = 7"), "needs pool"),
        (with("reads = 'replica'"), "\"replicas\" or"),
        (with("pool = 'transaction'\npool_size = 0"), "between 1 and"),
        (with("pool = 'transaction'").replace("postgres", "embedded"), "needs engine"),
    ] {
        assert!(error_of(&text).message.contains(expected), "{text}");
    }
}

#[test]
fn database_limits_need_postgresql() {
    let with = |lines: &str| format!("{HELLO}[db]\nengine = 'postgres'\n{lines}\n");
    let manifest = parse_manifest(&with("memory = '1GB'\ncpu = 2")).unwrap();
    let limits = manifest.db.unwrap().limits;
    assert_eq!((limits.memory_bytes, limits.millicpus), (Some(1 << 30), Some(2000)));
    for (text, expected) in [
        (with("memory = '64MB'"), "at least \"128MB\""),
        (with("cpu = 0.05"), "at least 0.1"),
        (with("cpu = 1").replace("postgres", "embedded"), "needs engine"),
    ] {
        assert!(error_of(&text).message.contains(expected), "{text}");
    }
}

#[test]
fn an_engine_is_named_or_left_to_the_database() {
    let with = |lines: &str| format!("{HELLO}[db]\n{lines}\n");
    let db = |lines| parse_manifest(&with(lines)).unwrap();
    let limits = crate::ResourceLimits::NONE;
    let default = Db {
        replicas: 2,
        engine: None,
        locale: None,
        pool: None,
        replica_reads: false,
        transaction_reads: false,
        consistency: None,
        limits,
    };
    assert_eq!(db("").db, Some(default));
    let postgres = db("engine = \"postgres\"");
    assert_eq!(postgres.db, Some(Db { engine: Some(Engine::Postgres), ..default }));
    let line = HELLO.matches('\n').count() + 2;
    assert_eq!(error_of(&with("engine = \"mysql\"")).line, Some(line));
}

#[test]
fn a_manifest_without_workers_is_stored_as_it_always_was() {
    let manifest = parse_manifest(HELLO).unwrap();
    let stored = rung_proto::encoding::encode(&manifest);
    let has = |word: &str| stored.windows(word.len()).any(|part| part == word.as_bytes());
    assert!(has("domain") && !has("queue") && !has("workers"));
}

#[test]
fn a_manifest_without_web_is_refused() {
    let error = error_of("name = \"a\"\ndomain = \"a.test\"\n");
    assert!(error.message.contains("[web]"), "{error}");
}

#[test]
fn durations_have_a_unit_and_a_bound() {
    assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
    assert_eq!(parse_duration("5m"), Ok(Duration::from_secs(300)));
    let manifest = parse_manifest(&HELLO.replace("instances = 2", "drain_timeout = \"1h\""));
    let manifest = manifest.unwrap();
    assert_eq!(manifest.web.drain_timeout_ms, 3_600_000);
    for wrong in ["", "5", "5h", "s", "-1s", "99999999999999999999s", "2000m", "1 s"] {
        assert!(parse_duration(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn instances_print_as_they_are_read() {
    for text in ["0", "1", "2..8", "1000"] {
        assert_eq!(text.parse::<Instances>().unwrap().to_string(), text);
    }
    assert_eq!("3..3".parse::<Instances>().unwrap(), Instances::fixed(3));
}

#[test]
fn an_oversized_manifest_is_refused_before_it_is_parsed() {
    let error = error_of(&"#".repeat(MAX_BYTES + 1));
    assert!(error.message.contains("more than"), "{error}");
}

proptest::proptest! {
    #[test]
    fn no_text_makes_the_parser_panic(text in ".{0,400}", at in 0usize..200, insert in ".{0,8}") {
        let _ = parse_manifest(&text);
        let mut mutated = HELLO.to_owned();
        let at = (0..=at.min(HELLO.len())).rev().find(|i| HELLO.is_char_boundary(*i)).unwrap_or(0);
        mutated.insert_str(at, &insert);
        let _ = parse_manifest(&mutated);
    }
}

#[test]
fn files_have_a_folder_and_a_place_on_the_site() {
    let read = |section: &str| {
        let text = format!("name = \"a\"\ndomain = \"a.test\"\n[web]\ncommand = \"x\"\n{section}");
        parse_manifest(&text).map(|manifest| manifest.files)
    };
    let files = |dir: &str, path: &str| {
        Some(Files {
            dir: dir.into(),
            path: path.into(),
            fallback: None,
            fallback_except: Vec::new(),
            rules: None,
        })
    };
    assert_eq!(read("[static]\ndir = \"public/\"").unwrap(), files("public", "/static"));
    let elsewhere = read("[static]\ndir = \"web/public\"\npath = \"/assets/\"").unwrap();
    assert_eq!(elsewhere, files("web/public", "/assets"));
    for bad in ["dir = \"../x\"", "dir = \"/etc\"", "dir = \"\"", "dir = \"x\"\npath = \"x\"", ""] {
        let error = read(&format!("[static]\n{bad}")).unwrap_err();
        assert!(error.line.is_some(), "{bad}: {error}");
    }
}

#[test]
fn metrics_are_queries_of_the_apps_database() {
    let with = |metrics: &str| format!("{HELLO}\n[db]\n[metrics]\n{metrics}");
    let manifest = parse_manifest(&with("users = \"SELECT 1\"\nrevenue = '''\nSELECT 2'''"));
    let manifest = manifest.unwrap();
    assert_eq!(manifest.metrics["revenue"], "SELECT 2");
    assert_eq!(manifest.metrics.len(), 2);
    let long = format!("a = \"{}\"", "x".repeat(5000));
    for wrong in
        ["\"a-b\" = \"x\"", "1a = \"x\"", "A = \"x\"", "a = \" \"", "a = \"\\u0000\"", &long]
    {
        assert_eq!(error_of(&with(wrong)).line, Some(17), "{wrong}");
    }
    let error = error_of(&format!("{HELLO}\n[metrics]\nusers = \"SELECT 1\""));
    assert!(error.message.contains("[db]"), "{error}");
}
