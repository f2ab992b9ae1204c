//! Connections: who gets in, who waits, who listens.

use crate::support::{Client, PASSWORD, Reply, add_apps, server, server_without_apps};

#[test]
fn nobody_does_anything_before_the_password_and_apps_see_only_their_own() {
    let server = server();
    let mut client = Client::stranger(server.address());
    assert_eq!(client.ask("GET a"), Reply::Error("NOAUTH Authentication required.".into()));
    let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
    assert_eq!(client.ask("AUTH photos other"), Reply::Error(wrong.into()));
    assert_eq!(client.ask("AUTH nobody secret"), Reply::Error(wrong.into()));
    // Older clients send a password alone.
    assert_eq!(client.ask(&format!("AUTH {PASSWORD}")), Reply::text("OK"));
    assert_eq!(client.ask("SET a 1"), Reply::text("OK"));
    let mut other = Client::stranger(server.address());
    let Reply::Map(hello) = other.ask("HELLO 3 AUTH notes other SETNAME me") else { panic!() };
    assert!(hello.contains(&Reply::text("redis")));
    assert_eq!(other.ask("CLIENT GETNAME"), Reply::text("me"));
    assert_eq!(other.ask("GET a"), Reply::Null);
    assert_eq!(other.ask("FLUSHALL"), Reply::text("OK"));
    assert_eq!(other.ask("PUBLISH a b"), Reply::Int(0));
    assert_eq!(client.ask("GET a"), Reply::text("1"));
}

#[test]
fn what_is_no_request_ends_the_connection_with_a_reason() {
    let server = server();
    let mut client = Client::new(&server);
    client.raw(b"*1\r\n:3\r\n");
    let reason = "ERR Protocol error: expected '$', got ':'";
    assert_eq!(client.hear(), Reply::Error(reason.into()));
    assert!(client.is_closed());
    let mut stranger = Client::stranger(server.address());
    stranger.raw(b"*100\r\n$3\r\n");
    let reason = "ERR Protocol error: unauthenticated multibulk length";
    assert_eq!(stranger.hear(), Reply::Error(reason.into()));
}

#[test]
fn whoever_waits_longest_gets_the_first_element() {
    let server = server();
    let mut clients: Vec<Client> = (0..3).map(|_| Client::new(&server)).collect();
    let mut pusher = Client::new(&server);
    for (number, client) in clients.iter_mut().enumerate() {
        client.say("BLPOP other jobs 0");
        // The next one comes later for certain.
        let waits = |it: &Reply| matches!(it, Reply::Text(text) if text.contains(&format!("blocked_clients:{}", number + 1)));
        while !waits(&pusher.ask("INFO clients")) {}
    }
    assert_eq!(pusher.ask("RPUSH jobs 1 2"), Reply::Int(2));
    assert_eq!(clients[0].hear(), Reply::texts(&["jobs", "1"]));
    assert_eq!(clients[1].hear(), Reply::texts(&["jobs", "2"]));
    assert_eq!(pusher.ask("EXISTS jobs"), Reply::Int(0));
    // A text there is nothing for who waits for a list.
    assert_eq!(pusher.ask("SET jobs x"), Reply::text("OK"));
    assert_eq!(pusher.ask("DEL jobs"), Reply::Int(1));
    // What comes in a transaction is given away when all of it is done.
    assert_eq!(pusher.ask("MULTI"), Reply::text("OK"));
    pusher.ask("RPUSH jobs 3");
    pusher.ask("LPUSH jobs 4");
    assert_eq!(pusher.ask("EXEC"), Reply::Array(vec![Reply::Int(1), Reply::Int(2)]));
    assert_eq!(clients[2].hear(), Reply::texts(&["jobs", "4"]));
}

