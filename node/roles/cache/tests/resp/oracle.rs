//! The same random commands go to Redis and to this server: the replies must be the same.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::churn::Churn;
use crate::nodes::Nodes;
use crate::support::{Client, Random, Redis, Reply, scale, server};
use crate::templates::{DERIVED, ON_ONE_NODE, STREAMS, TEMPLATES};

const VALUES: &[&str] = &[
    "0",
    "1",
    "-1",
    "10",
    "3.5",
    "hello",
    "",
    "a\r\nb",
    "1234567890123",
    "07",
    "foobar",
    "1e3",
    "-0.25",
    "\u{7f}",
];
const MEMBERS: &[&str] = &["a", "b", "c", "d", "e", "aa", "ab", "1", "2", "3"];
const NUMBERS: &[&str] = &["0", "1", "2", "3", "5", "-1", "-2", "-3", "-100", "100", "x", "1.5"];
const FLOATS: &[&str] = &["1", "-1", "0.1", "1.5", "2.25", "-0.5", "3", "inf", "-inf", "x", "1e2"];
const SCORES: &[&str] = &["-inf", "+inf", "0", "1", "(1", "2", "(3", "-1", "5", "x", "(x"];
const NAMES: &[&str] = &["-", "+", "[a", "(a", "[b", "(c", "[aa", "(d", "a", ""];
const IDS: &[&str] =
    &["0", "1", "1-0", "1-1", "1-2", "2", "2-1", "2-2", "3", "3-1", "4-0", "1-1", "2-0", "x", "1-"];
const NEW_IDS: &[&str] = &["0-*", "1-*", "1-*", "2-*", "2-*", "3-*", "3-*", "4-*"];
const ID_RANGES: &[&str] = &["-", "+", "-", "+", "1", "2", "3", "(1", "(2-1", "(0-0", "(-", "2-1"];
const DEGREES: &[&str] =
    &["0", "13.361389", "15.087269", "13.5", "14", "-0.1", "-71.06", "80", "179.9", "x"];
const DISTANCES: &[&str] = &["0", "50", "200", "2000", "3000", "30000", "-1", "x"];

fn word(kind: &str, tag: &str, random: &mut Random) -> String {
    // One in twelve keys has something else than the command is for.
    let keys = |random: &mut Random, kind: &str| {
        let kind = if random.below(12) == 0 { random.of(&["s", "h", "l", "t", "z"]) } else { kind };
        format!("{tag}{kind}{}", random.below(3))
    };
    match kind {
        "" => "$".to_owned(),
        "i" => random.of(IDS).to_owned(),
        "I" => random.of(NEW_IDS).to_owned(),
        "j" => random.of(ID_RANGES).to_owned(),
        "G" => random.of(&["workers", "workers", "workers", "mail"]).to_owned(),
        "c" => random.of(&["one", "two", "three"]).to_owned(),
        "d" => random.of(DEGREES).to_owned(),
        "k" => random.of(DISTANCES).to_owned(),
        "u" => random.of(&["m", "km", "KM", "mi", "ft", "x"]).to_owned(),
        // Patterns of SORT.
        "S" => format!("{tag}s*"),
        "H" => format!("{tag}h*->a"),
        // The bytes of a HyperLogLog and the precision of scores would differ in other keys.
        "p" | "g" | "q" => format!("{tag}{kind}{}", random.below(3)),
        "v" => random.of(VALUES).to_owned(),
        "m" => random.of(MEMBERS).to_owned(),
        "n" => random.of(NUMBERS).to_owned(),
        "e" => random.of(&["1000000", "0", "-1", "x"]).to_owned(),
        "f" => random.of(FLOATS).to_owned(),
        "b" => random.of(SCORES).to_owned(),
        "x" => random.of(NAMES).to_owned(),
        // Names have an order only among members with the same score.
        "y" => format!("{tag}y{}", random.below(3)),
        kind => keys(random, kind),
    }
}

/// Generates commands.
struct Commands {
    random: Random,
    templates: Vec<&'static str>,
    /// Keys are on several nodes, which change.
    is_sharded: bool,
    may_be_in_transaction: bool,
    /// Commands that must come next, the last one first.
    pending: Vec<Vec<String>>,
}

