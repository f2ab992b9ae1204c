//! Relays standard input, output, signals and window sizes between `ctl` and a console.

use std::cell::Cell;
use std::convert::Infallible;
use std::io::{self, ErrorKind, Read, Write};

use bytes::Bytes;
use rung_proto::run::{
    Console, Input, MAX_FRAME_BYTES, Output, RunResult, STDIN_WINDOW_BYTES, frame,
};
use rung_proto::{Code, Failure};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Semaphore, mpsc};

use super::terminal::{self, RawMode, Signals};
use crate::attach::read_frame;
use crate::output::Trouble;

const STDIN_CHUNK_BYTES: usize = 32 * 1024;
const MAX_QUEUED_SIGNALS: usize = 16;

/// Why a connection ended.
pub enum End {
    Finished(RunResult),
    /// The command was not started, so another connection may start it.
    Refused(Failure),
    Disconnected(Failure),
    /// The reader of standard output or standard error has exited.
    OutputClosed,
}

pub struct Session {
    argv: Vec<String>,
    has_terminal: bool,
    stdin: Option<mpsc::Receiver<Input>>,
    /// A permit for each byte of standard input that may be sent.
    window: Semaphore,
    /// The frames that were sent before any response. They are sent again after a refusal.
    unconfirmed: Vec<u8>,
}

impl Session {
    /// # Errors
    /// When the arguments do not fit in a frame.
    pub fn new(argv: Vec<String>, has_terminal: bool) -> Result<Self, Failure> {
        let window = Semaphore::new(STDIN_WINDOW_BYTES);
        let session = Self { argv, has_terminal, stdin: None, window, unconfirmed: Vec::new() };
        if session.start_frame().len() > MAX_FRAME_BYTES {
            return Err(Failure::new(Code::Usage, "the command line is longer than 1 MiB")
                .next("pass the data on standard input"));
        }
        Ok(session)
    }

    fn start_frame(&self) -> Vec<u8> {
        let terminal = self.has_terminal.then(|| (terminal::name(), terminal::size()));
        frame(&Input::Start(Console { argv: self.argv.clone(), terminal }))
    }

    /// Starts the command over a new connection, and relays until that ends.
    ///
    /// # Errors
    /// When the terminal cannot be set up, or the output cannot be written.
    pub async fn relay(
        &mut self,
        connection: impl AsyncRead + AsyncWrite,
        signals: &mut Signals,
    ) -> Result<End, Trouble> {
        let unusable = |error| Trouble::internal("the terminal cannot be set up", error);
        let mut resizes = signal(SignalKind::window_change()).map_err(unusable)?;
        let _raw_mode = self.has_terminal.then(RawMode::enter).transpose().map_err(unusable)?;
        let mut outgoing = [self.start_frame(), self.unconfirmed.clone()].concat();
        let (mut reader, mut writer) = tokio::io::split(connection);
        let (stdin, window) = (self.stdin.get_or_insert_with(read_stdin), &self.window);
        let is_confirmed = Cell::new(false);
        let (forward, mut forwarded) = mpsc::channel(MAX_QUEUED_SIGNALS);
        let input = async {
            while writer.write_all(&outgoing).await.is_ok() {
                let input = tokio::select! {
                    Some(number) = forwarded.recv() => Input::Signal(number),
                    Some(input) = next_stdin(stdin, window) => input,
                    _ = resizes.recv(), if self.has_terminal => Input::Resize(terminal::size()),
                };
                outgoing = frame(&input);
                if !is_confirmed.get() && !matches!(input, Input::Resize(_)) {
                    self.unconfirmed.extend_from_slice(&outgoing);
                }
            }
            // The last output may still be on its way.
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            end = copy_output(&mut reader, window, &is_confirmed) => end,
            never = input => match never {},
            end = watch_signals(signals, forward) => Ok(end),
        }
    }
}

/// Forwards signals. A repeated SIGTERM or SIGHUP ends the session, since the node may have stalled.
async fn watch_signals(signals: &mut Signals, forward: mpsc::Sender<i32>) -> End {
    let stops = [SignalKind::terminate(), SignalKind::hangup()].map(|kind| kind.as_raw_value());
    let mut previous = None;
    loop {
        let number = signals.next().await;
        if stops.contains(&number) && previous.replace(number) == Some(number) {
            let what = "disconnected after a second signal; the node stops the command";
            return End::Disconnected(Failure::new(Code::Unreachable, what));
        }
        let _ = forward.try_send(number);
    }
}

/// Waits for space in the window, and then for input. It is cancel safe.
async fn next_stdin(stdin: &mut mpsc::Receiver<Input>, window: &Semaphore) -> Option<Input> {
    let mut permits = window.acquire_many(STDIN_CHUNK_BYTES as u32).await.ok()?;
    let input = stdin.recv().await?;
    if let Input::Stdin(bytes) = &input {
        permits.split(bytes.len())?.forget();
    }
    Some(input)
}

/// Reads standard input in a thread, since it may be a file or a blocking terminal.
fn read_stdin() -> mpsc::Receiver<Input> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::task::spawn_blocking(move || {
        let mut buffer = vec![0; STDIN_CHUNK_BYTES];
        loop {
            let input = match when_ready(|| io::stdin().read(&mut buffer)) {
                Ok(0) | Err(_) => break,
                Ok(length) => Input::Stdin(Bytes::copy_from_slice(&buffer[..length])),
            };
            if sender.blocking_send(input).is_err() {
                return;
            }
        }
        let _ = sender.blocking_send(Input::StdinEof);
    });
    receiver
}

async fn copy_output(
    connection: &mut (impl AsyncRead + Unpin),
    window: &Semaphore,
    is_confirmed: &Cell<bool>,
) -> Result<End, Trouble> {
    loop {
        let written = match read_frame(connection).await {
            Ok(Output::Stdout(bytes)) => write(io::stdout(), bytes).await,
            Ok(Output::Stderr(bytes)) => write(io::stderr(), bytes).await,
            Ok(Output::StdinAck(count)) => {
                window.add_permits(count.min(STDIN_WINDOW_BYTES));
                Ok(())
            }
            Ok(Output::Ended(result)) => return Ok(End::Finished(result)),
            Ok(Output::Refused(failure)) if !is_confirmed.get() => {
                return Ok(End::Refused(failure));
            }
            Ok(Output::Refused(failure)) | Err(failure) => return Ok(End::Disconnected(failure)),
        };
        is_confirmed.set(true);
        match written {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(End::OutputClosed),
            Err(error) => {
                let what = "the output cannot be written, so the command was stopped";
                return Err(Failure::new(Code::DiskFailed, what).because(error).into());
            }
        }
    }
}

/// Writes in a thread, so that a slow reader does not delay signals.
async fn write(mut to: impl Write + Send + 'static, mut bytes: Bytes) -> io::Result<()> {
    let writing = tokio::task::spawn_blocking(move || {
        while !bytes.is_empty() {
            match when_ready(|| to.write(&bytes))? {
                0 => return Err(ErrorKind::WriteZero.into()),
                length => bytes = bytes.slice(length..),
            }
        }
        when_ready(|| to.flush())
    });
    writing.await?
}

/// Retries I/O on a descriptor that another process has made nonblocking, as Node.js does.
fn when_ready<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match attempt() {
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
            result => return result,
        }
    }
}
