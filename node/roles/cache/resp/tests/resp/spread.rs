//! Keys on three nodes, and a client that knows one of them.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rung_proto::{ClusterId, Generation, Incarnation, NodeId};
use rung_resp::{Directories, Directory, Member, Server, Tell, TopKey};
use rung_transport::{
    CertificateAuthority, Handlers, KeyPair, Mesh, MeshConfig, MeshLimits, NodeIdentity,
};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use crate::support::{Client, Reply, server_with};

struct Nodes {
    servers: Vec<Arc<OnceLock<Server>>>,
    /// A fourth node, which has died: who opens a stream to it hears nothing.
    _dead: Mesh,
    runtime: Runtime,
}

fn mesh(ca: &CertificateAuthority, id: NodeId, server: Arc<OnceLock<Server>>) -> Mesh {
    let key = KeyPair::generate().unwrap();
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let csr = key.to_csr().unwrap();
    let certificate = ca.sign(&csr, id, "dc", Duration::from_secs(3600), now_ms).unwrap();
    let config = MeshConfig {
        bind: "127.0.0.1:0".parse().unwrap(),
        identity: NodeIdentity::new(&key, certificate, ca.certificate_der().to_vec()).unwrap(),
        incarnation: Incarnation(1),
        generation: Generation(1),
        authorise: Arc::new(|_| Ok(())),
        limits: MeshLimits::default(),
    };
    let unanswered = Mutex::default();
    let handlers = Handlers {
        call: Arc::new(|_| panic!("nobody calls")),
        stream: Arc::new(move |_, _, header, stream| {
            let Some(server) = server.get() else {
                let mut unanswered: MutexGuard<'_, Vec<_>> = unanswered.lock().unwrap();
                return unanswered.push(stream);
            };
            server.serve_stream(&header, stream);
        }),
        datagram: mpsc::channel(1).0,
        join: Arc::new(|request, _| Box::pin(std::future::ready(Ok(request)))),
        closed: mpsc::channel(1).0,
    };
    Mesh::start(config, handlers).unwrap()
}

/// Takes messages to the other nodes, one after the other.
fn teller(all: &[Arc<OnceLock<Server>>], here: &Arc<OnceLock<Server>>) -> Tell {
    let others = all.iter().filter(|other| !Arc::ptr_eq(other, here));
    let others: Vec<Weak<OnceLock<Server>>> = others.map(Arc::downgrade).collect();
    let (messages, inbox) = std::sync::mpsc::channel::<(String, Vec<u8>, Vec<u8>)>();
    std::thread::spawn(move || {
        for (app, channel, text) in inbox {
            let others = others.iter().filter_map(Weak::upgrade);
            others.for_each(|other| other.get().unwrap().publish(&app, &channel, &text));
        }
    });
    Arc::new(move |app, channel, text| {
        messages.send((app.to_owned(), channel.to_vec(), text.to_vec())).unwrap();
    })
}

fn members(nodes: impl IntoIterator<Item = (u64, u64)>) -> Vec<Member> {
    nodes.into_iter().map(|(node, epoch)| Member { node: NodeId(node), epoch }).collect()
}

impl Nodes {
    /// Three nodes, of which all have keys.
    fn start() -> Self {
        let runtime = Runtime::new().unwrap();
        let _here = runtime.enter();
        let ca = CertificateAuthority::create(ClusterId(5)).unwrap();
        let servers: Vec<Arc<OnceLock<Server>>> = (0..3).map(|_| Arc::default()).collect();
        let dead = mesh(&ca, NodeId(4), Arc::default());
        let meshes: Vec<Mesh> = (1..)
            .zip(&servers)
            .map(|(id, server)| mesh(&ca, NodeId(id), Arc::clone(server)))
            .collect();
        for mesh in &meshes {
            for (id, other) in (1..).zip(&meshes) {
                mesh.set_peer(NodeId(id), other.local_addr());
            }
            mesh.set_peer(NodeId(4), dead.local_addr());
        }
        for (server, mesh) in servers.iter().zip(meshes) {
            assert!(server.set(server_with(Some(mesh), teller(&servers, server))).is_ok());
        }
        let nodes = Self { servers, _dead: dead, runtime };
        nodes.tell(&members([(1, 1), (2, 1), (3, 1)]));
        nodes
    }

    fn tell(&self, members: &[Member]) {
        self.tell_but(None, members);
    }

