//! What scripts may touch.

use crate::nodes::Nodes;
use crate::support::{Client, Reply, server};

#[test]
fn an_undeclared_key_is_right_or_refused() {
    let nodes = Nodes::start();
    let (mut client, mut refused) = (nodes.client(0), 0);
    for number in 0..30 {
        let write = "return redis.call('SET', ARGV[1], 'x')";
        let reply = client.eval("EVAL", write, &format!("1 declared key-{number}"));
        let is_refused = reply.is_error("non local key");
        let expected = if is_refused { Reply::Null } else { Reply::text("x") };
        assert_eq!(client.ask(&format!("GET key-{number}")), expected, "{reply:?}");
        refused += usize::from(is_refused);
        // A common hash tag is always enough.
        let tagged = format!("1 {{{number}}} {{{number}}}:key");
        assert_eq!(client.eval("EVAL", write, &tagged), Reply::text("OK"));
    }
    assert!((1..30).contains(&refused), "{refused}");
    assert!(client.eval("EVAL", "return redis.call('KEYS', '*')", "0").is_error("whole keyspace"));
}

#[test]
fn nothing_that_a_script_defines_outlives_it() {
    let server = server();
    let mut client = Client::new(&server);
    let probe = "return {leak or 0, string.leak or 0, ('').leak or 0, redis.leak or 0, \
                 redis.call('EXISTS', 'a'), cjson.encode(1)}";
    let clean = client.eval("EVAL", probe, "0");
    assert!(matches!(clean, Reply::Array(_)), "{clean:?}");
    for script in [
        "leak = 1",
        "_G.leak = 1",
        "rawset(_G, 'leak', 1)",
        "string.leak = 1",
        "redis.leak = 1 redis.call = nil",
        "cjson.encode = nil cjson = nil",
        "getmetatable('').__index.leak = 1",
        "getmetatable(_G).__index = function() return 1 end",
        "getfenv(0).leak = 1",
        "getfenv(redis.error_reply).leak = 1",
    ] {
        client.eval("EVAL", script, "0");
        assert_eq!(client.eval("EVAL", probe, "0"), clean, "{script}");
    }
    for _ in 0..2 {
        assert_eq!(client.eval("EVAL", "runs = (runs or 0) + 1 return runs", "0"), Reply::Int(1));
    }
}

#[test]
fn read_only_scripts_do_not_write_and_malformed_calls_are_errors() {
    let server = server();
    let mut client = Client::new(&server);
    for call in ["'SET', 'a', 1", "'FLUSHALL'", "'PUBLISH', 'a', 1"] {
        let reply = client.eval("EVAL_RO", &format!("return redis.call({call})"), "0");
        assert!(reply.is_error("not allowed from read-only scripts"), "{call}: {reply:?}");
    }
    assert_eq!(client.ask("EXISTS a"), Reply::Int(0));
    assert!(client.eval("EVAL", "return redis.call('OBJECT', 'ENCODING')", "0").is_error("ERR"));
    assert!(client.eval("EVAL", "redis.setresp(3)", "0").is_error("RESP2"));
    assert!(client.ask("SCRIPT LOAD return(").is_error("Error compiling script"));
}