#[test]
fn whoever_goes_away_while_it_waits_takes_nothing_along() {
    let server = server();
    let mut client = Client::new(&server);
    let mut waiting = Client::new(&server);
    waiting.say("BRPOP jobs 0");
    let blocked = |client: &mut Client, count: u8| {
        let wanted = format!("blocked_clients:{count}\r\n");
        while !matches!(client.ask("INFO clients"), Reply::Text(text) if text.contains(&wanted)) {}
    };
    blocked(&mut client, 1);
    drop(waiting);
    blocked(&mut client, 0);
    client.ask("RPUSH jobs 1");
    assert_eq!(client.ask("LLEN jobs"), Reply::Int(1));
}

#[test]
fn a_transaction_is_broken_by_whoever_changes_what_it_watches() {
    let server = server();
    let (mut client, mut other) = (Client::new(&server), Client::new(&server));
    for (change, is_broken) in [
        ("SET a 2", true),
        ("SET b 2", false),
        ("DEL a", true),
        ("DEL a", false),
        ("PEXPIRE c 0", true),
    ] {
        client.ask("SET c 1");
        client.ask("WATCH a c");
        other.ask(change);
        client.ask("MULTI");
        client.ask("PING");
        let expected =
            if is_broken { Reply::Null } else { Reply::Array(vec![Reply::text("PONG")]) };
        assert_eq!(client.ask("EXEC"), expected, "{change}");
    }
}

#[test]
fn messages_reach_those_who_listen_and_nobody_else() {
    let server = server();
    let mut listener = Client::new(&server);
    let mut sender = Client::new(&server);
    let told = |what: &str, name: &str, count| {
        Reply::Array(vec![Reply::text(what), Reply::text(name), Reply::Int(count)])
    };
    assert_eq!(listener.ask("SUBSCRIBE news"), told("subscribe", "news", 1));
    assert_eq!(listener.ask("PSUBSCRIBE n*"), told("psubscribe", "n*", 2));
    assert_eq!(sender.ask("PUBLISH news hello"), Reply::Int(2));
    assert_eq!(sender.ask("PUBLISH olds hello"), Reply::Int(0));
    assert_eq!(listener.hear(), Reply::texts(&["message", "news", "hello"]));
    assert_eq!(listener.hear(), Reply::texts(&["pmessage", "n*", "news", "hello"]));
    assert!(matches!(listener.ask("GET a"), Reply::Error(_)));
    assert_eq!(listener.ask("PING"), Reply::texts(&["pong", ""]));
    assert_eq!(listener.ask("UNSUBSCRIBE news"), told("unsubscribe", "news", 1));
    assert_eq!(listener.ask("PUNSUBSCRIBE"), told("punsubscribe", "n*", 0));
    assert_eq!(listener.ask("GET a"), Reply::Null);
}

#[test]
fn clients_that_keep_copies_hear_once_that_they_are_old() {
    let server = server();
    let (mut keeper, mut other) = (Client::new(&server), Client::new(&server));
    let ok = || Reply::text("OK");
    let outdated = |name: &str| Reply::Push(vec![Reply::text("invalidate"), Reply::texts(&[name])]);
    keeper.ask("HELLO 3");
    assert_eq!(keeper.ask("CLIENT TRACKING ON NOLOOP"), ok());
    other.ask("MSET a 1 b 1 c 1");
    keeper.ask("MGET a b");
    for line in ["SET c 2", "SET a 2", "SET a 3", "EXPIRE b 0"] {
        other.ask(line);
    }
    assert_eq!(keeper.hear(), outdated("a"));
    assert_eq!(keeper.hear(), outdated("b"));
    // It knows its own changes.
    for line in ["GET a", "SET a 4", "GET a"] {
        keeper.ask(line);
    }
    other.ask("FLUSHALL");
    assert_eq!(keeper.hear(), outdated("a"));

    keeper.ask("CLIENT TRACKING OFF");
    assert_eq!(keeper.ask("CLIENT TRACKING ON OPTIN"), ok());
    assert!(matches!(keeper.ask("CLIENT TRACKING ON OPTOUT"), Reply::Error(_)));
    for line in ["GET a", "CLIENT CACHING YES", "MULTI", "GET b", "EXEC", "GET c"] {
        assert!(!matches!(keeper.ask(line), Reply::Error(_)), "{line}");
    }
    other.ask("MSET a 1 b 1 c 1");
    assert_eq!(keeper.hear(), outdated("b"));
    assert_eq!(keeper.ask("PING"), Reply::text("PONG"));
}