    /// Tells all nodes but one, which has died, which of them have keys.
    fn tell_but(&self, dead: Option<u64>, members: &[Member]) {
        std::thread::scope(|scope| {
            for (id, server) in (1..).zip(&self.servers).filter(|(id, _)| Some(*id) != dead) {
                let directories = Directories::same(Directory::new(NodeId(id), members.to_vec()));
                scope.spawn(move || server.get().unwrap().set_directories(&directories, true));
            }
        });
    }

    fn client(&self, node: usize) -> Client {
        Client::new(self.servers[node].get().unwrap())
    }
}

/// Keys of which every node has some.
fn keys() -> impl Iterator<Item = String> {
    (0..300).map(|number| format!("key-{number}"))
}

fn fill(client: &mut Client) {
    for key in keys() {
        assert_eq!(client.ask(&format!("SET {key} of-{key}")), Reply::text("OK"));
    }
}

#[test]
fn whatever_node_is_asked_finds_every_key() {
    let nodes = Nodes::start();
    fill(&mut nodes.client(0));
    for node in 0..3 {
        let mut client = nodes.client(node);
        for key in keys() {
            assert_eq!(client.ask(&format!("GET {key}")), Reply::text(&format!("of-{key}")));
        }
        assert_eq!(client.ask("DBSIZE"), Reply::Int(300));
        let Reply::Array(all) = client.ask("KEYS *") else { panic!() };
        assert_eq!(all.len(), 300);
        assert_eq!(
            client.ask("MGET key-1 nothing key-2 key-3 key-4"),
            Reply::Array(vec![
                Reply::text("of-key-1"),
                Reply::Null,
                Reply::text("of-key-2"),
                Reply::text("of-key-3"),
                Reply::text("of-key-4"),
            ])
        );
    }
    let mut client = nodes.client(1);
    let (mut cursor, mut scanned) = ("0".to_owned(), 0);
    loop {
        let Reply::Array(reply) = client.ask(&format!("SCAN {cursor} COUNT 20")) else { panic!() };
        let [Reply::Text(next), Reply::Array(keys)] = &reply[..] else { panic!("{reply:?}") };
        scanned += keys.len();
        if next == "0" {
            break;
        }
        cursor.clone_from(next);
    }
    assert_eq!(scanned, 300);
    assert_eq!(client.ask("MSET a 1 b 2 c 3 d 4 e 5"), Reply::text("OK"));
    assert_eq!(client.ask("DEL a b c d e f"), Reply::Int(5));
    assert!(
        matches!(client.ask("SINTER a b c d e f"), Reply::Error(why) if why.starts_with("CROSSSLOT"))
    );
    assert_eq!(client.ask("FLUSHALL"), Reply::text("OK"));
    assert_eq!(nodes.client(2).ask("DBSIZE"), Reply::Int(0));
}

#[test]
fn replies_come_in_the_order_of_the_commands_wherever_their_keys_are() {
    let nodes = Nodes::start();
    let mut client = nodes.client(0);
    fill(&mut client);
    client.ask("SELECT 3");
    client.ask("SET key-7 other");
    client.ask("SELECT 0");
    for key in keys() {
        client.say(&format!("GET {key}"));
    }
    client.say("PING");
    client.say("SELECT 3");
    client.say("GET key-7");
    for key in keys() {
        assert_eq!(client.hear(), Reply::text(&format!("of-{key}")));
    }
    assert_eq!(client.hear(), Reply::text("PONG"));
    assert_eq!(client.hear(), Reply::text("OK"));
    assert_eq!(client.hear(), Reply::text("other"));
}

#[test]
fn transactions_and_waiting_work_across_nodes() {
    let nodes = Nodes::start();
    let (mut client, mut other) = (nodes.client(0), nodes.client(1));
    for line in ["MULTI", "SET a 1", "SET b 2", "SET c 3", "INCR c", "GET a"] {
        client.ask(line);
    }
    let ok = || Reply::text("OK");
    let expected = vec![ok(), ok(), ok(), Reply::Int(4), Reply::text("1")];
    assert_eq!(client.ask("EXEC"), Reply::Array(expected));
    // Commands with keys on several nodes are taken apart there as well.
    for line in ["MULTI", "MSET a 1 b 2 c 3 d 4", "MGET d nothing a b c", "DEL a d x", "PING"] {
        client.ask(line);
    }
    let found = ["4", "", "1", "2", "3"].map(|it| match it {
        "" => Reply::Null,
        text => Reply::text(text),
    });
    let expected = vec![ok(), Reply::Array(found.into()), Reply::Int(2), Reply::text("PONG")];
    assert_eq!(client.ask("EXEC"), Reply::Array(expected));
    // One key at a time is watched wherever it is.
    for key in ["a", "b", "c"] {
        for (change, is_broken) in [(key, true), ("unrelated", false)] {
            client.ask(&format!("WATCH {key}"));
            assert_eq!(other.ask(&format!("SET {change} 7")), ok());
            client.ask("MULTI");
            client.ask(&format!("GET {key}"));
            let expected =
                if is_broken { Reply::Null } else { Reply::Array(vec![Reply::text("7")]) };
            assert_eq!(client.ask("EXEC"), expected, "{key} {change}");
        }
    }
    for number in 0..10 {
        client.say(&format!("BLPOP jobs-{number} 0"));
        assert_eq!(other.ask(&format!("RPUSH jobs-{number} x")), Reply::Int(1));
        assert_eq!(client.hear(), Reply::texts(&[&format!("jobs-{number}"), "x"]));
    }
}

