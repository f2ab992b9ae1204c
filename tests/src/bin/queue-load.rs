//! Publishes jobs to a queue for some time, each confirmed, then consumes them all, each
//! acknowledged, and prints both rates. It speaks AMQP 0-9-1 and NATS' JetStream, so that
//! `scripts/bench.sh queue` compares servers by the same work.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use clap::Parser;
use rand::RngExt;
use rand::distr::Alphanumeric;
use rung_tests::amqp::Amqp;
use rung_tests::jetstream::{self, JetStream};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const QUEUE: &str = "bench";
/// Jobs that a consumer holds at a time.
const PREFETCH: u16 = 500;

#[derive(Parser, Debug)]
struct Options {
    /// `amqp://` or `nats://`
    url: String,
    /// Jobs that wait for their confirms
    #[arg(long, default_value_t = 500)]
    in_flight: usize,
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    #[arg(long, default_value_t = 256)]
    bytes: usize,
    /// Copies that JetStream keeps
    #[arg(long, default_value_t = 1)]
    copies: u8,
}

/// Random alphanumeric bodies. Identical ones would favor a server that compresses its log.
struct Bodies {
    pool: Vec<u8>,
    bytes: usize,
}

impl Bodies {
    const POOL_BYTES: usize = 16 << 20;

    fn new(bytes: usize) -> Self {
        let pool = rand::rng().sample_iter(Alphanumeric).take(Self::POOL_BYTES + bytes).collect();
        Self { pool, bytes }
    }

    fn get(&self, number: usize) -> &[u8] {
        &self.pool[number * self.bytes % Self::POOL_BYTES..][..self.bytes]
    }
}

/// What is measured of one half of the work.
struct Figures {
    jobs: usize,
    took: Duration,
    /// From publishing to the confirm.
    waits: Vec<Duration>,
}

impl Figures {
    fn print(mut self, what: &str) {
        self.waits.sort_unstable();
        let at = |part: usize| self.waits.get(self.waits.len() * part / 100);
        let ms = |wait: Option<&Duration>| wait.map_or(0.0, |wait| wait.as_secs_f64() * 1e3);
        println!(
            "{}",
            serde_json::json!({
                "what": what,
                "jobs": self.jobs,
                "seconds": self.took.as_secs_f64(),
                "median_ms": ms(at(50)),
                "p99_ms": ms(at(99)),
            })
        );
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let options = Options::parse();
    match options.url.strip_prefix("nats://") {
        Some(address) => {
            let mut client = JetStream::open(address, QUEUE, options.copies).await?;
            publish_to_jetstream(&mut client, &options).await?.print("publish");
            next_half().await?;
            consume_from_jetstream(&mut client).await?.print("consume");
        }
        None => {
            let mut client = Amqp::open(&options.url, QUEUE).await?;
            let published = publish_by_amqp(&mut client, &options).await?;
            let jobs = published.jobs;
            published.print("publish");
            next_half().await?;
            consume_by_amqp(client, jobs).await?.print("consume");
        }
    }
    Ok(())
}

/// Whoever measures the servers' processor time says when to go on, by a line.
async fn next_half() -> Result<()> {
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;
    Ok(())
}

async fn publish_by_amqp(client: &mut Amqp, options: &Options) -> Result<Figures> {
    let bodies = Bodies::new(options.bytes);
    let begun = Instant::now();
    let end = begun + Duration::from_secs_f64(options.seconds);
    let mut sent = VecDeque::new();
    let mut waits = Vec::new();
    loop {
        let now = Instant::now();
        while now < end && sent.len() < options.in_flight {
            client.publish(bodies.get(waits.len() + sent.len()));
            sent.push_back(now);
        }
        if sent.is_empty() {
            return Ok(Figures { jobs: waits.len(), took: begun.elapsed(), waits });
        }
        let confirmed = usize::try_from(client.confirmed().await?)?.saturating_sub(waits.len());
        let now = Instant::now();
        waits.extend(sent.drain(..confirmed).map(|at| now - at));
    }
}

async fn consume_by_amqp(mut client: Amqp, jobs: usize) -> Result<Figures> {
    let begun = Instant::now();
    client.consume(PREFETCH).await?;
    for _ in 0..jobs {
        client.take().await?;
    }
    client.close().await?;
    Ok(Figures { jobs, took: begun.elapsed(), waits: Vec::new() })
}

async fn publish_to_jetstream(client: &mut JetStream, options: &Options) -> Result<Figures> {
    let bodies = Bodies::new(options.bytes);
    let begun = Instant::now();
    let end = begun + Duration::from_secs_f64(options.seconds);
    let mut sent = VecDeque::new();
    let mut waits = Vec::new();
    loop {
        let more = Instant::now() < end;
        if more {
            client.publish(bodies.get(waits.len() + sent.len())).await?;
            sent.push_back(Instant::now());
        }
        if sent.len() >= options.in_flight || !more {
            let Some(at) = sent.pop_front() else { break };
            client.confirmed().await?;
            waits.push(at.elapsed());
        }
    }
    Ok(Figures { jobs: waits.len(), took: begun.elapsed(), waits })
}

async fn consume_from_jetstream(client: &mut JetStream) -> Result<Figures> {
    let waiting = client.begin_to_consume().await?;
    let begun = Instant::now();
    // While one batch arrives, the next one is asked for.
    client.fetch(jetstream::BATCH).await?;
    for taken in 0..waiting {
        if taken.is_multiple_of(jetstream::BATCH) {
            client.fetch(jetstream::BATCH).await?;
        }
        client.take().await?;
    }
    client.flush().await?;
    Ok(Figures { jobs: waiting, took: begun.elapsed(), waits: Vec::new() })
}
