//! Fixed exchanges of several clients go to Redis and to this server: what random commands on one
//! connection cannot compare.
//!
//! A line begins with a client, `a` to `c`, and a mark. After `:` comes a command whose reply is
//! compared; after `~` only the reply's type is; after `>` none is read. `<` compares that many
//! messages, and `.` expects the connection to be closed. `blocked N` waits
//! for that many blocked clients. `#a` is the ID of a client, and `\n` and `\t` are white space.

use std::mem::discriminant;

use crate::nodes::Nodes;
use crate::oracle::plain;
use crate::support::{Client, Redis, Reply, await_blocked, server};

const BLOCKING: &str = "
a> BRPOPLPUSH {k}from {k}to 0
blocked 1
b: SET {k}to string
b: RPUSH {k}from x
a< 1
b: LLEN {k}from
a> BLPOP {k}first {k}second 0
blocked 1
b: SET {k}first string
b: RPUSH {k}second x
a< 1
a> BZMPOP 0 2 {k}z1 {k}z2 MAX COUNT 2
blocked 1
b: RPUSH {k}z1 x
b: ZADD {k}z2 1 a 2 b 3 c
a< 1
b: XADD {k}s 1-1 old 1
a> XREAD BLOCK 0 STREAMS {k}other {k}s $ $
blocked 1
b: XADD {k}s 2-1 new 1
a< 1
b: XGROUP CREATE {k}s g $
a> XREADGROUP GROUP g one BLOCK 0 STREAMS {k}s >
blocked 1
c> XREADGROUP GROUP g two BLOCK 0 COUNT 1 STREAMS {k}s >
blocked 2
b: XADD {k}s 3-1 job 1
a< 1
b: XPENDING {k}s g
b: XGROUP SETID {k}s g 0
b: XADD {k}s 4-1 job 2
c< 1
b: XGROUP SETID {k}s g $
a> XREADGROUP GROUP g one BLOCK 0 STREAMS {k}s >
blocked 1
b: XGROUP DESTROY {k}s g
a< 1
b: XGROUP CREATE {k}s g $
a> XREADGROUP GROUP g one BLOCK 0 STREAMS {k}s >
blocked 1
b: DEL {k}s
a< 1
a> BRPOP {k}list 0
blocked 1
b: CLIENT UNBLOCK #a
a< 1
a> XREAD BLOCK 0 STREAMS {k}s 0
blocked 1
b: CLIENT UNBLOCK #a ERROR
a< 1
b: CLIENT UNBLOCK #a
b: CLIENT UNBLOCK #a SOON
a> BLPOP {k}list 0
blocked 1
b: CLIENT KILL ID #a
a.
blocked 0
b: RPUSH {k}list x
b: LLEN {k}list
";

const CONNECTIONS: &str = "
a> CLIENT REPLY SKIP
a> INCR n
a: INCR n
a> CLIENT REPLY OFF
a> INCR n
a> NOTHING
a> BLPOP list 0.001
a> CLIENT REPLY SKIP
a: CLIENT REPLY ON
a: GET n
a: CLIENT REPLY LOUD
a: CLIENT KILL 127.0.0.1:1
a: CLIENT KILL ID 0
a: CLIENT KILL TYPE odd
a: CLIENT KILL USER nobody
a: CLIENT KILL ID #a
a: CLIENT KILL ID #a SKIPME
a: CLIENT LIST TYPE pubsub
a: CLIENT LIST ID x
b: SUBSCRIBE news
a: CLIENT KILL TYPE pubsub
b.
a: CLIENT KILL ID #a SKIPME no
a.
c: CLUSTER INFO
c: READONLY
c: READWRITE
c: AUTH nobody wrong
c~ TIME
c~ INFO
c: RESET
c: QUIT
c.
";