#[test]
fn copies_are_known_to_be_old_wherever_the_key_is_and_whoever_changes_it() {
    let nodes = Nodes::start();
    let (mut keeper, mut other) = (nodes.client(0), nodes.client(1));
    keeper.ask("HELLO 3");
    assert_eq!(keeper.ask("CLIENT TRACKING ON"), Reply::text("OK"));
    let outdated = |name: &str| Reply::Push(vec![Reply::text("invalidate"), Reply::texts(&[name])]);
    for key in keys().take(30) {
        assert_eq!(keeper.ask(&format!("GET {key}")), Reply::Null);
        assert_eq!(other.ask(&format!("SET {key} 1")), Reply::text("OK"));
        assert_eq!(keeper.hear(), outdated(&key));
    }
    // When keys move, nobody knows any more who has copies.
    keeper.ask("GET key-1");
    nodes.tell(&members([(1, 1), (2, 1)]));
    let all = Reply::Push(vec![Reply::text("invalidate"), Reply::Null]);
    assert_eq!(keeper.hear(), all);
}

#[test]
fn the_keys_that_stand_out_are_found_on_all_nodes() {
    let nodes = Nodes::start();
    let mut client = nodes.client(1);
    fill(&mut client);
    client.ask("SELECT 2");
    client.ask(&format!("SET long {}", "x".repeat(5_000)));
    let server = nodes.servers[0].get().unwrap();
    let top = std::thread::scope(|scope| {
        let lasts = Duration::from_secs(1);
        let runtime = &nodes.runtime;
        let looking = scope.spawn(move || runtime.block_on(server.top("photos", 2, lasts)));
        while !looking.is_finished() {
            assert_eq!(client.ask("STRLEN long"), Reply::Int(5_000));
        }
        looking.join().unwrap().unwrap()
    });
    let names = |keys: &[TopKey]| -> Vec<(Vec<u8>, u8)> {
        keys.iter().map(|key| (key.name.clone(), key.database)).collect()
    };
    assert_eq!(names(&top.used), [(b"long".to_vec(), 2)]);
    assert!(top.used[0].commands == top.commands && top.commands > 0);
    assert_eq!(names(&top.largest)[0], (b"long".to_vec(), 2));
    assert!(top.largest[0].bytes > 5_000 && top.largest[1].bytes < 200);
}

#[test]
fn data_centers_share_the_keys_of_apps_that_want_it() {
    let nodes = Nodes::start();
    let all = members([(1, 1), (2, 1), (3, 1)]);
    for (id, server) in (1..).zip(&nodes.servers) {
        // Each node is a data center.
        let directory = |members| Arc::new(Directory::new(NodeId(id), members));
        let directories =
            Directories { near: directory(members([(id, 1)])), everywhere: directory(all.clone()) };
        server.get().unwrap().set_directories(&directories, true);
    }
    let client = |node: usize, user: &str| {
        let mut client = Client::stranger(nodes.servers[node].get().unwrap().address());
        assert_eq!(client.ask(&format!("AUTH {user}")), Reply::text("OK"));
        client
    };
    for (user, wanted) in [("photos secret", Reply::Null), ("shared wide", Reply::text("1"))] {
        let (mut east, mut west) = (client(0, user), client(1, user));
        for key in keys().take(30) {
            assert_eq!(east.ask(&format!("SET {key} 1 NX")), Reply::text("OK"));
            assert_eq!(west.ask(&format!("GET {key}")), wanted, "{user} {key}");
        }
    }
}

