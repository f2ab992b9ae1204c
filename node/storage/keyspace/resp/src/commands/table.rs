//! The commands that there are: how many words each takes, where its keys are, what it does.

use std::collections::HashMap;
use std::sync::LazyLock;

use foldhash::fast::FixedState;

use crate::commands::subcommands::PARTS;
use crate::commands::{
    Call, bitfield, bits, dump, geo, hashes, hyperloglog, keys, lcs, lists, sets, sort,
    sorted_algebra, sorted_ranges, sorted_sets, streams, strings, texts, top,
};
use crate::protocol::{Args, Outcome, integer, is};

/// What a command is like, as COMMAND tells.
pub const READS: u8 = 1;
pub const WRITES: u8 = 2;
/// It takes as long whatever the keys have.
pub const FAST: u8 = 4;
/// It may wait.
pub const WAITS: u8 = 8;
/// Where its keys are depends on its words.
pub const MOVABLE: u8 = 16;
/// It has parts, as [`PARTS`] says.
pub const PARTED: u8 = 32;
/// It is about all keys.
pub const GLOBAL: u8 = 64;
/// It takes elements from a collection, as the consumer of a queue does.
pub const POPS: u8 = 128;

/// Commands about the connection, or about more than keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Own {
    Auth,
    Client,
    Cluster,
    Command,
    Config,
    Discard,
    Echo,
    Exec,
    Hello,
    Info,
    Multi,
    Ping,
    Psubscribe,
    Publish,
    PubSub,
    Punsubscribe,
    Quit,
    ReadAnywhere,
    Reset,
    Script,
    Select,
    Spublish,
    Ssubscribe,
    Subscribe,
    Sunsubscribe,
    Time,
    Unsubscribe,
    Unwatch,
    Watch,
}

#[derive(Clone, Copy)]
pub enum Run {
    /// It reads and changes the data of one app.
    Data(fn(&mut Call) -> Outcome),
    /// A script does that, of the same app.
    Script,
    Own(Own),
}

pub struct Spec {
    pub name: &'static str,
    /// How many words it has with its name; at least so many, if it is negative.
    pub arity: i8,
    pub marks: u8,
    /// The first key, the last one, counted from the end if it is negative, and the step.
    pub keys: (u8, i8, u8),
    pub run: Run,
}

/// Whether so many words are right for an arity.
fn fits(arity: i8, words: usize) -> bool {
    let least = usize::from(arity.unsigned_abs());
    if arity < 0 { words >= least } else { words == least }
}

impl Spec {
    pub fn takes(&self, words: usize) -> bool {
        fits(self.arity, words)
    }

    pub fn is(&self, mark: u8) -> bool {
        self.marks & mark != 0
    }

    /// Whether it can add data, and so is refused while the store is full.
    pub fn adds_data(&self, args: Args) -> bool {
        let creates = || args.at(1).to_ascii_lowercase().starts_with(b"create");
        self.is(WRITES) && (self.always_adds_data() || self.name == "xgroup" && creates())
    }

    /// Redis's flag `denyoom`.
    pub fn always_adds_data(&self) -> bool {
        ADD_DATA.split(' ').any(|name| name == self.name)
    }
}

const fn data(
    name: &'static str,
    arity: i8,
    marks: u8,
    keys: (u8, i8, u8),
    run: fn(&mut Call) -> Outcome,
) -> Spec {
    Spec { name, arity, marks, keys, run: Run::Data(run) }
}

const fn own(name: &'static str, arity: i8, own: Own) -> Spec {
    Spec { name, arity, marks: FAST, keys: (0, 0, 0), run: Run::Own(own) }
}

const fn parted(name: &'static str, arity: i8, own: Own) -> Spec {
    Spec { name, arity, marks: FAST | PARTED, keys: (0, 0, 0), run: Run::Own(own) }
}

const fn script(name: &'static str, marks: u8) -> Spec {
    Spec { name, arity: -3, marks: marks | MOVABLE, keys: NONE, run: Run::Script }
}

