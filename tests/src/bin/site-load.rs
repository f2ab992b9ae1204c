//! The app and the visitors of `scripts/bench.sh request`. The mix is that of
//! `scripts/bench/one_site_app.py` without uploads, but leaves the CPU to the servers.

use std::env::var;
use std::io::ErrorKind::TimedOut;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use clap::Parser;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use rand::distr::{Alphanumeric, SampleString};
use rand::random_range;
use redis::{AsyncCommands, aio::MultiplexedConnection};
use rung_tests::amqp::Amqp;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep_until};
use tokio_postgres::{NoTls, Statement};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const VISITORS: usize = 96;
/// The requests that write, out of every twenty.
const WRITERS: [u32; 9] = [0, 1, 2, 5, 6, 10, 11, 15, 16];
static POOL: Mutex<Vec<Session>> = Mutex::new(Vec::new());
static POOL_SLOTS: Semaphore = Semaphore::const_new(24);
static STORES_READY: Notify = Notify::const_new();

#[derive(Parser)]
enum Command {
    /// Serves the site. `POST /NUMBER?reads=5` does the work of one dynamic request
    App,
    /// Requests RATE pages a second, and prints each latency in seconds. `inf` saturates the site,
    /// and `writes` does so with one write for each request, without reads and assets
    Visit { rate: String, balancers: Vec<String> },
}

/// One connection to each store.
struct Session {
    db: tokio_postgres::Client,
    select: Statement,
    update: Statement,
    cache: MultiplexedConnection,
    redis: MultiplexedConnection,
    queue: Amqp,
}

impl Session {
    async fn open() -> Result<Self> {
        let (db, connection) = tokio_postgres::connect(&var("DATABASE_URL")?, NoTls).await?;
        tokio::spawn(connection);
        Ok(Self {
            select: db.prepare("SELECT body FROM items WHERE id = $1").await?,
            update: db.prepare("UPDATE items SET body = $1 WHERE id = $2 RETURNING body").await?,
            db,
            cache: connect_redis("CACHE_URL").await?,
            redis: connect_redis("REDIS_URL").await?,
            queue: Amqp::open(&var("QUEUE_URL")?, "jobs").await?,
        })
    }

    async fn work(&mut self, number: u32, reads: usize) -> Result<()> {
        let keys: i32 = var("KEYS")?.parse()?;
        for _ in 0..reads {
            self.db.query_one(&self.select, &[&random_range(0..keys)]).await?;
            let key = random_range(0..500);
            if self.cache.get::<_, Option<String>>(key).await?.is_none() {
                self.cache.set::<_, _, ()>(key, random(256)).await?;
            }
        }
        let key = random_range(0..keys);
        if number.is_multiple_of(5) {
            self.db.query_one(&self.update, &[&random(1000).as_bytes(), &key]).await?;
        } else if number % 5 == 1 {
            let mut commands = redis::pipe();
            commands.set(key, random(256));
            // Unlike Rung, Redis does not wait for a replica by default.
            if var("REDIS_WAIT").is_ok() {
                commands.cmd("WAIT").arg(1).arg(0);
            }
            commands.exec_async(&mut self.redis).await?;
        } else if number % 20 == 2 {
            self.queue.publish(random(256).as_bytes());
            self.queue.confirmed().await?;
            STORES_READY.notify_one();
        }
        Ok(())
    }
}

fn random(bytes: usize) -> String {
    Alphanumeric.sample_string(&mut rand::rng(), bytes)
}

async fn connect_redis(variable: &str) -> Result<MultiplexedConnection> {
    let client = redis::Client::open(var(variable)?)?;
    let config = redis::AsyncConnectionConfig::new().set_connection_timeout(None);
    let config = config.set_response_timeout(Some(Duration::from_secs(30)));
    Ok(client.get_multiplexed_async_connection_with_config(&config).await?)
}

async fn consume_jobs() -> Result<()> {
    STORES_READY.notified().await;
    let mut queue = Amqp::open(&var("QUEUE_URL")?, "jobs").await?;
    queue.consume(100).await?;
    loop {
        queue.take().await.or_else(|it| if it.kind() == TimedOut { Ok(()) } else { Err(it) })?;
    }
}

/// Reads an HTTP message, and returns its head in lower case.
async fn read_message(stream: &mut BufReader<TcpStream>) -> Result<String> {
    let mut head = String::new();
    while stream.read_line(&mut head).await? > "\r\n".len() {}
    head.make_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    stream.read_exact(&mut vec![0; length.unwrap_or("0").parse()?]).await?;
    Ok(head)
}

async fn respond(mut stream: BufReader<TcpStream>, asset: &str) -> Result<()> {
    loop {
        let head = read_message(&mut stream).await?;
        let (body, caching) = match head.split(' ').collect::<Vec<_>>()[..] {
            ["get", path, ..] if path.starts_with("/asset") => (asset, "public, max-age=86400"),
            ["post", path, ..] => {
                let _slot = POOL_SLOTS.acquire().await?;
                let idle = POOL.lock().pop();
                let mut session = if let Some(it) = idle { it } else { Session::open().await? };
                let (number, reads) = path.split_once("?reads=").ok_or("no query")?;
                session.work(number.trim_start_matches('/').parse()?, reads.parse()?).await?;
                POOL.lock().push(session);
                (&asset[..4096], "no-store")
            }
            [_, _, ..] => ("", "no-store"),
            _ => return Ok(()),
        };
        let headers = format!("Cache-Control: {caching}\r\nContent-Length: {}", body.len());
        stream.write_all(format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{body}").as_bytes()).await?;
    }
}

async fn serve() -> Result<()> {
    let listener = TcpListener::bind((var("HOST")?, var("PORT")?.parse()?)).await?;
    let asset: &str = random(100 << 10).leak();
    loop {
        let response = respond(BufReader::new(listener.accept().await?.0), asset);
        tokio::spawn(async { response.await.inspect_err(|error| eprintln!("{error:?}")) });
    }
}

async fn visit(rate: &str, balancers: &[String], start: Instant, next: &AtomicU32) -> Result<()> {
    let is_whole = rate != "writes";
    let rate = if is_whole { rate.parse()? } else { f64::INFINITY };
    loop {
        let number = next.fetch_add(1, Relaxed);
        let offset = Duration::try_from_secs_f64(f64::from(number) / rate)?;
        let due = if rate.is_finite() { start + offset } else { Instant::now() };
        sleep_until(due).await;
        let balancer = balancers[random_range(0..balancers.len())].as_str();
        let mut stream = BufReader::new(TcpStream::connect((balancer, 8080)).await?);
        let writer = WRITERS[number as usize % WRITERS.len()];
        let (number, reads, assets) = if is_whole { (number, 5, 3) } else { (writer, 0, 0) };
        let assets = (0..assets).map(|asset| format!("GET /asset{asset}"));
        for target in std::iter::once(format!("POST /{number}?reads={reads}")).chain(assets) {
            let request = format!("{target} HTTP/1.1\r\nHost: site.test\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            let head = read_message(&mut stream).await?;
            if !head.starts_with("http/1.1 200") {
                return Err(format!("{target}: {head}").into());
            }
        }
        println!("{}", due.elapsed().as_secs_f64());
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    match Command::parse() {
        Command::App => tokio::try_join!(serve(), consume_jobs()).map(drop),
        Command::Visit { rate, balancers } => {
            let (start, next) = (Instant::now(), AtomicU32::new(0));
            let visitors = (0..VISITORS).map(|_| visit(&rate, &balancers, start, &next));
            try_join_all(visitors).await.map(drop)
        }
    }
}
