//! A load generator for S3 servers, for `scripts/bench.sh files`. It sends unsigned payloads over
//! blocking sockets and discards what it reads, so that it takes little CPU time from the server.
//!
//! The endpoint and the keys come from the variables that `ctl files env` prints.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use rand::Rng;
use rung_sigv4::{ALGORITHM, CanonicalRequest, SigningKey, UNSIGNED_PAYLOAD, canonical_query};

const BLOCK_BYTES: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Operation {
    Put,
    Get,
    /// One page of 1,000 keys, from a position that varies.
    List,
}

#[derive(Parser)]
struct Options {
    operation: Operation,
    /// The keys are PREFIX followed by a number below --keys
    #[arg(long)]
    prefix: String,
    #[arg(long)]
    keys: u64,
    /// Object size in bytes
    #[arg(long, default_value_t = 0)]
    bytes: u64,
    #[arg(long, default_value_t = 1)]
    clients: usize,
    /// Starts no request after this time. A PUT also stops when it has written every key.
    #[arg(long)]
    seconds: f64,
    #[arg(long, env = "AWS_ENDPOINT_URL")]
    endpoint: String,
    #[arg(long, env = "FILES_BUCKET")]
    bucket: String,
    #[arg(long, env = "AWS_ACCESS_KEY_ID")]
    key_id: String,
    #[arg(long, env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true)]
    secret: String,
}

struct Client<'a> {
    options: &'a Options,
    host: &'a str,
    /// Signatures stay valid for 15 minutes, so a run uses one time.
    timestamp: String,
    key: SigningKey,
    block: Vec<u8>,
    connection: BufReader<TcpStream>,
}

impl<'a> Client<'a> {
    fn connect(options: &'a Options) -> io::Result<Self> {
        let host = options.endpoint.trim_start_matches("http://");
        let socket = TcpStream::connect(host)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let timestamp = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let key = SigningKey::new(&options.secret, &timestamp[..8], "us-east-1");
        // Random, because some servers compress.
        let mut block = vec![0; BLOCK_BYTES];
        rand::rng().fill_bytes(&mut block);
        let connection = BufReader::with_capacity(BLOCK_BYTES, socket);
        Ok(Self { options, host, timestamp, key, block, connection })
    }

    fn perform(&mut self, number: u64) -> io::Result<()> {
        let Options { operation, prefix, keys, bytes, bucket, .. } = self.options;
        let path = format!("/{bucket}/{prefix}{:09}", number % keys);
        match operation {
            Operation::Put => self.send("PUT", &path, "", *bytes)?,
            Operation::Get => self.send("GET", &path, "", 0)?,
            Operation::List => {
                let first = number.wrapping_mul(7919) % (keys.saturating_sub(1000) + 1);
                let after = first.checked_sub(1).map(|it| format!("{prefix}{it:09}"));
                let after = after.as_deref().unwrap_or(prefix);
                let query = [("list-type", "2"), ("prefix", prefix), ("start-after", after)];
                self.send("GET", &format!("/{bucket}"), &canonical_query(query), 0)?;
            }
        }
        match self.receive()? {
            length if *operation == Operation::Get && length != *bytes => {
                Err(io::Error::other(format!("{path} has {length} bytes")))
            }
            _ => Ok(()),
        }
    }

    fn send(&mut self, method: &str, path: &str, query: &str, length: u64) -> io::Result<()> {
        let (host, time) = (self.host, &self.timestamp);
        let headers = [
            ("host", host.as_bytes()),
            ("x-amz-content-sha256", UNSIGNED_PAYLOAD.as_bytes()),
            ("x-amz-date", time.as_bytes()),
        ];
        let request = CanonicalRequest {
            method,
            path,
            query,
            headers: &headers,
            payload_hash: UNSIGNED_PAYLOAD,
        };
        let head = format!(
            "{method} {path}{}{query} HTTP/1.1\r\nhost: {host}\r\ncontent-length: {length}\r\n\
             x-amz-content-sha256: {UNSIGNED_PAYLOAD}\r\nx-amz-date: {time}\r\n\
             authorization: {ALGORITHM} Credential={}/{}, SignedHeaders={}, Signature={}\r\n\r\n",
            if query.is_empty() { "" } else { "?" },
            self.options.key_id,
            self.key.scope(),
            request.signed_headers(),
            self.key.sign_request(time, &request),
        );
        let (socket, first) = (self.connection.get_mut(), length.min(4096));
        socket.write_all(&[head.as_bytes(), &self.block[..first as usize]].concat())?;
        let mut left = length - first;
        while left > 0 {
            let piece = left.min(BLOCK_BYTES as u64);
            socket.write_all(&self.block[..piece as usize])?;
            left -= piece;
        }
        Ok(())
    }

    /// Reads a successful response, and returns the length of its body.
    fn receive(&mut self) -> io::Result<u64> {
        let status = self.line()?;
        if !status.starts_with("HTTP/1.1 200") {
            return Err(io::Error::other(format!("the server responded with {status:?}")));
        }
        let mut length = None;
        loop {
            match self.line()?.split_once(':') {
                Some((name, value)) if name.eq_ignore_ascii_case("content-length") => {
                    length = value.trim().parse().ok();
                }
                Some(_) => {}
                None => break,
            }
        }
        if let Some(length) = length {
            return self.discard(length).map(|()| length);
        }
        let mut total = 0;
        loop {
            let chunk = u64::from_str_radix(&self.line()?, 16).map_err(io::Error::other)?;
            self.discard(chunk + 2)?;
            total += chunk;
            if chunk == 0 {
                return Ok(total);
            }
        }
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.connection.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }

    fn discard(&mut self, mut left: u64) -> io::Result<()> {
        while left > 0 {
            let piece = left.min(self.connection.fill_buf()?.len() as u64);
            if piece == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.connection.consume(piece as usize);
            left -= piece;
        }
        Ok(())
    }
}

/// Returns the latency of each request.
fn run(options: &Options, next: &AtomicU64, deadline: Instant) -> io::Result<Vec<Duration>> {
    let (mut client, mut latencies) = (Client::connect(options)?, Vec::new());
    while Instant::now() < deadline {
        let (number, started) = (next.fetch_add(1, Ordering::Relaxed), Instant::now());
        if options.operation == Operation::Put && number >= options.keys {
            break;
        }
        client.perform(number)?;
        latencies.push(started.elapsed());
    }
    Ok(latencies)
}

fn main() -> io::Result<()> {
    let (options, next, started) = (Options::parse(), AtomicU64::new(0), Instant::now());
    let deadline = started + Duration::from_secs_f64(options.seconds);
    let results: Vec<_> = std::thread::scope(|scope| {
        let spawn = |_| scope.spawn(|| run(&options, &next, deadline));
        let clients: Vec<_> = (0..options.clients).map(spawn).collect();
        clients.into_iter().map(|client| client.join().expect("a client panicked")).collect()
    });
    let seconds = started.elapsed().as_secs_f64();
    let mut latencies = results.into_iter().collect::<io::Result<Vec<_>>>()?.concat();
    latencies.sort_unstable();
    let ms = |percent: usize| {
        latencies.get(latencies.len() * percent / 100).map(|it| it.as_secs_f64() * 1e3)
    };
    let requests = latencies.len();
    let report = serde_json::json!({ "requests": requests, "seconds": seconds, "p50_ms": ms(50), "p99_ms": ms(99) });
    println!("{report}");
    Ok(())
}