#[test]
fn a_node_that_dies_takes_its_keys_along_and_comes_back_without_them() {
    let nodes = Nodes::start();
    let mut client = nodes.client(0);
    fill(&mut client);
    nodes.tell_but(Some(2), &members([(1, 1), (3, 1)]));
    let mut client = nodes.client(0);
    let Reply::Int(left) = client.ask("DBSIZE") else { panic!() };
    assert!((140..260).contains(&left), "{left} of 300 are left");
    // What is written meanwhile is not forgotten when the node comes back, but what it had is.
    fill(&mut client);
    nodes.tell(&members([(1, 1), (2, 9), (3, 1)]));
    for key in keys() {
        assert_eq!(nodes.client(1).ask(&format!("GET {key}")), Reply::text(&format!("of-{key}")));
    }
    assert_eq!(nodes.client(0).ask("DBSIZE"), Reply::Int(300));
}

#[test]
fn who_asks_for_keys_of_a_node_that_has_just_died_is_answered_when_others_have_them() {
    let nodes = Nodes::start();
    nodes.tell(&members([(1, 1), (2, 1), (4, 1)]));
    let mut client = nodes.client(0);
    keys().for_each(|key| client.say(&format!("SET {key} 1")));
    // It has come so far, and the next key is on the fourth.
    assert_eq!(client.hear(), Reply::text("OK"));
    nodes.tell(&members([(1, 1), (2, 1), (3, 2)]));
    keys().skip(1).for_each(|_| assert_eq!(client.hear(), Reply::text("OK")));
    assert_eq!(nodes.client(2).ask("DBSIZE"), Reply::Int(300));
}

#[test]
fn keys_move_to_a_node_that_comes_and_from_one_that_goes() {
    let nodes = Nodes::start();
    nodes.tell(&members([(1, 1)]));
    let mut client = nodes.client(0);
    fill(&mut client);
    for line in ["HSET hash a 1 b 2", "RPUSH list a b", "SADD set a", "ZADD sorted 1.5 a"] {
        for number in 0..10 {
            client.ask(&line.replacen(' ', &format!(" {number}-"), 1));
        }
    }
    client.ask("SET key-7 other EX 1000");
    let all = |client: &mut Client| {
        let mut all: Vec<Reply> = keys().map(|key| client.ask(&format!("GET {key}"))).collect();
        for number in 0..10 {
            all.push(client.ask(&format!("HGETALL {number}-hash")));
            all.push(client.ask(&format!("LRANGE {number}-list 0 -1")));
            all.push(client.ask(&format!("SMEMBERS {number}-set")));
            all.push(client.ask(&format!("ZRANGE {number}-sorted 0 -1 WITHSCORES")));
        }
        all
    };
    let before = all(&mut client);
    for have in [vec![1, 2], vec![1, 2, 3], vec![2, 3], vec![3]] {
        nodes.tell(&members(have.iter().map(|node| (*node, 1))));
        for node in 0..3 {
            assert_eq!(all(&mut nodes.client(node)), before, "{have:?}");
        }
        assert_eq!(nodes.client(0).ask("DBSIZE"), Reply::Int(340));
    }
    let Reply::Int(left) = nodes.client(0).ask("TTL key-7") else { panic!() };
    assert!((900..=1000).contains(&left), "{left}");
}

#[test]
fn what_was_written_after_a_move_began_is_newer_than_what_comes() {
    let nodes = Nodes::start();
    nodes.tell(&members([(1, 1), (2, 1)]));
    fill(&mut nodes.client(0));
    // The second one believes for longer than the others that it has keys.
    nodes.tell_but(Some(2), &members([(1, 1), (3, 1)]));
    let mut client = nodes.client(0);
    for key in keys() {
        let number: usize = key[4..].parse().unwrap();
        match number % 3 {
            0 => client.ask(&format!("SET {key} new")),
            1 => client.ask(&format!("DEL {key}")),
            _ => Reply::Null,
        };
    }
    nodes.tell(&members([(1, 1), (3, 1)]));
    for key in keys() {
        let number: usize = key[4..].parse().unwrap();
        let expected = match number % 3 {
            0 => Reply::text("new"),
            1 => Reply::Null,
            _ => Reply::text(&format!("of-{key}")),
        };
        assert_eq!(client.ask(&format!("GET {key}")), expected, "{key}");
    }
    // It comes too late with what others have changed twice since.
    nodes.tell(&members([(1, 1), (2, 5), (3, 1)]));
    fill(&mut client);
    nodes.tell_but(Some(2), &members([(1, 1), (3, 1)]));
    assert_eq!(client.ask("FLUSHALL"), Reply::text("OK"));
    nodes.tell(&members([(1, 1), (3, 1)]));
    assert_eq!(client.ask("DBSIZE"), Reply::Int(0));
}
