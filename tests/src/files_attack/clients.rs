//! Clients that change and read the same few objects, and record what they see.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::APP;
use super::bodies::{PART_BYTES, body, identify, version};
use super::requests::{Endpoint, Response, S3, found};
use crate::check::objects::{Access, Contents, Keyed};
use crate::check::{Nanos, Outcome, Timed};

/// The keys that all clients use at one time.
const SHARED_KEYS: u32 = 6;
/// The pause after a failure, and between operations.
const BACKOFF: Duration = Duration::from_millis(100);
const PAUSE: Duration = Duration::from_millis(10);

/// What the clients share.
#[derive(Debug)]
pub struct Recorder {
    begun: Instant,
    history: Mutex<Vec<Timed<Keyed>>>,
    serial: AtomicU64,
    /// Part of the shared keys. After an unknown delete, a key may be absent at any later time,
    /// so each fault gets new keys, and the old ones must keep their contents.
    pub era: AtomicU64,
    pub writes: AtomicU64,
    pub renames: AtomicU64,
    pub is_over: AtomicBool,
}

impl Recorder {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            begun: Instant::now(),
            history: Mutex::default(),
            serial: AtomicU64::new(1),
            era: AtomicU64::new(0),
            writes: AtomicU64::new(0),
            renames: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
        })
    }

    pub fn now(&self) -> Nanos {
        self.begun.elapsed().as_nanos() as Nanos
    }

    pub fn new_version(&self, size: usize) -> u64 {
        version(self.serial.fetch_add(1, Ordering::Relaxed), size)
    }

    /// The number of failed operations, by outcome.
    pub fn failures(&self) -> BTreeMap<String, usize> {
        let mut failures = BTreeMap::new();
        for operation in self.history().iter().filter(|operation| !operation.is_acknowledged()) {
            *failures.entry(format!("{:?}", operation.outcome)).or_default() += 1;
        }
        failures
    }

    pub fn history(&self) -> Vec<Timed<Keyed>> {
        self.history.lock().clone()
    }
}

/// A client on one node.
#[derive(Clone, Debug)]
pub struct Client {
    pub number: u32,
    pub s3: S3,
    /// A load balancer, which sends each request to any instance of the app.
    pub app: Endpoint,
    pub recorder: Arc<Recorder>,
}

impl Client {
    pub fn start(self) -> JoinHandle<()> {
        std::thread::spawn(move || {
            while !self.recorder.is_over.load(Ordering::Relaxed) {
                std::thread::sleep(if self.step() { PAUSE } else { BACKOFF });
            }
        })
    }

    /// One random operation. Returns whether it was acknowledged.
    fn step(&self) -> bool {
        let era = self.recorder.era.load(Ordering::Relaxed);
        let key = format!("media/{era}-{}", rand::random_range(0..SHARED_KEYS));
        let size = match rand::random_range(0..50) {
            0 => PART_BYTES + rand::random_range(16..100_000),
            1..4 => rand::random_range(1 << 20..2 << 20),
            4..30 => rand::random_range(4097..100_000),
            _ => rand::random_range(16..=4096),
        };
        let version = self.recorder.new_version(size);
        match rand::random_range(0..20) {
            0..5 => self.put(&key, version),
            // No later write hides the loss of this one.
            5 => self.put(&format!("media/kept-{version}"), version),
            6..8 => self.delete(&key),
            8..10 => self.copy(&key, version),
            10..13 => self.rename(&key, self.recorder.new_version(size.min(200_000))),
            13..15 => self.read(&key, || self.app_request("GET", &key, "", b"")).is_some(),
            _ => self.get(&key).is_some(),
        }
    }

    pub fn put(&self, key: &str, version: u64) -> bool {
        let body = body(version);
        self.write(&[(key, Contents::Version(version))], || self.s3.put(key, &body))
    }

    pub fn delete(&self, key: &str) -> bool {
        self.write(&[(key, Contents::Absent)], || self.s3.delete(key))
    }

    pub fn get(&self, key: &str) -> Option<Contents> {
        self.read(key, || self.s3.get(key))
    }

    /// The copy shares its blobs with a source that is then deleted.
    fn copy(&self, key: &str, version: u64) -> bool {
        let source = format!("media/source-{version}");
        let copy = || self.needs(&source, || self.s3.copy(&source, key));
        self.put(&source, version)
            && self.write(&[(key, Contents::Version(version))], copy)
            && self.delete(&source)
    }

    /// Writes a file and renames it over another, as programs replace files.
    fn rename(&self, key: &str, version: u64) -> bool {
        let (source, contents) = (format!("media/new-{version}"), Contents::Version(version));
        let invoked = self.recorder.now();
        // A program that dies while it writes may leave part of the file, so that is not recorded.
        if found(self.app_request("POST", &source, "", &body(version))).is_err() {
            return false;
        }
        self.record(invoked, &Outcome::Acknowledged, &source, Access::Write(contents));
        let destination = format!("destination: {key}\r\n");
        let rename =
            || self.needs(&source, || self.app_request("POST", &source, &destination, b""));
        let is_renamed = self.write(&[(key, contents), (&source, Contents::Absent)], rename);
        self.recorder.renames.fetch_add(is_renamed.into(), Ordering::Relaxed);
        is_renamed
    }

    fn app_request(&self, method: &str, key: &str, headers: &str, body: &[u8]) -> Response {
        let headers = format!("host: {APP}.test\r\n{headers}");
        let answer = self.app.request(method, &format!("/{key}"), &headers, body)?;
        // A load balancer that has just started does not know the app.
        match answer.status == 404 && !answer.text().contains("ENOENT") {
            true => Err(Outcome::Refused("404 from the load balancer".to_owned())),
            false => Ok(answer),
        }
    }

    /// A request that fails with status 404 has read that its source is absent.
    fn needs(&self, source: &str, request: impl FnOnce() -> Response) -> Response {
        let (invoked, response) = (self.recorder.now(), request());
        if response.as_ref().is_ok_and(|answer| answer.status == 404) {
            self.record(invoked, &Outcome::Acknowledged, source, Access::Read(Contents::Absent));
        }
        found(response)
    }

    fn write(&self, changes: &[(&str, Contents)], request: impl FnOnce() -> Response) -> bool {
        let invoked = self.recorder.now();
        let outcome = request().err().unwrap_or(Outcome::Acknowledged);
        for (key, contents) in changes {
            self.record(invoked, &outcome, key, Access::Write(*contents));
        }
        let is_acknowledged = outcome == Outcome::Acknowledged;
        self.recorder.writes.fetch_add(is_acknowledged.into(), Ordering::Relaxed);
        is_acknowledged
    }

    fn read(&self, key: &str, request: impl FnOnce() -> Response) -> Option<Contents> {
        let invoked = self.recorder.now();
        let (outcome, contents) = match request() {
            Ok(answer) if answer.status == 404 => (Outcome::Acknowledged, Contents::Absent),
            Ok(answer) => (Outcome::Acknowledged, identify(&answer.body)),
            Err(outcome) => (outcome, Contents::Absent),
        };
        self.record(invoked, &outcome, key, Access::Read(contents));
        (outcome == Outcome::Acknowledged).then_some(contents)
    }

    pub fn record(&self, invoked: Nanos, outcome: &Outcome, key: &str, access: Access) {
        let (what, completed) = (Keyed { key: key.to_owned(), access }, self.recorder.now());
        let timed =
            Timed { client: self.number, invoked, completed, outcome: outcome.clone(), what };
        self.recorder.history.lock().push(timed);
    }
}