const ONE: (u8, i8, u8) = (1, 1, 1);
const TWO: (u8, i8, u8) = (1, 2, 1);
const ALL: (u8, i8, u8) = (1, -1, 1);
const NONE: (u8, i8, u8) = (0, 0, 0);
const BUT_LAST: (u8, i8, u8) = (1, -2, 1);
const R: u8 = READS;
const RF: u8 = READS | FAST;
const W: u8 = WRITES;
const WF: u8 = WRITES | FAST;

/// All commands, by name.
pub static COMMANDS: &[Spec] = &[
    data("append", 3, WF, ONE, strings::append),
    own("auth", -2, Own::Auth),
    data("bitcount", -2, R, ONE, bits::bitcount),
    data("bitfield", -2, W, ONE, bitfield::bitfield),
    data("bitfield_ro", -2, RF, ONE, bitfield::bitfield_ro),
    data("bitop", -4, W, (2, -1, 1), bits::bitop),
    data("bitpos", -3, R, ONE, bits::bitpos),
    data("blmove", 6, W | POPS | WAITS, TWO, lists::blmove),
    data("blmpop", -5, W | POPS | WAITS | MOVABLE, NONE, lists::blmpop),
    data("blpop", -3, W | POPS | WAITS, BUT_LAST, lists::blpop),
    data("brpop", -3, W | POPS | WAITS, BUT_LAST, lists::brpop),
    data("brpoplpush", 4, W | POPS | WAITS, TWO, lists::brpoplpush),
    data("bzmpop", -5, W | POPS | WAITS | MOVABLE, NONE, sorted_sets::bzmpop),
    data("bzpopmax", -3, WF | POPS | WAITS, BUT_LAST, sorted_sets::bzpopmax),
    data("bzpopmin", -3, WF | POPS | WAITS, BUT_LAST, sorted_sets::bzpopmin),
    parted("client", -2, Own::Client),
    parted("cluster", -2, Own::Cluster),
    parted("command", -1, Own::Command),
    parted("config", -2, Own::Config),
    data("copy", -3, W, TWO, keys::copy),
    data("dbsize", 1, RF | GLOBAL, NONE, keys::dbsize),
    data("decr", 2, WF, ONE, strings::decr),
    data("decrby", 3, WF, ONE, strings::decrby),
    data("del", -2, W, ALL, keys::del),
    own("discard", 1, Own::Discard),
    data("dump", 2, R, ONE, dump::dump),
    own("echo", 2, Own::Echo),
    script("eval", W),
    script("eval_ro", R),
    script("evalsha", W),
    script("evalsha_ro", R),
    own("exec", 1, Own::Exec),
    data("exists", -2, RF, ALL, keys::exists),
    data("expire", -3, WF, ONE, keys::expire),
    data("expireat", -3, WF, ONE, keys::expireat),
    data("expiretime", 2, RF, ONE, keys::expiretime),
    data("flushall", -1, W | GLOBAL, NONE, keys::flushall),
    data("flushdb", -1, W | GLOBAL, NONE, keys::flushdb),
    data("geoadd", -5, W, ONE, geo::geoadd),
    data("geodist", -4, R, ONE, geo::geodist),
    data("geohash", -2, R, ONE, geo::geohash),
    data("geopos", -2, R, ONE, geo::geopos),
    data("georadius", -6, W | MOVABLE, ONE, geo::search::georadius),
    data("georadius_ro", -6, R, ONE, geo::search::georadius),
    data("georadiusbymember", -5, W | MOVABLE, ONE, geo::search::georadius),
    data("georadiusbymember_ro", -5, R, ONE, geo::search::georadius),
    data("geosearch", -7, R, ONE, geo::search::geosearch),
    data("geosearchstore", -8, W, TWO, geo::search::geosearchstore),
    data("get", 2, RF, ONE, strings::get),
    data("getbit", 3, RF, ONE, bits::getbit),
    data("getdel", 2, WF, ONE, strings::getdel),
    data("getex", -2, WF, ONE, strings::getex),
    data("getrange", 4, R, ONE, strings::getrange),
    data("getset", 3, WF, ONE, strings::getset),
    data("hdel", -3, WF, ONE, hashes::hdel),
    own("hello", -1, Own::Hello),
    data("hexists", 3, RF, ONE, hashes::hexists),
    data("hget", 3, RF, ONE, hashes::hget),
    data("hgetall", 2, R, ONE, hashes::hgetall),
    data("hincrby", 4, WF, ONE, hashes::hincrby),
    data("hincrbyfloat", 4, WF, ONE, hashes::hincrbyfloat),
    data("hkeys", 2, R, ONE, hashes::hkeys),
    data("hlen", 2, RF, ONE, hashes::hlen),
    data("hmget", -3, RF, ONE, hashes::hmget),
    data("hmset", -4, WF, ONE, hashes::hmset),
    data("hrandfield", -2, R, ONE, hashes::hrandfield),
    data("hscan", -3, R, ONE, hashes::hscan),
    data("hset", -4, WF, ONE, hashes::hset),
    data("hsetnx", 4, WF, ONE, hashes::hsetnx),
    data("hstrlen", 3, RF, ONE, hashes::hstrlen),
    data("hvals", 2, R, ONE, hashes::hvals),
    data("incr", 2, WF, ONE, strings::incr),
    data("incrby", 3, WF, ONE, strings::incrby),
    data("incrbyfloat", 3, WF, ONE, strings::incrbyfloat),
    own("info", -1, Own::Info),
    data("keys", 2, R | GLOBAL, NONE, keys::keys),
    data("keys.count", 2, R | GLOBAL, NONE, top::count),
    data("keys.largest", 2, R | GLOBAL, NONE, top::largest),
    data("lcs", -3, R, TWO, lcs::lcs),
    data("lindex", 3, R, ONE, lists::lindex),
    data("linsert", 5, W, ONE, lists::linsert),
    data("llen", 2, RF, ONE, lists::llen),
    data("lmove", 5, W | POPS, TWO, lists::lmove),
    data("lmpop", -4, W | POPS | MOVABLE, NONE, lists::lmpop),
    data("lpop", -2, WF | POPS, ONE, lists::lpop),
    data("lpos", -3, R, ONE, lists::lpos),
    data("lpush", -3, WF, ONE, lists::lpush),
    data("lpushx", -3, WF, ONE, lists::lpushx),
    data("lrange", 4, R, ONE, lists::lrange),
    data("lrem", 4, W, ONE, lists::lrem),
    data("lset", 4, W, ONE, lists::lset),
    data("ltrim", 4, W, ONE, lists::ltrim),
    data("memory", -2, R | PARTED, (2, 2, 1), keys::memory),
    data("mget", -2, RF, ALL, strings::mget),
    data("move", 3, WF, ONE, keys::move_to),
    data("mset", -3, W, (1, -1, 2), strings::mset),
    data("msetnx", -3, W, (1, -1, 2), strings::msetnx),
    own("multi", 1, Own::Multi),
    data("object", -2, R | PARTED, (2, 2, 1), keys::object),
    data("persist", 2, WF, ONE, keys::persist),
    data("pexpire", -3, WF, ONE, keys::pexpire),
    data("pexpireat", -3, WF, ONE, keys::pexpireat),
    data("pexpiretime", 2, RF, ONE, keys::pexpiretime),
    data("pfadd", -2, WF, ONE, hyperloglog::pfadd),
    data("pfcount", -2, R, ALL, hyperloglog::pfcount),
    data("pfmerge", -2, W, ALL, hyperloglog::pfmerge),
    own("ping", -1, Own::Ping),
    data("psetex", 4, W, ONE, strings::psetex),
    own("psubscribe", -2, Own::Psubscribe),
    data("pttl", 2, RF, ONE, keys::pttl),
    own("publish", 3, Own::Publish),
    parted("pubsub", -2, Own::PubSub),
    own("punsubscribe", -1, Own::Punsubscribe),
    own("quit", -1, Own::Quit),
    data("randomkey", 1, R | GLOBAL, NONE, keys::randomkey),
    data("rename", 3, W, TWO, keys::rename),
    data("renamenx", 3, WF, TWO, keys::renamenx),
    own("readonly", 1, Own::ReadAnywhere),
    own("readwrite", 1, Own::ReadAnywhere),
    own("reset", 1, Own::Reset),
    data("restore", -4, W, ONE, dump::restore),
    data("rpop", -2, WF | POPS, ONE, lists::rpop),
    data("rpoplpush", 3, W | POPS, TWO, lists::rpoplpush),
    data("rpush", -3, WF, ONE, lists::rpush),
    data("rpushx", -3, WF, ONE, lists::rpushx),
    data("sadd", -3, WF, ONE, sets::sadd),
    data("scan", -2, R | GLOBAL, NONE, keys::scan),
    data("scard", 2, RF, ONE, sets::scard),
    parted("script", -2, Own::Script),
    data("sdiff", -2, R, ALL, sets::sdiff),
    data("sdiffstore", -3, W, ALL, sets::sdiffstore),
    own("select", 2, Own::Select),
    data("set", -3, W, ONE, strings::set),
    data("setbit", 4, W, ONE, bits::setbit),
    data("setex", 4, W, ONE, strings::setex),
    data("setnx", 3, WF, ONE, strings::setnx),
    data("setrange", 4, W, ONE, strings::setrange),
    data("sinter", -2, R, ALL, sets::sinter),
    data("sintercard", -3, R | MOVABLE, NONE, sets::sintercard),
    data("sinterstore", -3, W, ALL, sets::sinterstore),
    data("sismember", 3, RF, ONE, sets::sismember),
    data("smembers", 2, R, ONE, sets::smembers),
    data("smismember", -3, RF, ONE, sets::smismember),
    data("smove", 4, WF, TWO, sets::smove),
    data("sort", -2, W | MOVABLE, ONE, sort::sort),
    data("sort_ro", -2, R | MOVABLE, ONE, sort::sort),
    data("spop", -2, WF | POPS, ONE, sets::spop),
    own("spublish", 3, Own::Spublish),
    data("srandmember", -2, R, ONE, sets::srandmember),
    data("srem", -3, WF, ONE, sets::srem),
    data("sscan", -3, R, ONE, sets::sscan),
    own("ssubscribe", -2, Own::Ssubscribe),
    data("strlen", 2, RF, ONE, strings::strlen),
    own("subscribe", -2, Own::Subscribe),
    data("substr", 4, R, ONE, strings::getrange),
    data("sunion", -2, R, ALL, sets::sunion),
    data("sunionstore", -3, W, ALL, sets::sunionstore),
    own("sunsubscribe", -1, Own::Sunsubscribe),
    data("texts.add", -3, WF, ONE, texts::add),
    data("texts.drop", -2, WF, ONE, texts::drop),
    data("texts.get", -2, WF, ONE, texts::get),
    data("texts.put", -6, WF, (2, 2, 1), texts::put),
    data("texts.subtract", -3, WF, ONE, texts::add),
    own("time", 1, Own::Time),
    data("touch", -2, RF, ALL, keys::touch),
    data("ttl", 2, RF, ONE, keys::ttl),
    data("type", 2, RF, ONE, keys::kind),
    data("unlink", -2, WF, ALL, keys::del),
    own("unsubscribe", -1, Own::Unsubscribe),
    own("unwatch", 1, Own::Unwatch),
    Spec { keys: ALL, ..own("watch", -2, Own::Watch) },
    data("xack", -4, WF, ONE, streams::groups::xack),
    data("xadd", -5, WF, ONE, streams::xadd),
    data("xautoclaim", -6, WF, ONE, streams::claims::xautoclaim),
    data("xclaim", -6, WF, ONE, streams::claims::xclaim),
    data("xdel", -3, WF, ONE, streams::xdel),
    data("xgroup", -2, W | PARTED, (2, 2, 1), streams::groups::xgroup),
    data("xinfo", -2, R | PARTED, (2, 2, 1), streams::info::xinfo),
    data("xlen", 2, RF, ONE, streams::xlen),
    data("xpending", -3, R, ONE, streams::groups::xpending),
    data("xrange", -4, R, ONE, streams::xrange),
    data("xread", -4, R | WAITS | MOVABLE, NONE, streams::read::xread),
    data("xreadgroup", -7, W | WAITS | MOVABLE, NONE, streams::read::xread),
    data("xrevrange", -4, R, ONE, streams::xrevrange),
    data("xsetid", -3, WF, ONE, streams::xsetid),
    data("xtrim", -4, W, ONE, streams::xtrim),
    data("zadd", -4, WF, ONE, sorted_sets::zadd),
    data("zcard", 2, RF, ONE, sorted_sets::zcard),
    data("zcount", 4, RF, ONE, sorted_ranges::zcount),
    data("zdiff", -3, R | MOVABLE, NONE, sorted_algebra::zdiff),
    data("zdiffstore", -4, W | MOVABLE, ONE, sorted_algebra::zdiffstore),
    data("zincrby", 4, WF, ONE, sorted_sets::zincrby),
    data("zinter", -3, R | MOVABLE, NONE, sorted_algebra::zinter),
    data("zintercard", -3, R | MOVABLE, NONE, sorted_algebra::zintercard),
    data("zinterstore", -4, W | MOVABLE, ONE, sorted_algebra::zinterstore),
    data("zlexcount", 4, RF, ONE, sorted_ranges::zlexcount),
    data("zmpop", -4, W | POPS | MOVABLE, NONE, sorted_sets::zmpop),
    data("zmscore", -3, RF, ONE, sorted_sets::zmscore),
    data("zpopmax", -2, WF | POPS, ONE, sorted_sets::zpopmax),
    data("zpopmin", -2, WF | POPS, ONE, sorted_sets::zpopmin),
    data("zrandmember", -2, R, ONE, sorted_sets::zrandmember),
    data("zrange", -4, R, ONE, sorted_ranges::zrange),
    data("zrangebylex", -4, R, ONE, sorted_ranges::zrangebylex),
    data("zrangebyscore", -4, R, ONE, sorted_ranges::zrangebyscore),
    data("zrangestore", -5, W, TWO, sorted_ranges::zrangestore),
    data("zrank", 3, RF, ONE, sorted_sets::zrank),
    data("zrem", -3, WF, ONE, sorted_sets::zrem),
    data("zremrangebylex", 4, W, ONE, sorted_ranges::zremrangebylex),
    data("zremrangebyrank", 4, W, ONE, sorted_ranges::zremrangebyrank),
    data("zremrangebyscore", 4, W, ONE, sorted_ranges::zremrangebyscore),
    data("zrevrange", -4, R, ONE, sorted_ranges::zrevrange),
    data("zrevrangebylex", -4, R, ONE, sorted_ranges::zrevrangebylex),
    data("zrevrangebyscore", -4, R, ONE, sorted_ranges::zrevrangebyscore),
    data("zrevrank", 3, RF, ONE, sorted_sets::zrevrank),
    data("zscan", -3, R, ONE, sorted_sets::zscan),
    data("zscore", 3, RF, ONE, sorted_sets::zscore),
    data("zunion", -3, R | MOVABLE, NONE, sorted_algebra::zunion),
    data("zunionstore", -4, W | MOVABLE, ONE, sorted_algebra::zunionstore),
];