const KEYS: &str = "
a: RANDOMKEY
a: SADD {k}set x
a: RANDOMKEY
a~ MEMORY USAGE {k}set
a: MEMORY USAGE missing
a~ SCAN 0
a: SCAN x
a: SPOP {k}set
a: SADD {k}set x
a: SPOP {k}set 5
a: SPOP {k}set
a: SET key value PXAT 99999999999999
a: PEXPIRETIME key
a~ PTTL key
a: PTTL missing
a: DUMP key
a: DUMP missing
a: COMMAND GETKEYS SORT a BY x STORE b
a: FLUSHALL
a: DBSIZE
a: GEOADD {k}g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 12.5 41.9 Rome
a: GEOSEARCHSTORE {k}d {k}g FROMMEMBER Rome BYRADIUS 900 km DESC COUNT 2 STOREDIST
a: ZRANGE {k}d 0 -1
a: ZCOUNT {k}d 400 450
a: GEOSEARCHSTORE {k}d {k}g FROMMEMBER Rome BYRADIUS 900 km COUNT 2
a: ZRANGE {k}d 0 -1 WITHSCORES
a: SET {k}bad HYLL
a: PFADD {k}bad x
a: PFCOUNT {k}g
a: MSET {k}a ohmytext {k}b mynewtext
a: LCS {k}a {k}b IDX WITHMATCHLEN
";

const SCRIPTS: &str = r"
a: EVAL #!lua\nreturn(redis.call('SET',KEYS[1],1)) 1 key
a: EVAL_RO #!lua\nreturn(1) 0
a: EVAL #!python\nreturn(1) 0
a: EVAL #!lua 0
a: EVAL #!lua\tflags=no-writes,allow-stale\nreturn(redis.pcall('SET',KEYS[1],1)) 1 key
a: EVAL_RO #!lua\tflags=no-writes\nreturn(redis.call('GET',KEYS[1])) 1 key
a: EVAL #!lua\tflags=\nreturn(1) 0
a: SCRIPT LOAD #!lua\tflags=odd\nreturn(1)
a: SCRIPT LOAD #!lua\tname=x\nreturn(1)
";

const CHANNELS: &str = "
a: SSUBSCRIBE news
a: SUBSCRIBE news
a: PSUBSCRIBE *
a: GET key
b: SPUBLISH news sharded
a< 1
b: PUBLISH news plain
a< 2
b: EVAL return(redis.call('SPUBLISH',KEYS[1],'x')) 1 news
a< 1
b: PUBSUB SHARDCHANNELS
b: PUBSUB CHANNELS
b: PUBSUB SHARDNUMSUB news olds
a: UNSUBSCRIBE
a: PUNSUBSCRIBE
a: PING
a: SUNSUBSCRIBE
a: SUNSUBSCRIBE
b: SPUBLISH news sharded
";

const TRACKING: &str = "
a~ HELLO 3
a: CLIENT TRACKING ON PREFIX x
a: CLIENT TRACKING ON BCAST OPTIN
a: CLIENT TRACKING ON BCAST PREFIX user PREFIX us
a: CLIENT TRACKING ON REDIRECT 99999
a: CLIENT TRACKING ON BCAST PREFIX user: PREFIX page:
a: CLIENT TRACKING ON BCAST PREFIX user:1
a: CLIENT TRACKING ON
a: CLIENT TRACKINGINFO
b: SET other 1
b: SET user:1 1
a< 1
b: HSET page:2 a 1
a< 1
b: SET user:1 2 PX 1
a< 2
a: CLIENT TRACKING OFF
a: CLIENT GETREDIR
c: SUBSCRIBE __redis__:invalidate
a: CLIENT TRACKING ON REDIRECT #c
a~ CLIENT GETREDIR
a: GET key
b: SET key 1
c< 1
a: GET key
b: CLIENT KILL ID #c
b: SET key 2
a< 1
a: CLIENT TRACKING OFF
b: CLIENT TRACKING ON BCAST REDIRECT #a
b: SET key 3
a< 1
";

/// Without client IDs, so that the clients are on different nodes.
const BROADCAST: &str = "
a~ HELLO 3
c~ HELLO 3
a: CLIENT TRACKING ON BCAST PREFIX user:
c: CLIENT TRACKING ON BCAST
b: SET other 1
c< 1
b: SET user:1 1
a< 1
c< 1
b: INCR user:2
a< 1
c< 1
b: XADD user:3 1 a 1
a< 1
c< 1
a: PING
";