#[test]
fn clients_for_a_cluster_find_one_node_that_has_everything() {
    let server = server();
    let address = server.cluster_address().unwrap();
    let mut client = Client::stranger(address);
    client.ask(&format!("AUTH photos {PASSWORD}"));
    let Reply::Array(slots) = client.ask("CLUSTER SLOTS") else { panic!() };
    let Reply::Array(range) = &slots[0] else { panic!() };
    assert_eq!((slots.len(), &range[..2]), (1, &[Reply::Int(0), Reply::Int(16_383)][..]));
    let Reply::Array(node) = &range[2] else { panic!() };
    assert_eq!(node[..2], [Reply::text("127.0.0.1"), Reply::Int(address.port().into())]);
    assert_eq!(client.ask("CLUSTER KEYSLOT foo"), Reply::Int(12_182));
    assert_eq!(client.ask("READONLY"), Reply::text("OK"));
    client.ask("SET a 1");
    let mut plain = Client::new(&server);
    assert_eq!(plain.ask("GET a"), Reply::text("1"));
    let disabled = "ERR This instance has cluster support disabled";
    assert_eq!(plain.ask("CLUSTER SLOTS"), Reply::Error(disabled.into()));
}

#[test]
fn clients_of_memcached_reach_the_same_keys() {
    let server = server();
    let mut client = Client::stranger(server.memcached_address());
    let mut ask = |request: &str, reply: &str| {
        client.raw(request.as_bytes());
        assert_eq!(client.read(reply.len()), reply, "{request:?}");
    };
    ask("get a\r\n", "CLIENT_ERROR unauthenticated\r\n");
    ask("set login 0 0 12\r\nphotos wrong\r\n", "CLIENT_ERROR unauthenticated\r\n");
    ask("set login 0 0 13\r\nphotos secret\r\n", "STORED\r\n");
    ask("set a 5 0 2\r\n10\r\n", "STORED\r\n");
    ask("get a b\r\n", "VALUE a 5 2\r\n10\r\nEND\r\n");
    ask("add a 0 0 1\r\nx\r\n", "NOT_STORED\r\n");
    ask("append a 0 0 1\r\n1\r\n", "STORED\r\n");
    ask("incr a 5\r\n", "106\r\n");
    ask("decr a 1000\r\n", "0\r\n");
    ask("incr b 5\r\n", "NOT_FOUND\r\n");
    ask("cas a 0 0 1 7\r\nx\r\n", "EXISTS\r\n");
    ask("touch a 60\r\n", "TOUCHED\r\n");
    ask("set a 0 0 1 noreply\r\ny\r\nget a\r\n", "VALUE a 0 1\r\ny\r\nEND\r\n");
    let mut other = Client::new(&server);
    assert_eq!(other.ask("GET a"), Reply::text("y"));
    assert_eq!(other.ask("SET a z"), Reply::text("OK"));
    ask("get a\r\n", "VALUE a 0 1\r\nz\r\nEND\r\n");
    ask("delete a\r\ndelete a\r\n", "DELETED\r\nNOT_FOUND\r\n");
    ask("nonsense\r\n", "ERROR\r\n");
}