impl Commands {
    fn for_one_node(seed: u64) -> Self {
        Self::of(&[TEMPLATES, STREAMS, DERIVED, ON_ONE_NODE], seed)
    }

    fn of(templates: &[&'static str], seed: u64) -> Self {
        let templates = templates.iter().flat_map(|all| all.lines());
        let templates = templates.filter(|line| !line.is_empty()).collect();
        let (random, pending) = (Random(seed), Vec::new());
        Self { random, templates, is_sharded: false, may_be_in_transaction: false, pending }
    }

    /// Omits what `docs/reference/cache.md` lists as different: WATCH, which a move breaks, and key
    /// counts that make keys of other words.
    fn for_several_nodes(seed: u64) -> Self {
        let differs = |line: &str| {
            ["WATCH", "LMPOP $n", "SINTERCARD $n", "ZINTERCARD $n"]
                .iter()
                .any(|it| line.starts_with(it))
        };
        let mut commands = Self::of(&[TEMPLATES, STREAMS, DERIVED], seed);
        commands.templates.retain(|line| !differs(line));
        Self { is_sharded: true, ..commands }
    }

    fn next(&mut self) -> Vec<String> {
        if let Some(words) = self.pending.pop() {
            return words;
        }
        let template = self.random.of(&self.templates);
        let name = template.split(' ').next().unwrap();
        let is_refused = match name {
            // During a move they can get TRYAGAIN there.
            "KEYS" | "DBSIZE" | "FLUSHDB" => self.is_sharded,
            "HELLO" => true,
            _ => false,
        };
        if is_refused && self.may_be_in_transaction {
            return self.next();
        }
        let words = command(template, self.is_sharded, &mut self.random);
        match name {
            // Redis stores the sum with the digits of a long double. It is compared as a number,
            // then replaced before a command sees its length.
            "INCRBYFLOAT" | "HINCRBYFLOAT" => {
                let (prefix, end) = if name == "INCRBYFLOAT" { ("", 2) } else { ("H", 3) };
                let line = |name: &str, rest: &[String]| {
                    [&[format!("{prefix}{name}")], &words[1..end], rest].concat()
                };
                self.pending = vec![line("SET", &["2.5".to_owned()]), line("GET", &[])];
            }
            // Redis 7.0 fails it if an earlier command has left `errno` set. Reading a score clears
            // that.
            "SORT" | "SORT_RO" => {
                self.pending = vec![words];
                return ["ZADD", "none", "XX", "1.5", "a"].map(str::to_owned).to_vec();
            }
            "MULTI" => self.may_be_in_transaction = true,
            "EXEC" | "DISCARD" if words.len() == 1 => self.may_be_in_transaction = false,
            _ => {}
        }
        words
    }
}

const TAGS: &[&str] = &["{a}", "{b}", "{c}", "{d}"];
/// Commands that work for keys on different nodes.
const SPLIT: &[&str] = &["MGET ", "MSET ", "DEL ", "UNLINK ", "EXISTS ", "TOUCH "];

fn command(template: &str, is_sharded: bool, random: &mut Random) -> Vec<String> {
    let mut tag = if is_sharded { random.of(TAGS) } else { "" };
    let mut words = Vec::new();
    for part in template.split(' ') {
        if is_sharded && SPLIT.iter().any(|name| template.starts_with(name)) {
            tag = random.of(TAGS);
        }
        words.push(part.strip_prefix('$').map_or(part.to_owned(), |kind| word(kind, tag, random)));
    }
    // Another word could be a key on another node.
    if is_sharded {
        return words;
    }
    // Some are written wrong.
    match random.below(60) {
        // Redis finds keys in a malformed XREAD, which neither server would run.
        _ if template.starts_with("COMMAND GETKEYS XREAD") => {}
        // Without a count, those reply with any member.
        0 if words.len() > 1 && !template.contains("RAND") => drop(words.pop()),
        1 => words.push(random.of(&["x", "1", "WITHSCORES", "LIMIT"]).to_owned()),
        _ => {}
    }
    words
}

/// Commands whose replies have no order.
const UNORDERED: &[&str] = &[
    "KEYS",
    "HGETALL",
    "HKEYS",
    "HVALS",
    "HRANDFIELD",
    "HSCAN",
    "SMEMBERS",
    "SUNION",
    "SINTER",
    "SDIFF",
    "SRANDMEMBER",
    "SSCAN",
    "ZRANDMEMBER",
    "ZSCAN",
    "GEOSEARCH",
    "GEORADIUS",
    "GEORADIUS_RO",
    "GEORADIUSBYMEMBER",
    "GEORADIUSBYMEMBER_RO",
];

/// Fields of XINFO that depend on the time or on Redis's data structure.
const VARYING_FIELDS: &[&str] = &["idle", "seen-time", "radix-tree-keys", "radix-tree-nodes"];

/// Removes those fields, and the time from each pending entry.
fn without_times(mut replies: Vec<Reply>) -> Vec<Reply> {
    if let [Reply::Text(_), .., time @ Reply::Int(_), Reply::Int(_)] = &mut replies[..] {
        *time = Reply::Null;
    }
    for place in 1..replies.len() {
        if matches!(&replies[place - 1], Reply::Text(name) if VARYING_FIELDS.contains(&&**name)) {
            replies[place] = Reply::Null;
        }
    }
    replies
}

/// The reply without what may differ.
pub fn plain(name: &str, reply: Reply) -> Reply {
    let sorted = |mut replies: Vec<Reply>| {
        replies.sort_by(|left, right| left.partial_cmp(right).unwrap());
        replies
    };
    let each = |replies: Vec<Reply>| replies.into_iter().map(|it| plain(name, it)).collect();
    if name == "HELLO" && !matches!(reply, Reply::Error(_)) {
        // It has the ID of the connection.
        return Reply::Null;
    }
    let is_unordered = UNORDERED.contains(&name);
    let has_times = matches!(name, "XINFO" | "XPENDING");
    match reply {
        Reply::Array(it) if has_times => Reply::Array(without_times(each(it))),
        Reply::Map(it) if has_times => Reply::Map(without_times(each(it))),
        Reply::Array(it) if is_unordered => Reply::Array(sorted(each(it))),
        Reply::Set(it) if is_unordered => Reply::Set(sorted(each(it))),
        Reply::Map(it) if is_unordered => Reply::Map(sorted(each(it))),
        Reply::Array(it) => Reply::Array(each(it)),
        // How a text came to be is not kept.
        Reply::Text(text) if name == "OBJECT" && (text == "raw" || text == "int") => {
            Reply::text("embstr")
        }
        // By the older protocol scores are texts, which Redis 7.0 writes with all 17 digits.
        Reply::Text(text) if text.contains('.') => {
            text.parse().map_or(Reply::Text(text), Reply::Float)
        }
        other => other,
    }
}

/// Whether two replies say the same. The servers executed a command up to `max_lag` apart.
fn is_same(name: &str, expected: &Reply, found: &Reply, max_lag: Duration) -> bool {
    match (expected, found) {
        (Reply::Int(expected), Reply::Int(found)) if matches!(name, "EXPIRETIME" | "TTL") => {
            expected.abs_diff(*found) <= 1 + max_lag.as_secs()
        }
        _ => expected == found,
    }
}

/// What comes first, since no random command would lead there.
const FIRST: &[&str] = &[
    "SET s 9223372036854775807",
    "INCR s",
    "DECRBY s -9223372036854775808",
    "APPEND s x",
    "SETRANGE s 536870912 x",
    "SETBIT s 4294967296 1",
    "DEL s",
    "EXPIRE s 9223372036854775807",
    "SELECT 16",
    "HELLO 4",
    "AUTH a b c",
];

/// Commands that are on their way at a time.
const TOGETHER: usize = 50;

/// Compares `count` commands times the scale, and calls `between` ahead of each pipeline.
fn compare(
    mut ours: Client,
    mut generator: Commands,
    protocol: &str,
    count: usize,
    mut between: impl FnMut(),
) {
    let (redis, rounds) = (Redis::start(), count * scale());
    let mut theirs = Client::stranger(redis.address);
    theirs.ask(&format!("HELLO {protocol}"));
    ours.ask(&format!("HELLO {protocol}"));
    let (mut differences, mut max_lag) = (Vec::new(), Duration::ZERO);
    // Commands of the transaction that is open.
    let mut queued: Vec<String> = Vec::new();
    for line in FIRST {
        assert_eq!(theirs.ask(line), ours.ask(line), "{line}");
    }
    for _ in 0..rounds / TOGETHER {
        between();
        let sent = Instant::now();
        let commands: Vec<Vec<String>> = (0..TOGETHER).map(|_| generator.next()).collect();
        for words in &commands {
            let bytes: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            theirs.send(&bytes);
            ours.send(&bytes);
        }
        for words in commands {
            let name = words[0].as_str();
            let [expected, found] = [theirs.hear(), ours.hear()].map(|reply| match reply {
                Reply::Array(replies) if name == "EXEC" => {
                    let names = queued.iter();
                    Reply::Array(names.zip(replies).map(|(name, it)| plain(name, it)).collect())
                }
                reply => plain(name, reply),
            });
            max_lag = max_lag.max(sent.elapsed());
            let is_same = match (&expected, &found) {
                (Reply::Array(expected), Reply::Array(found)) if name == "EXEC" => {
                    let mut all = queued.iter().zip(expected.iter().zip(found));
                    expected.len() == found.len()
                        && all.all(|(name, (a, b))| is_same(name, a, b, max_lag))
                }
                _ => is_same(name, &expected, &found, max_lag),
            };
            match &expected {
                Reply::Text(text) if text == "QUEUED" => queued.push(name.to_owned()),
                _ if matches!(name, "EXEC" | "DISCARD") => queued.clear(),
                _ => {}
            }
            if !is_same {
                differences.push(format!("{words:?} -> {expected:?}\n  but {found:?}"));
            }
        }
        if differences.len() > 20 {
            break;
        }
    }
    assert!(differences.is_empty(), "{} differ:\n{}", differences.len(), differences.join("\n"));
    println!("{rounds} commands had the replies of Redis");
}

#[test]
fn replies_are_those_of_redis_by_the_older_protocol() {
    let server = server();
    compare(Client::new(&server), Commands::for_one_node(1), "2", 3_000, || ());
}

#[test]
fn replies_are_those_of_redis_by_the_newer_protocol() {
    let server = server();
    compare(Client::new(&server), Commands::for_one_node(2), "3", 3_000, || ());
}

/// Fewer kinds of commands lead to longer streams and fuller groups.
#[test]
fn replies_about_streams_are_those_of_redis() {
    let server = server();
    compare(Client::new(&server), Commands::of(&[STREAMS], 6), "2", 4_000, || ());
}

#[test]
fn replies_about_derived_types_are_those_of_redis() {
    let (server, writes) = (server(), "SET $s $v\nAPPEND $s $v\nHSET $h a $v\nRPUSH $l $m $m");
    compare(Client::new(&server), Commands::of(&[DERIVED, writes], 7), "2", 3_000, || ());
}

#[test]
fn every_command_is_compared() {
    let server = server();
    let Reply::Array(names) = Client::new(&server).ask("COMMAND LIST") else { panic!() };
    let templates = Commands::for_one_node(0).templates.into_iter();
    let lines = templates.chain(crate::scenarios::commands());
    let compared: Vec<_> = lines.filter_map(|line| line.split(' ').next()).collect();
    let missing = names.iter().filter(|name| {
        let Reply::Text(name) = name else { panic!("{name:?}") };
        // Redis has none with a dot: they serve the memcached port and `ctl cache top`.
        !name.contains('.') && !compared.contains(&&*name.to_uppercase())
    });
    let missing: Vec<_> = missing.collect();
    assert!(missing.is_empty(), "add these to templates.rs or scenarios.rs: {missing:?}");
}

#[test]
fn replies_are_those_of_redis_through_a_node_without_keys() {
    let nodes = Nodes::with_owner(2);
    compare(nodes.client(0), Commands::for_one_node(3), "2", 3_000, || ());
}

#[test]
fn replies_are_those_of_redis_while_slots_move_and_nodes_restart() {
    let nodes = Nodes::start();
    let mut churn = Churn::new(&nodes, 4);
    let (request, requests) = mpsc::sync_channel(0);
    std::thread::scope(|scope| {
        scope.spawn(|| requests.into_iter().for_each(|()| churn.step()));
        // Each change runs concurrently with the next pipelines.
        let mut pipelines = 0;
        compare(nodes.client(0), Commands::for_several_nodes(5), "3", 3_000, move || {
            pipelines += 1;
            if pipelines % 4 == 0 {
                request.send(()).unwrap();
            }
        });
    });
    churn.finish();
}
