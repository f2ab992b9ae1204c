//! Values move between Redis and this server in both directions.

use crate::oracle::plain;
use crate::support::{Client, Redis, Reply, server};

/// A command with the words that `each` makes of the numbers below `count`.
fn repeated(command: &str, count: i64, each: impl Fn(i64) -> String) -> String {
    (0..count).fold(command.to_owned(), |line, number| format!("{line} {}", each(number)))
}

/// Integers of every width, and strings of every class of length.
fn word(number: i64) -> String {
    match number % 8 {
        0 => format!("word-{number}"),
        width => ((-37_i64).pow(width as u32 * 12 / 7) + number).to_string(),
    }
}

/// Commands that build a value in each of Redis's encodings, and the command that reads it.
fn values() -> Vec<(Vec<String>, &'static str)> {
    let long = |number: i64| format!("{number}{}", "ab".repeat(1 << (number % 15)));
    let mut stream: Vec<_> = (1..260)
        .map(|n| format!("XADD k {}-{} f{} {}", n * 70, 999 - n, n % 50 / 49, word(n)))
        .collect();
    stream.extend([
        format!("XADD k 18446744073709551615-7 f0 {} other x", long(13)),
        "XGROUP CREATE k one 0".to_owned(),
        "XGROUP CREATE k two $ ENTRIESREAD 260".to_owned(),
        "XREADGROUP GROUP one a COUNT 5 STREAMS k >".to_owned(),
        "XCLAIM k one b 0 140-997 RETRYCOUNT 70".to_owned(),
        "XGROUP CREATECONSUMER k two c".to_owned(),
        "XDEL k 70-998 210-996".to_owned(),
    ]);
    let mut values = vec![
        (stream, "XINFO STREAM k FULL COUNT 0"),
        (vec!["XGROUP CREATE k g $ MKSTREAM".to_owned()], "XINFO STREAM k FULL"),
        (vec![repeated("RPUSH k", 16, long)], "LRANGE k 0 -1"),
        (vec![repeated("SADD k", 9, |n| (n * n * 5000 - 9).to_string())], "SMEMBERS k"),
    ];
    for string in ["7", "-300", "70000", "9999999999", &long(12)] {
        values.push((vec![format!("SET k {string}")], "GET k"));
    }
    for count in [30, 600] {
        let line = |command, each: &dyn Fn(i64) -> String| vec![repeated(command, count, each)];
        values.push((line("RPUSH k", &word), "LRANGE k 0 -1"));
        values.push((line("SADD k", &word), "SMEMBERS k"));
        values.push((line("HSET k", &|n| format!("{n} {}", word(n))), "HGETALL k"));
        let member = |n| format!("{} m{n}", if n == 0 { f64::INFINITY } else { n as f64 / 7.0 });
        values.push((line("ZADD k", &member), "ZRANGE k 0 -1 WITHSCORES"));
    }
    // Sparse and dense HyperLogLogs.
    for count in [1, 700, 30_000] {
        values.push((vec![repeated("PFADD k", count, word), "PFADD k x".into()], "PFCOUNT k"));
    }
    values
}

fn read(client: &mut Client, line: &str) -> Reply {
    plain(line.split(' ').next().unwrap(), client.ask(line))
}

fn copy(from: &mut Client, to: &mut Client) {
    let Reply::Text(payload) = from.ask("DUMP k") else { panic!() };
    let payload: Vec<u8> = payload.chars().map(|byte| byte as u8).collect();
    to.send(&[b"RESTORE", b"k", b"60000", &payload, b"REPLACE"]);
    assert_eq!(to.hear(), Reply::text("OK"));
    assert!(matches!(to.ask("PTTL k"), Reply::Int(1..=60_000)));
}

#[test]
fn dumps_of_every_type_are_restored_by_the_other_server() {
    let (server, redis) = (server(), Redis::start());
    let (mut ours, mut theirs) = (Client::new(&server), Client::stranger(redis.address));
    // Redis then checks every length and count within a payload.
    assert_eq!(theirs.ask("CONFIG SET sanitize-dump-payload yes"), Reply::text("OK"));
    for (lines, reading) in values() {
        for line in ["FLUSHALL".to_owned()].iter().chain(&lines) {
            assert_eq!(ours.ask(line), theirs.ask(line), "{line:.80}");
        }
        let expected = read(&mut theirs, reading);
        assert!(read(&mut ours, reading) == expected, "{:.80}", lines[0]);
        theirs.ask("RENAME k original");
        copy(&mut ours, &mut theirs);
        assert!(read(&mut theirs, reading) == expected, "to Redis: {:.80}", lines[0]);
        theirs.ask("RENAME original k");
        copy(&mut theirs, &mut ours);
        assert!(read(&mut ours, reading) == expected, "from Redis: {:.80}", lines[0]);
    }
}
