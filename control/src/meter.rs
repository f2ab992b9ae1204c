//! Progress of slow local work, such as packing and uploading.

use std::io::{self, Write};
use std::pin::pin;
use std::time::{Duration, Instant};

use crate::output::Screen;
use crate::render::text::{bytes, percent};

/// Work that is quicker than this shows no progress on a terminal.
const TERMINAL_DELAY: Duration = Duration::from_secs(1);
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Moves to the start of the line and erases it.
const ERASE_LINE: &str = "\r\u{1b}[K";

/// Awaits `work`, and meanwhile shows `status`: as one rewritten line on a terminal, and as a new
/// line every few seconds otherwise.
pub async fn show<T>(
    screen: &Screen,
    work: impl Future<Output = T>,
    mut status: impl FnMut() -> String,
) -> T {
    let rewrites =
        screen.error_is_terminal() && std::env::var_os("TERM").is_none_or(|it| it != "dumb");
    let (mut pause, interval) =
        if rewrites { (TERMINAL_DELAY, TERMINAL_INTERVAL) } else { (LOG_INTERVAL, LOG_INTERVAL) };
    let (mut work, started, mut must_erase) = (pin!(work), Instant::now(), false);
    loop {
        if let Ok(result) = tokio::time::timeout(pause, &mut work).await {
            if must_erase {
                let _ = write!(io::stderr(), "{ERASE_LINE}");
            }
            return result;
        }
        let line = format!("{} ({} s)", status(), started.elapsed().as_secs());
        if rewrites {
            let _ = write!(io::stderr(), "{ERASE_LINE}{line}");
        } else {
            screen.note(&line);
        }
        (pause, must_erase) = (interval, rewrites);
    }
}

/// For example `uploading: 25%, 5.0 MB of 20 MB`. A total of 0 is not known yet.
pub fn fraction(activity: &str, done: u64, total: u64) -> String {
    if total == 0 {
        return activity.to_owned();
    }
    let share = percent(done as f64 / total as f64);
    format!("{activity}: {share}, {} of {}", bytes(done), bytes(total))
}