const EVENTS: &str = "
a: CONFIG SET notify-keyspace-events Q
a: CONFIG SET notify-keyspace-events Kg$
a: CONFIG GET notify-keyspace-events
b: PSUBSCRIBE __key*
a: RPUSH {k}l x
a: SET {k}s 1 EX 100
b< 2
a: CONFIG SET notify-keyspace-events Enm
a: GET {k}new
a: INCR {k}new
b< 2
a: CONFIG SET notify-keyspace-events EA
a: CONFIG GET notify-keyspace-events
a: PERSIST {k}s
a: APPEND {k}s 1
a: DECR {k}s
a: RENAME {k}s {k}t
a: MOVE {k}t 1
a: MSET {k}a 1 {k}b 2
a: COPY {k}a {k}c
a: EXPIRE {k}a 0
a: GETDEL {k}b
a: SETBIT {k}c 1 1
a: PFADD {k}p x
b< 14
a: LPUSH {k}l y z
a: LMOVE {k}l {k}l LEFT RIGHT
a: SORT {k}l ALPHA STORE {k}m
a: LMPOP 1 {k}l RIGHT COUNT 2
a: RPOPLPUSH {k}l {k}m
a: LTRIM {k}m 1 0
b< 10
a: HMSET {k}h a 1
a: HINCRBY {k}h a 1
a: HDEL {k}h a
a: SADD {k}x a
a: SADD {k}x a
a: SMOVE {k}x {k}y a
a: SUNIONSTORE {k}x {k}y
a: SPOP {k}x
b< 11
a: ZADD {k}z 1 a 2 b 3 c
a: ZADD {k}z INCR 1 a
a: GEOADD {k}z 1 1 d
a: BZPOPMAX {k}z 0
a: ZMPOP 1 {k}z MIN
a: ZREMRANGEBYRANK {k}z 0 -1
b< 7
a: XGROUP CREATE {k}r g 0 MKSTREAM
a: XADD {k}r 1 a 1
a: XADD {k}r MAXLEN 1 2 a 1
a: XREADGROUP GROUP g one STREAMS {k}r >
a: XACK {k}r g 2
a: XDEL {k}r 2
a: EVAL return(redis.call('DEL',KEYS[1])) 1 {k}r
b< 7
a: PSETEX {k}e 1 x
b< 3
b: PING
";

const ALL: [&str; 8] =
    [BLOCKING, CONNECTIONS, KEYS, SCRIPTS, CHANNELS, TRACKING, BROADCAST, EVENTS];

/// The commands whose replies are compared.
pub fn commands() -> impl Iterator<Item = &'static str> {
    let lines = ALL.into_iter().flat_map(str::lines);
    lines.filter_map(|line| line.get(1..)?.strip_prefix([':', '~'])).map(str::trim_start)
}

/// The clients `a` to `c` of one server, and one for each node that can have blocked commands.
struct Side {
    clients: [Client; 3],
    ids: [String; 3],
    observers: Vec<Client>,
}

impl Side {
    fn new(mut clients: [Client; 3], observers: Vec<Client>) -> Self {
        let ids = clients.each_mut().map(|client| match client.ask("CLIENT ID") {
            Reply::Int(id) => id.to_string(),
            reply => panic!("{reply:?}"),
        });
        Self { clients, ids, observers }
    }

    fn play(&mut self, line: &str) -> Vec<Reply> {
        if let Some(count) = line.strip_prefix("blocked ") {
            await_blocked(&mut self.observers, count.parse().unwrap());
            return Vec::new();
        }
        let mut rest = line[2..].trim_start().replace("\\n", "\n").replace("\\t", "\t");
        for (name, id) in ["#a", "#b", "#c"].iter().zip(&self.ids) {
            rest = rest.replace(name, id);
        }
        let client = &mut self.clients[usize::from(line.as_bytes()[0] - b'a')];
        match &line[1..2] {
            ":" | "~" => return vec![plain(rest.split(' ').next().unwrap(), client.ask(&rest))],
            "<" => return (0..rest.parse().unwrap()).map(|_| message(client, &self.ids)).collect(),
            ">" => client.say(&rest),
            _ => assert!(client.is_closed(), "{line}"),
        }
        Vec::new()
    }
}

