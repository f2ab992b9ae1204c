//! Sets and gets keys of a cache for some time, and prints how many and how long each took. It
//! speaks Redis' protocol and memcached's, so that `scripts/bench.sh cache` compares servers by
//! the same work.

use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Keys that are set and asked for.
const KEYS: u64 = 100_000;
/// Keys in one MGET.
const MANY: usize = 16;

#[derive(Parser, Clone, Debug)]
struct Options {
    /// `redis://USER:PASSWORD@HOST:PORT`, `redis://HOST:PORT` or `memcached://HOST:PORT`
    url: String,
    what: What,
    #[arg(long, default_value_t = 50)]
    connections: usize,
    /// Commands that are sent before their replies are read
    #[arg(long, default_value_t = 1)]
    pipeline: usize,
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    #[arg(long, default_value_t = 64)]
    bytes: usize,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum What {
    Set,
    Get,
    /// Sixteen keys in one command
    Mget,
}

/// What is written for one command, and how its reply ends.
struct Protocol {
    is_memcached: bool,
    what: What,
    value: String,
}

impl Protocol {
    fn write(&self, mut next_key: impl FnMut() -> u64, out: &mut Vec<u8>) {
        let (value, length, key) = (&self.value, self.value.len(), next_key());
        let mut keys = |before: &str, after: &str| {
            let one = |_| format!("{before}key:{:012}{after}", next_key());
            (0..MANY).map(one).collect::<Vec<_>>().concat()
        };
        let text = match (self.is_memcached, self.what) {
            (true, What::Set) => format!("set key:{key:012} 0 0 {length}\r\n{value}\r\n"),
            (true, What::Get) => format!("get key:{key:012}\r\n"),
            (true, What::Mget) => format!("get{}\r\n", keys(" ", "")),
            (false, What::Set) => {
                format!("*3\r\n$3\r\nSET\r\n$16\r\nkey:{key:012}\r\n${length}\r\n{value}\r\n")
            }
            (false, What::Get) => format!("*2\r\n$3\r\nGET\r\n$16\r\nkey:{key:012}\r\n"),
            (false, What::Mget) => {
                format!("*{}\r\n$4\r\nMGET\r\n{}", MANY + 1, keys("$16\r\n", "\r\n"))
            }
        };
        out.extend_from_slice(text.as_bytes());
    }

    /// Bytes of a reply: all are alike, since every key is there.
    fn reply(&self) -> usize {
        let around =
            if self.is_memcached { "VALUE key:000000000000 0 \r\n\r\n" } else { "$\r\n\r\n" };
        let value = around.len() + self.value.len().to_string().len() + self.value.len();
        match (self.is_memcached, self.what) {
            (true, What::Set) => "STORED\r\n".len(),
            (true, What::Get) => value + "END\r\n".len(),
            (true, What::Mget) => MANY * value + "END\r\n".len(),
            (false, What::Set) => "+OK\r\n".len(),
            (false, What::Get) => value,
            (false, What::Mget) => format!("*{MANY}\r\n").len() + MANY * value,
        }
    }
}

async fn connect(url: &str) -> Result<TcpStream> {
    let (_, rest) = url.split_once("://").ok_or("no URL")?;
    let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
    let mut stream = TcpStream::connect(address.trim_end_matches("/0")).await?;
    stream.set_nodelay(true)?;
    if let Some((user, password)) = login.split_once(':') {
        stream.write_all(format!("AUTH {user} {password}\r\n").as_bytes()).await?;
        let mut reply = [0; 5];
        stream.read_exact(&mut reply).await?;
        if reply != *b"+OK\r\n" {
            return Err("the password is wrong".into());
        }
    }
    Ok(stream)
}

/// Sends commands until it is time; how long each batch took.
async fn client(
    options: Options,
    protocol: &Protocol,
    first: u64,
    until: Instant,
) -> Result<Vec<u32>> {
    let mut stream = connect(&options.url).await?;
    let (mut out, mut reply) = (Vec::new(), vec![0; protocol.reply() * options.pipeline]);
    let (mut waits, mut key) = (Vec::new(), first);
    let mut next_key = move || {
        key = key.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (key >> 33) % KEYS
    };
    while Instant::now() < until {
        out.clear();
        for _ in 0..options.pipeline {
            protocol.write(&mut next_key, &mut out);
        }
        let sent = Instant::now();
        stream.write_all(&out).await?;
        stream.read_exact(&mut reply).await?;
        waits.push(sent.elapsed().as_micros() as u32);
    }
    Ok(waits)
}

/// Sets every key once.
async fn fill(options: &Options, value: &str) -> Result<()> {
    let is_memcached = options.url.starts_with("memcached");
    let protocol = Protocol { is_memcached, what: What::Set, value: value.to_owned() };
    let mut stream = connect(&options.url).await?;
    let mut reply = vec![0; protocol.reply() * 100];
    for batch in 0..KEYS / 100 {
        let mut out = Vec::new();
        (0..100).for_each(|key| protocol.write(|| batch * 100 + key, &mut out));
        stream.write_all(&out).await?;
        stream.read_exact(&mut reply).await?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let options = Options::parse();
    let value = "x".repeat(options.bytes);
    fill(&options, &value).await?;
    // Whoever measures the server's processor time notes it now.
    println!("ready");
    let begun = Instant::now();
    let until = begun + Duration::from_secs_f64(options.seconds);
    let mut clients = JoinSet::new();
    for number in 0..options.connections as u64 {
        let options = options.clone();
        let protocol = Protocol {
            is_memcached: options.url.starts_with("memcached"),
            what: options.what,
            value: value.clone(),
        };
        clients.spawn(async move { client(options, &protocol, number, until).await });
    }
    let mut waits = Vec::new();
    while let Some(ended) = clients.join_next().await {
        waits.extend(ended??);
    }
    let took = begun.elapsed();
    waits.sort_unstable();
    let at = |part: usize| waits.get(waits.len() * part / 100).copied().unwrap_or(0);
    let found = serde_json::json!({
        "commands": waits.len() * options.pipeline,
        "seconds": took.as_secs_f64(),
        "median_us": at(50),
        "p99_us": at(99),
    });
    println!("{found}");
    Ok(())
}