/// What memcached 1.6.18 says to the same, but for versions.
#[test]
fn meta_commands_say_what_those_of_memcached_say() {
    let server = server();
    let mut client = Client::stranger(server.memcached_address());
    for (request, reply) in [
        ("mn", "MN"),
        ("ms login 13\r\nphotos secret", "HD"),
        ("mg a v", "EN"),
        ("ms a 2 F5 T60\r\n10", "HD"),
        ("mg a v f t s k Oxy", "VA 2 f5 t60 s2 ka Oxy\r\n10"),
        ("mg a k f", "HD ka f5"),
        ("mg b v k Oq", "EN kb Oq"),
        ("ms a 1 ME\r\nx", "NS"),
        ("ms a 1 MA\r\n7", "HD"),
        ("ms a 1 MP\r\n3", "HD"),
        ("mg a v", "VA 4\r\n3107"),
        ("ms zz 1 MR k O1\r\n5", "NS kzz O1"),
        ("ms a 2 C1 k O3\r\n10", "EX ka O3"),
        ("ms nn 1 C1 k\r\n1", "NF knn"),
        ("ms a 2 q\r\n10\r\nmg b q\r\nma a q\r\nmn", "MN"),
        ("md b k O1", "NF kb O1"),
        ("md a C1 k", "EX ka"),
        ("ma a D5 v t k", "VA 2 t-1 ka\r\n16"),
        ("ma a MD D100 v", "VA 1\r\n0"),
        ("ma nn k O1", "NF knn O1"),
        ("ma nn N0 J13 v t", "VA 2 t-1\r\n13"),
        ("ma nn T90 t v", "VA 2 t90\r\n14"),
        ("ms Zm9v 2 b k\r\nhi", "HD kZm9v b"),
        ("mg foo v", "VA 2\r\nhi"),
        ("md Zm9v b k", "HD kZm9v b"),
        ("mg a z", "CLIENT_ERROR invalid flag"),
        ("ms a 2 MX\r\n10", "CLIENT_ERROR invalid mode for ms M token"),
        ("ma a Mq v", "CLIENT_ERROR invalid mode for ma M token"),
        ("mg a Tx", "CLIENT_ERROR bad token in command line format"),
        ("mg", "ERROR"),
    ] {
        client.raw(format!("{request}\r\n").as_bytes());
        let reply = format!("{reply}\r\n");
        assert_eq!(client.read(reply.len()), reply, "{request:?}");
    }
    let mut version = |request: &str| {
        client.raw(format!("{request}\r\nmn\r\n").as_bytes());
        let mut told = String::new();
        while !told.ends_with("MN\r\n") {
            told += &client.read(1);
        }
        told.split_whitespace().find_map(|word| word.strip_prefix('c').map(str::to_owned)).unwrap()
    };
    let stored = version("ms a 1 c\r\n1");
    assert_eq!(version("mg a c"), stored);
    assert_ne!(version("ma a c"), stored);
    client.raw(format!("ms a 1 C{stored}\r\n9\r\n").as_bytes());
    assert_eq!(client.read(4), "EX\r\n");
}

#[test]
fn a_long_pipeline_and_a_long_text_come_back_whole() {
    let server = server();
    let mut client = Client::new(&server);
    let text = vec![b'x'; 3_000_000];
    client.send(&[b"SET", b"long", &text]);
    assert_eq!(client.hear(), Reply::text("OK"));
    let pipeline = b"INCR n\r\n".repeat(20_000);
    client.raw(&pipeline);
    for number in 1..=20_000 {
        assert_eq!(client.hear(), Reply::Int(number));
    }
    assert_eq!(client.ask("STRLEN long"), Reply::Int(3_000_000));
    assert!(matches!(client.ask("GET long"), Reply::Text(found) if found.len() == text.len()));
}

#[test]
fn a_login_waits_until_the_server_knows_its_apps() {
    let server = server_without_apps(None, None, std::sync::Arc::new(|_, _, _| ()));
    let mut client = Client::stranger(server.address());
    client.say(&format!("AUTH photos {PASSWORD}"));
    add_apps(&server);
    assert_eq!(client.hear(), Reply::text("OK"));
}