/// The next message, with the position of a client in place of its ID.
fn message(client: &mut Client, ids: &[String]) -> Reply {
    let mut message = client.hear();
    if let Reply::Push(words) = &mut message
        && let [_, Reply::Int(id)] = &mut words[..]
    {
        *id = ids.iter().position(|it| *it == id.to_string()).unwrap() as i64;
    }
    message
}

fn compare(scenario: &str, clients: [Client; 3], observers: Vec<Client>) {
    let redis = Redis::start();
    let connect = || Client::stranger(redis.address);
    let mut theirs = Side::new([connect(), connect(), connect()], vec![connect()]);
    let (mut ours, mut differences) = (Side::new(clients, observers), 0);
    for line in scenario.lines().filter(|line| !line.is_empty()) {
        println!("{line}");
        let (expected, found) = (theirs.play(line), ours.play(line));
        let has_same_type = || discriminant(&expected[0]) == discriminant(&found[0]);
        if expected != found && !(&line[1..2] == "~" && has_same_type()) {
            println!("  DIFFERS: expected {expected:?}\n  found {found:?}");
            differences += 1;
        }
    }
    assert_eq!(differences, 0);
}

fn on_one_node(scenario: &str) {
    let server = server();
    compare(scenario, [(); 3].map(|()| Client::new(&server)), vec![Client::new(&server)]);
}

/// Client IDs are per node, so a scenario that has some keeps its clients on one.
fn on_three_nodes(scenario: &str, nodes: &Nodes) {
    let has_ids = scenario.contains("#a");
    let clients = [0, 1, 2].map(|node| nodes.client(if has_ids { 0 } else { node }));
    let owners = nodes.server(0).directories().near.members().to_vec();
    let observers = owners.iter().map(|owner| nodes.client(owner.node.0 as usize - 1));
    compare(scenario, clients, observers.collect());
}

macro_rules! scenarios {
    ($($name:ident: $scenario:ident,)*) => {$(
        #[test]
        fn $name() {
            on_one_node($scenario);
            on_three_nodes($scenario, &Nodes::with_owner(2));
            on_three_nodes($scenario, &Nodes::start());
        }
    )*};
}

scenarios! {
    blocked_clients_are_served_and_released: BLOCKING,
    connections_are_muted_and_killed: CONNECTIONS,
    commands_with_random_or_binary_replies: KEYS,
    scripts_have_flags: SCRIPTS,
    shard_channels_are_separate: CHANNELS,
    tracking_broadcasts_and_redirects: TRACKING,
    broadcasts_reach_every_node: BROADCAST,
    keyspace_events_are_published: EVENTS,
}

#[test]
fn commands_have_the_arity_the_keys_and_the_flags_of_redis() {
    let (server, redis) = (server(), Redis::start());
    let (mut ours, mut theirs) = (Client::new(&server), Client::stranger(redis.address));
    let Reply::Array(names) = ours.ask("COMMAND LIST") else { panic!() };
    let mut differences = Vec::new();
    for name in names {
        let Reply::Text(name) = name else { panic!() };
        // Redis describes the subcommands, and gives scripts the flags of their source.
        let is_described_elsewhere = ["eval", "xgroup", "xinfo", "object", "memory"];
        if name.contains('.') || is_described_elsewhere.iter().any(|it| name.starts_with(it)) {
            continue;
        }
        let [found, expected] = [&mut ours, &mut theirs].map(|client| {
            let Reply::Array(all) = client.ask(&format!("COMMAND INFO {name}")) else { panic!() };
            let [Reply::Array(info)] = &all[..] else { panic!("{name}") };
            let Reply::Array(flags) = &info[2] else { panic!() };
            let flags = ["write", "readonly", "denyoom"].map(|it| flags.contains(&Reply::text(it)));
            // Channels are not keys: every node serves all of them.
            let has_channels = name.ends_with("subscribe") || name.ends_with("publish");
            (info[1].clone(), flags, (!has_channels).then(|| info[3..6].to_vec()))
        });
        if found != expected {
            differences.push(format!("{name}: {expected:?} but {found:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
