//! Runs `tests/clients/otlp_collector.py`.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A collector on a free loopback port. Dropping it stops it.
pub struct Collector {
    pub url: String,
    output: PathBuf,
    process: Child,
}

impl Collector {
    /// Starts a collector that writes into `directory`, or reports the test as skipped.
    ///
    /// # Panics
    /// When the collector does not start.
    pub fn start(directory: &Path) -> Option<Self> {
        Self::start_at(directory, "127.0.0.1", 0)
    }

    /// The same at a given address. It appends to the requests of an earlier one.
    ///
    /// # Panics
    /// When the collector does not start.
    pub fn start_at(directory: &Path, address: &str, port: u16) -> Option<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let python = root.join("target/test-clients/python/bin/python");
        if !python.exists() {
            crate::skip("opentelemetry-proto is not installed; scripts/test.sh installs it");
            return None;
        }
        let output = directory.join("otlp.jsonl");
        let mut command = Command::new(python);
        command
            .arg(root.join("tests/clients/otlp_collector.py"))
            .arg(address)
            .arg(&output)
            .arg(port.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut collector =
            Self { url: String::new(), output, process: command.spawn().expect("Python starts") };
        let stdout = BufReader::new(collector.process.stdout.take().expect("a pipe"));
        collector.url = stdout.lines().next().expect("the collector starts").expect("a URL");
        Some(collector)
    }

    /// The requests that it has accepted, as JSON.
    pub fn requests(&self) -> Vec<String> {
        let text = std::fs::read_to_string(&self.output).unwrap_or_default();
        text.split_inclusive('\n').filter(|line| line.ends_with('\n')).map(str::to_owned).collect()
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        // Both fail only if it has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