const ADD_DATA: &str = "append bitfield bitop blmove brpoplpush copy decr decrby geoadd georadius \
    georadiusbymember geosearchstore getset hincrby hincrbyfloat hmset hset hsetnx incr incrby \
    incrbyfloat linsert lmove lpush lpushx lset mset msetnx pfadd pfmerge psetex restore rpoplpush \
    rpush rpushx sadd sdiffstore set setbit setex setnx setrange sinterstore sort sunionstore \
    texts.add texts.put texts.subtract xadd xsetid zadd zdiffstore zincrby zinterstore zrangestore \
    zunionstore";

/// What is wrong with the part that the words name.
///
/// # Errors
/// The text, for the client.
pub fn check_part(spec: &Spec, args: Args) -> Result<(), String> {
    let Some(word) = args.get(1).filter(|_| spec.is(PARTED)) else { return Ok(()) };
    let part = PARTS.iter().find(|(command, part, _)| *command == spec.name && is(word, part));
    match part {
        None => {
            let word = String::from_utf8_lossy(&word[..word.len().min(128)]);
            let name = spec.name.to_uppercase();
            Err(format!("ERR unknown subcommand '{word}'. Try {name} HELP."))
        }
        Some((name, part, arity)) if !fits(*arity, args.len()) => {
            Err(format!("ERR wrong number of arguments for '{name}|{part}' command"))
        }
        Some(_) => Ok(()),
    }
}

