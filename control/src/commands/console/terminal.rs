//! The local terminal, and the signals that `ctl run` forwards.

use std::io::{self, IsTerminal};
use std::task::Poll;

use rung_proto::run::WindowSize;
use rustix::termios::{self, OptionalActions, Termios};
use tokio::signal::unix::{Signal, SignalKind, signal};

pub fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// The value of `TERM`.
pub fn name() -> String {
    std::env::var("TERM").ok().filter(|name| !name.is_empty()).unwrap_or_else(|| "xterm".to_owned())
}

pub fn size() -> WindowSize {
    match termios::tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_row > 0 && size.ws_col > 0 => {
            WindowSize { rows: size.ws_row, columns: size.ws_col }
        }
        _ => WindowSize { rows: 24, columns: 80 },
    }
}

/// Passes every key to the remote terminal until it is dropped.
pub struct RawMode {
    original: Termios,
}

impl RawMode {
    pub fn enter() -> io::Result<Self> {
        let original = termios::tcgetattr(io::stdin())?;
        let mut raw = original.clone();
        raw.make_raw();
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self { original })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // It fails only if the terminal is gone.
        let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, &self.original);
    }
}

/// SIGHUP, SIGINT, SIGQUIT and SIGTERM, which no longer stop this process.
pub struct Signals(Vec<(i32, Signal)>);

impl Signals {
    pub fn catch() -> io::Result<Self> {
        let kinds = [
            SignalKind::hangup(),
            SignalKind::interrupt(),
            SignalKind::quit(),
            SignalKind::terminate(),
        ];
        let caught = kinds.into_iter().map(|kind| Ok((kind.as_raw_value(), signal(kind)?)));
        caught.collect::<io::Result<_>>().map(Self)
    }

    /// The number of the next signal. It is cancel safe.
    pub async fn next(&mut self) -> i32 {
        std::future::poll_fn(|context| {
            let mut signals = self.0.iter_mut();
            signals
                .find_map(|(number, signal)| {
                    signal.poll_recv(context).is_ready().then_some(*number)
                })
                .map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
