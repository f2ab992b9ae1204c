//! The access log: lines are put together by the thread that served, gathered,
//! and written by a thread of its own.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use rung_proto::outcome::Outcome;

use crate::config::{AccessLog, LbError};
use crate::protocol::rewrite::write_decimal;

/// Lines are handed over when there are that many bytes of them.
const BATCH: usize = 32 * 1024;
/// Batches that wait for the disk; beyond that lines are dropped and counted.
const BATCHES: usize = 64;
/// A longer path is cut in the log.
const LONGEST_PATH: usize = 1024;

/// One request, as the log shows it.
pub(crate) struct Entry<'a> {
    pub app: &'a str,
    pub client: IpAddr,
    pub protocol: &'a str,
    pub method: &'a [u8],
    pub host: &'a [u8],
    pub path: &'a [u8],
    pub status: u16,
    pub received: u64,
    pub sent: u64,
    pub took_us: u64,
    pub queued_us: u64,
    pub compared: bool,
    pub outcome: Outcome,
    pub instance: u64,
    pub attempts: u32,
    pub id: &'a [u8],
    pub user_agent: &'a [u8],
    /// Why it failed; empty when it did not.
    pub problem: &'a str,
}

/// The lines of one thread that were not handed over yet.
#[derive(Default)]
pub(crate) struct LogLines {
    bytes: Vec<u8>,
    lines: u64,
    /// The last second and its text.
    second: u64,
    second_text: String,
}

impl LogLines {
    /// Appends a line.
    pub fn push(&mut self, entry: &Entry<'_>, sender: &LogSender) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        if now.as_secs() != self.second || self.second_text.is_empty() {
            self.second = now.as_secs();
            self.second_text = utc(now.as_secs());
        }
        write_entry(entry, &self.second_text, now.subsec_millis(), &mut self.bytes);
        self.lines += 1;
        if self.bytes.len() >= BATCH {
            self.hand_over(sender);
        }
    }

    /// Hands over what there is.
    pub fn hand_over(&mut self, sender: &LogSender) {
        if self.bytes.is_empty() {
            return;
        }
        let next = Vec::with_capacity(BATCH + BATCH / 8);
        sender.send(std::mem::replace(&mut self.bytes, next), std::mem::take(&mut self.lines));
    }
}

fn write_entry(entry: &Entry<'_>, second: &str, millis: u32, out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"ts\":\"");
    out.extend_from_slice(second.as_bytes());
    out.push(b'.');
    out.extend([millis / 100, millis / 10 % 10, millis % 10].map(|digit| b'0' + digit as u8));
    out.extend_from_slice(b"Z\",\"status\":");
    write_decimal(u64::from(entry.status), out);
    write_string(entry.method, key("method", out));
    write_string(entry.host, key("host", out));
    write_string(&entry.path[..entry.path.len().min(LONGEST_PATH)], key("path", out));
    write_string(entry.app.as_bytes(), key("app", out));
    write_string(entry.protocol.as_bytes(), key("proto", out));
    write_string(entry.id, key("id", out));
    write_string(&entry.user_agent[..entry.user_agent.len().min(LONGEST_PATH)], key("agent", out));
    write_address(entry.client, key("client", out));
    write_decimal(entry.took_us, key("us", out));
    write_decimal(entry.received, key("in", out));
    write_decimal(entry.sent, key("out", out));
    write_decimal(entry.instance, key("instance", out));
    write_decimal(u64::from(entry.attempts), key("attempts", out));
    if entry.queued_us > 0 {
        write_decimal(entry.queued_us, key("queued_us", out));
    }
    if entry.compared {
        key("compared", out).extend_from_slice(b"true");
    }
    if entry.outcome != Outcome::of_status(entry.status) {
        write_string(entry.outcome.name().as_bytes(), key("outcome", out));
    }
    if !entry.problem.is_empty() {
        write_string(entry.problem.as_bytes(), key("problem", out));
    }
    out.extend_from_slice(b"}\n");
}

/// Appends a key, and returns the buffer for its value. Inlining makes the copy a constant.
#[inline(always)]
fn key<'a>(name: &str, out: &'a mut Vec<u8>) -> &'a mut Vec<u8> {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
    out
}

fn write_address(address: IpAddr, out: &mut Vec<u8>) {
    let IpAddr::V4(address) = address else {
        // Writing to memory cannot fail.
        let _ = write!(out, "\"{address}\"");
        return;
    };
    for (before, octet) in b"\"...".iter().zip(address.octets()) {
        out.push(*before);
        write_decimal(u64::from(octet), out);
    }
    out.push(b'"');
}

/// A JSON string; bytes that are no ASCII are shown as Latin-1, which is what
/// header fields are by tradition.
fn write_string(value: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    if value.iter().all(|byte| (b' '..0x7f).contains(byte) && *byte != b'"' && *byte != b'\\') {
        out.extend_from_slice(value);
    } else {
        for byte in value {
            match byte {
                b'"' | b'\\' => out.extend_from_slice(&[b'\\', *byte]),
                b' '..0x7f => out.push(*byte),
                _ => {
                    let _ = write!(out, "\\u{byte:04x}");
                }
            }
        }
    }
    out.push(b'"');
}

