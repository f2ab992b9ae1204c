//! A server, a plain client, and redis-server to compare with.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rung_cache::Policy;
use rung_cache_server::{AppRecord, Limits, Peers, Scope, Server, ServerConfig, Tell};
use rung_scram::ScramVerifier;
use rung_transport::{Mesh, StreamKind};

pub const PASSWORD: &str = "secret";

/// A server with the apps `photos`, `notes` and `shared`, which has its keys everywhere.
pub fn server() -> Server {
    let server = server_without_apps(None, None, Arc::new(|_, _, _| ()));
    add_apps(&server);
    server
}

/// Polls until a condition holds.
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(60), "timed out until {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Waits until the nodes of these clients have so many blocked commands in all.
pub fn await_blocked(clients: &mut [Client], count: usize) {
    let blocked = |client: &mut Client| -> usize {
        let Reply::Text(info) = client.ask("INFO clients") else { panic!() };
        info.lines()
            .find_map(|line| line.strip_prefix("blocked_clients:"))
            .unwrap()
            .parse()
            .unwrap()
    };
    eventually("the commands block", || clients.iter_mut().map(blocked).sum::<usize>() == count);
}

/// A server with ways to other nodes, for keys and for messages.
pub fn server_without_apps(
    mesh: Option<Mesh>,
    peers: Option<Arc<dyn Peers>>,
    tell: Tell,
) -> Server {
    let listen = "127.0.0.1:0".parse().unwrap();
    let config = ServerConfig {
        listen,
        memcached: listen,
        cluster: listen,
        threads: 2,
        mesh,
        peers,
        stream_kind: StreamKind(8),
        tell,
        limits: Limits::default(),
    };
    Server::start(config).unwrap()
}

pub fn add_apps(server: &Server) {
    let record = |name: &str, password| AppRecord {
        name: name.to_owned(),
        verifier: ScramVerifier::new(password),
        memory: 64 << 20,
        policy: Policy::Default,
        scope: if name == "shared" { Scope::Everywhere } else { Scope::Near },
        epoch: 0,
    };
    server.set_apps(vec![
        record("photos", PASSWORD),
        record("notes", "other"),
        record("shared", "wide"),
    ]);
}

/// A generator with a fixed seed.
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    pub fn of<'a>(&mut self, words: &[&'a str]) -> &'a str {
        words[self.below(words.len())]
    }
}

/// The factor by which `RUNG_ORACLE_SCALE` enlarges generated tests.
pub fn scale() -> usize {
    std::env::var("RUNG_ORACLE_SCALE").map_or(1, |scale| scale.parse().expect("a whole number"))
}

/// What a server has replied.
#[derive(Clone, PartialEq, PartialOrd, Debug)]
pub enum Reply {
    Null,
    Text(String),
    Error(String),
    Int(i64),
    Float(f64),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    Map(Vec<Reply>),
    Push(Vec<Reply>),
}

impl Reply {
    pub fn text(text: &str) -> Self {
        Self::Text(text.to_owned())
    }

    pub fn is_error(&self, part: &str) -> bool {
        matches!(self, Self::Error(text) if text.contains(part))
    }

    pub fn texts(texts: &[&str]) -> Self {
        Self::Array(texts.iter().map(|text| Self::text(text)).collect())
    }
}

pub struct Client {
    reader: BufReader<TcpStream>,
}

impl Client {
    pub fn stranger(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        Self { reader: BufReader::new(stream) }
    }

    pub fn new(server: &Server) -> Self {
        let mut client = Self::stranger(server.address());
        assert_eq!(client.ask(&format!("AUTH photos {PASSWORD}")), Reply::text("OK"));
        client
    }

    /// Sends a command whose words are between spaces.
    pub fn say(&mut self, line: &str) {
        self.send(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    }

    pub fn send(&mut self, words: &[&[u8]]) {
        let mut out = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            out.extend(format!("${}\r\n", word.len()).bytes());
            out.extend_from_slice(word);
            out.extend_from_slice(b"\r\n");
        }
        self.raw(&out);
    }

    pub fn raw(&mut self, bytes: &[u8]) {
        self.reader.get_mut().write_all(bytes).unwrap();
    }

    pub fn ask(&mut self, line: &str) -> Reply {
        self.say(line);
        self.hear()
    }

    /// Runs a script, which may contain spaces. `rest` begins with the number of keys.
    pub fn eval(&mut self, command: &str, script: &str, rest: &str) -> Reply {
        let words = [command, script].into_iter().chain(rest.split(' '));
        self.send(&words.map(str::as_bytes).collect::<Vec<_>>());
        self.hear()
    }

    /// So many bytes, as they come.
    pub fn read(&mut self, length: usize) -> String {
        let mut text = vec![0; length];
        self.reader.read_exact(&mut text).unwrap();
        String::from_utf8(text).unwrap()
    }

    /// Whether the server has ended the connection.
    pub fn is_closed(&mut self) -> bool {
        self.reader.read(&mut [0]).is_ok_and(|read| read == 0)
    }

    fn line(&mut self) -> String {
        let mut line = Vec::new();
        self.reader.read_until(b'\n', &mut line).unwrap();
        assert!(line.ends_with(b"\r\n"), "a line that ends early: {line:?}");
        String::from_utf8_lossy(&line[..line.len() - 2]).into_owned()
    }

    fn bulk(&mut self, length: &str) -> Option<String> {
        let length: usize = length.parse().ok()?;
        let mut text = vec![0; length + 2];
        self.reader.read_exact(&mut text).unwrap();
        Some(text[..length].iter().map(|byte| *byte as char).collect())
    }

    fn many(&mut self, count: usize) -> Vec<Reply> {
        (0..count).map(|_| self.hear()).collect()
    }

    pub fn hear(&mut self) -> Reply {
        let line = self.line();
        let (kind, rest) = line.split_at(1);
        let count = rest.parse::<usize>();
        match kind {
            "+" => Reply::text(rest),
            "-" => Reply::Error(rest.to_owned()),
            ":" => Reply::Int(rest.parse().unwrap()),
            "," => Reply::Float(rest.parse().unwrap()),
            "_" => Reply::Null,
            "$" | "=" => self.bulk(rest).map_or(Reply::Null, Reply::Text),
            "*" => count.map_or(Reply::Null, |count| Reply::Array(self.many(count))),
            "~" => Reply::Set(self.many(count.unwrap())),
            ">" => Reply::Push(self.many(count.unwrap())),
            "%" => Reply::Map(self.many(count.unwrap() * 2)),
            _ => panic!("no reply begins like {line:?}"),
        }
    }
}

/// Debian's redis-server, on a port of its own.
pub struct Redis {
    process: Child,
    pub address: SocketAddr,
}

impl Redis {
    pub fn start() -> Self {
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let process = Command::new("redis-server")
            .args(["--bind", "127.0.0.1", "--save", "", "--port", &address.port().to_string()])
            // Blocking commands time out on its timer, and SORT ALPHA uses its locale.
            .args(["--hz", "500"])
            .env("LC_ALL", "C")
            .stdout(Stdio::null())
            .spawn()
            .expect("redis-server is installed by scripts/test.sh");
        let redis = Self { process, address };
        let begun = Instant::now();
        while TcpStream::connect(address).is_err() {
            assert!(begun.elapsed() < Duration::from_secs(20), "redis-server does not listen");
            std::thread::sleep(Duration::from_millis(10));
        }
        redis
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
