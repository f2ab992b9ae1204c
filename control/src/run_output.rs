//! Streams the output of a build, release command or cron job to standard error.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

use rung_proto::run::{Output, RunOutcome};
use rung_proto::{Failure, InstanceId};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::attach;
use crate::client::Client;
use crate::render::text::clean;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node may be silent after the run's step has finished.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer lines are split.
const MAX_LINE_BYTES: usize = 16 * 1024;

/// More than the failure of a run quotes.
const MAX_LAST_LINES: usize = 100;

/// The output of one run. Failures to get it are never errors. Dropping it stops the output.
pub struct RunOutput {
    pub run: InstanceId,
    step_finished: watch::Sender<bool>,
    task: JoinSet<VecDeque<String>>,
}

impl RunOutput {
    pub fn skip(run: InstanceId) -> Self {
        Self { run, step_finished: watch::Sender::new(false), task: JoinSet::new() }
    }

    pub fn stream(client: Client, run: InstanceId) -> Self {
        let mut output = Self::skip(run);
        let step_finished = output.step_finished.subscribe();
        let mut reader =
            Reader { client, run, step_finished, has_printed: false, last_lines: VecDeque::new() };
        output.task.spawn(async move {
            reader.read().await;
            reader.last_lines
        });
        output
    }

    /// Waits for the rest of the output, after the run's step has finished. The first call
    /// returns the last lines that were printed.
    pub async fn finish(&mut self) -> VecDeque<String> {
        self.step_finished.send_replace(true);
        self.task.join_next().await.and_then(Result::ok).unwrap_or_default()
    }
}

struct Reader {
    client: Client,
    run: InstanceId,
    step_finished: watch::Receiver<bool>,
    has_printed: bool,
    last_lines: VecDeque<String>,
}

impl Reader {
    fn show(&mut self, text: &str) {
        print(text);
        self.last_lines
            .extend(text.lines().map(|it| it.trim_start_matches([' ', '|']).trim_end().to_owned()));
        self.last_lines.drain(..self.last_lines.len().saturating_sub(MAX_LAST_LINES));
    }

    async fn read(&mut self) {
        loop {
            let is_last_attempt = *self.step_finished.borrow();
            let mut streams = [Lines::default(), Lines::default()];
            let result = self.attach(&mut streams).await;
            streams.iter_mut().for_each(|lines| self.show(&lines.flush()));
            match result {
                // A run that has not started may have left this node for another one.
                Some(Ok(RunOutcome::Canceled | RunOutcome::Lost)) if !self.has_printed => {}
                Some(Ok(_)) | None => return,
                Some(Err(failure)) if !attach::may_retry(&failure) => {
                    let why = clean(&failure.what);
                    return print(&format!("    (the output is not available: {why})\n"));
                }
                Some(Err(_)) => {}
            }
            if is_last_attempt {
                return;
            }
            let finished = self.step_finished.wait_for(|it| *it);
            let _ = tokio::time::timeout(RETRY_INTERVAL, finished).await;
        }
    }

    /// Prints the output of one connection. Returns `None` after [`DRAIN_TIMEOUT`].
    async fn attach(&mut self, streams: &mut [Lines; 2]) -> Option<Result<RunOutcome, Failure>> {
        let connecting = attach::connect(&self.client, self.run);
        let mut connection = match unless_silent(&mut self.step_finished, connecting).await? {
            Ok(connection) => connection,
            Err(failure) => return Some(Err(failure)),
        };
        let mut repeats = self.has_printed;
        loop {
            let frame = attach::read_frame(&mut connection);
            let (stream, bytes) = match unless_silent(&mut self.step_finished, frame).await? {
                Ok(Output::Stdout(bytes)) => (0, bytes),
                Ok(Output::Stderr(bytes)) => (1, bytes),
                Ok(Output::StdinAck(_)) => continue,
                Ok(Output::Ended(result)) => return Some(Ok(result.outcome)),
                Ok(Output::Refused(failure)) | Err(failure) => return Some(Err(failure)),
            };
            if std::mem::take(&mut repeats) {
                print("    (reconnected; recent output is repeated)\n");
            }
            self.has_printed = true;
            self.show(&streams[stream].push(&bytes));
        }
    }
}

/// Awaits `work`, but only for [`DRAIN_TIMEOUT`] once the step has finished.
async fn unless_silent<T>(
    step_finished: &mut watch::Receiver<bool>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let silence = async {
        let _ = step_finished.wait_for(|it| *it).await;
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        result = work => Some(result),
        () = silence => None,
    }
}

fn print(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Turns chunks into indented lines without control characters.
#[derive(Default)]
struct Lines {
    partial: Vec<u8>,
}

impl Lines {
    /// Returns the lines that `chunk` completes.
    fn push(&mut self, chunk: &[u8]) -> String {
        let mut text = String::new();
        for &byte in chunk {
            // Splitting before an ASCII or a leading byte keeps UTF-8 characters whole.
            let slack = if byte & 0xc0 == 0x80 { 3 } else { 0 };
            if byte == b'\n' || self.partial.len() >= MAX_LINE_BYTES + slack {
                text.push_str(&self.take_line());
            }
            if byte != b'\n' {
                self.partial.push(byte);
            }
        }
        text
    }

    /// Returns a last line that has no line feed.
    fn flush(&mut self) -> String {
        if self.partial.is_empty() { String::new() } else { self.take_line() }
    }

    fn take_line(&mut self) -> String {
        let bytes = std::mem::take(&mut self.partial);
        let line = String::from_utf8_lossy(&bytes);
        // Of a progress bar that rewrites its line, only the final state is shown.
        let line = line.trim_end_matches('\r').rsplit('\r').next().unwrap_or_default();
        format!("    | {}\n", clean(line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_the_same_wherever_the_chunks_end() {
        let output = "\u{1b}[1mgrün\u{1b}[0m\r\n\n10%\r100%\nlast\u{7}".as_bytes();
        for size in 1..=output.len() {
            let mut lines = Lines::default();
            let text: String = output.chunks(size).map(|chunk| lines.push(chunk)).collect();
            assert_eq!(text + &lines.flush(), "    | grün\n    | \n    | 100%\n    | last\n");
        }
    }

    #[test]
    fn an_endless_line_is_split_between_characters() {
        let mut lines = Lines::default();
        let text = lines.push("€".repeat(MAX_LINE_BYTES).as_bytes()) + &lines.flush();
        assert_eq!((text.lines().count(), text.matches('€').count()), (3, MAX_LINE_BYTES));
        lines.push(&[0x80; 3 * MAX_LINE_BYTES]);
        assert!(lines.partial.len() <= MAX_LINE_BYTES + 3);
    }
}
