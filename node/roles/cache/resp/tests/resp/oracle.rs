//! The same random commands go to Redis and to this server: the replies must be the same.

use std::sync::mpsc;

use crate::churn::Churn;
use crate::nodes::{Format, Nodes};
use crate::support::{Client, Random, Redis, Reply, scale, server};
use crate::templates::{ON_ONE_NODE, TEMPLATES};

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

fn word(kind: &str, tag: &str, random: &mut Random) -> String {
    // One in twelve keys has something else than the command is for.
    let keys = |random: &mut Random, kind: &str| {
        let kind = if random.below(12) == 0 { random.of(&["s", "h", "l", "t", "z"]) } else { kind };
        format!("{tag}{kind}{}", random.below(3))
    };
    match kind {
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
        let templates = TEMPLATES.lines().chain(ON_ONE_NODE.lines());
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
        let templates = TEMPLATES.lines().filter(|line| !line.is_empty() && !differs(line));
        Self { templates: templates.collect(), is_sharded: true, ..Self::for_one_node(seed) }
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
];

/// The reply without what may differ.
fn plain(name: &str, reply: Reply) -> Reply {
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
    match reply {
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

/// Whether two replies say the same. A second may begin between the two servers' answers.
fn is_same(name: &str, expected: &Reply, found: &Reply) -> bool {
    match (expected, found) {
        (Reply::Int(expected), Reply::Int(found)) if matches!(name, "EXPIRETIME" | "TTL") => {
            expected.abs_diff(*found) <= 1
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
    let mut differences = Vec::new();
    // Commands of the transaction that is open.
    let mut queued: Vec<String> = Vec::new();
    for line in FIRST {
        assert_eq!(theirs.ask(line), ours.ask(line), "{line}");
    }
    for _ in 0..rounds / TOGETHER {
        between();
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
            let is_same = match (&expected, &found) {
                (Reply::Array(expected), Reply::Array(found)) if name == "EXEC" => {
                    let mut all = queued.iter().zip(expected.iter().zip(found));
                    expected.len() == found.len() && all.all(|(name, (a, b))| is_same(name, a, b))
                }
                _ => is_same(name, &expected, &found),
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

#[test]
fn replies_are_those_of_redis_through_a_node_without_keys() {
    let nodes = Nodes::with_owner(2);
    compare(nodes.client(0), Commands::for_one_node(3), "2", 3_000, || ());
}

#[test]
fn replies_are_those_of_redis_while_slots_move_and_nodes_restart() {
    let nodes = Nodes::start(Format::Current);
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