/// `2026-01-31T23:59:59`, in UTC.
fn utc(seconds: u64) -> String {
    let time = Timestamp::from_second(seconds.cast_signed()).unwrap_or(Timestamp::MAX);
    time.strftime("%Y-%m-%dT%H:%M:%S").to_string()
}

/// Where threads hand their lines over.
#[derive(Clone, Debug)]
pub(crate) struct LogSender {
    batches: SyncSender<Vec<u8>>,
    dropped: Arc<AtomicU64>,
}

impl LogSender {
    fn send(&self, batch: Vec<u8>, lines: u64) {
        match self.batches.try_send(batch) {
            Ok(()) => {}
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => {
                self.dropped.fetch_add(lines, Relaxed);
            }
        }
    }

    pub fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }
}

/// An open access log. Its thread exits when the last clone and the last balancer are gone.
#[derive(Clone, Debug)]
pub struct SharedLog(pub(crate) LogSender);

impl AccessLog {
    /// Opens the log once, so that several balancers can write to it. This blocks.
    ///
    /// # Errors
    /// When the file cannot be opened.
    pub fn share(self) -> Result<AccessLog, LbError> {
        Ok(start(&self)?.map_or(self, |(sender, _)| AccessLog::Shared(SharedLog(sender))))
    }
}

/// Starts the writing thread. It ends, with everything written, when the last
/// sender is gone.
pub(crate) fn start(
    config: &AccessLog,
) -> Result<Option<(LogSender, std::thread::JoinHandle<()>)>, LbError> {
    let AccessLog::File { path, max_bytes, keep } = config else { return Ok(None) };
    let mut file = RotatingFile::open(path, *max_bytes, *keep)
        .map_err(|source| LbError::AccessLog { path: path.clone(), source })?;
    let (batches, incoming) = sync_channel(BATCHES);
    let dropped = Arc::new(AtomicU64::new(0));
    let counter = dropped.clone();
    let thread = std::thread::Builder::new()
        .name("rung-lb-log".into())
        .spawn(move || write_all(&mut file, &incoming, &counter))
        .map_err(LbError::Thread)?;
    Ok(Some((LogSender { batches, dropped }, thread)))
}

fn write_all(file: &mut RotatingFile, incoming: &Receiver<Vec<u8>>, dropped: &AtomicU64) {
    let mut failing = false;
    for batch in incoming {
        match file.write(&batch) {
            Ok(()) => failing = false,
            Err(error) => {
                dropped.fetch_add(memchr::memchr_iter(b'\n', &batch).count() as u64, Relaxed);
                // Once, not for each batch of a full disk.
                if !std::mem::replace(&mut failing, true) {
                    tracing::warn!(role = "lb", path = %file.path.display(), %error, "the access log cannot be written; lines are dropped");
                }
            }
        }
    }
}

/// A file that is set aside when it is full.
struct RotatingFile {
    path: PathBuf,
    max_bytes: u64,
    keep: u32,
    file: File,
    size: u64,
}

impl RotatingFile {
    fn open(path: &Path, max_bytes: u64, keep: u32) -> io::Result<RotatingFile> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let size = file.metadata()?.len();
        Ok(RotatingFile { path: path.to_owned(), max_bytes, keep, file, size })
    }

    fn write(&mut self, batch: &[u8]) -> io::Result<()> {
        if self.size > 0 && self.size + batch.len() as u64 > self.max_bytes {
            self.rotate()?;
        }
        self.file.write_all(batch)?;
        self.size += batch.len() as u64;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        for number in (1..self.keep).rev() {
            match std::fs::rename(self.numbered(number), self.numbered(number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        if self.keep > 0 {
            std::fs::rename(&self.path, self.numbered(1))?;
        } else {
            std::fs::remove_file(&self.path)?;
        }
        *self = RotatingFile::open(&self.path, self.max_bytes, self.keep)?;
        Ok(())
    }

    fn numbered(&self, number: u32) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(format!(".{number}"));
        name.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_civil() {
        assert_eq!(utc(0), "1970-01-01T00:00:00");
        assert_eq!(utc(951_827_696), "2000-02-29T12:34:56");
        assert_eq!(utc(1_767_225_599), "2025-12-31T23:59:59");
        assert_eq!(utc(4_107_542_400), "2100-03-01T00:00:00");
    }

    #[test]
    fn addresses_have_their_standard_form() {
        for address in ["0.0.0.0", "9.10.100.255", "2001:db8::1", "::ffff:192.0.2.1"] {
            let mut out = Vec::new();
            write_address(address.parse().unwrap(), &mut out);
            assert_eq!(out, format!("\"{address}\"").as_bytes());
        }
    }

    #[test]
    fn hostile_strings_stay_strings() {
        let mut out = Vec::new();
        write_string(b"a\"b\\c\x00\xff\n", &mut out);
        assert_eq!(out, br#""a\"b\\c\u0000\u00ff\u000a""#);
    }

    #[test]
    fn a_full_file_is_set_aside_and_only_so_many_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.log");
        let mut file = RotatingFile::open(&path, 100, 2).unwrap();
        for batch in 0..6_u8 {
            file.write(&[b'0' + batch; 60]).unwrap();
        }
        let first = |name: &str| std::fs::read(dir.path().join(name)).unwrap()[0];
        assert_eq!(first("access.log"), b'5');
        assert_eq!(first("access.log.1"), b'4');
        assert_eq!(first("access.log.2"), b'3');
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 3);
    }
}