/// The longest name of a command.
const LONGEST: usize = 24;

static BY_NAME: LazyLock<HashMap<&'static [u8], &'static Spec, FixedState>> =
    LazyLock::new(|| COMMANDS.iter().map(|spec| (spec.name.as_bytes(), spec)).collect());

/// The command with that name, in any capitals.
#[inline]
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    let mut lower = [0; LONGEST];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    BY_NAME.get(&*lower).copied()
}

/// Where the words of a request have keys.
pub fn key_places(spec: &Spec, args: Args) -> Vec<usize> {
    let words = args.len();
    let (first, last, step) = spec.keys;
    let last = if last < 0 { words as i64 + i64::from(last) } else { last.into() };
    let mut places: Vec<usize> = match (first, usize::try_from(last)) {
        (0, _) | (_, Err(_)) => Vec::new(),
        (first, Ok(last)) => {
            (first.into()..=last.min(words - 1)).step_by(step.max(1).into()).collect()
        }
    };
    if !spec.is(MOVABLE) {
        return places;
    }
    match spec.name {
        "xread" | "xreadgroup" => places.extend(streams::read::key_places(args)),
        "sort" | "sort_ro" => places.extend(sort::destination(args)),
        "georadius" | "georadiusbymember" => places.extend(geo::search::destination(args)),
        _ => {
            // The number of keys comes before them, behind a timeout, a target or a script.
            let is_second = spec.is(WAITS) || !places.is_empty() || matches!(spec.run, Run::Script);
            let at = if is_second { 2 } else { 1 };
            let count = args.get(at).and_then(integer).and_then(|it| usize::try_from(it).ok());
            match count {
                Some(count) if count < words - at => places.extend(at + 1..=at + count),
                _ => places.clear(),
            }
        }
    }
    places
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::OwnArgs;

    #[test]
    fn commands_are_found_by_name_and_their_keys_by_place() {
        for (line, wanted) in [
            ("get a", vec![1]),
            ("MSET a 1 b 2", vec![1, 3]),
            ("blpop a b 0", vec![1, 2]),
            ("ZUNIONSTORE t 2 a b WEIGHTS 1 2", vec![1, 3, 4]),
            ("blmpop 0 2 a b LEFT", vec![3, 4]),
            ("sintercard 2 a b", vec![2, 3]),
            ("eval script 2 a b c", vec![3, 4]),
            ("object encoding a", vec![2]),
            ("bitop and t a b", vec![2, 3, 4]),
            ("ping", vec![]),
        ] {
            let args = OwnArgs::of(line.split(' '));
            let spec = find(args.args().at(0)).unwrap();
            assert_eq!(key_places(spec, args.args()), wanted, "{line}");
        }
        assert!(find(b"nothing").is_none() && find(&[b'x'; 100]).is_none());
    }
}
