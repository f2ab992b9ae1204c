//! Waiting for a condition, never for a length of time.

use std::time::{Duration, Instant};

/// Most polls start a process, so a long wait polls less often.
const MIN_PAUSE: Duration = Duration::from_millis(40);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Asks until there is an answer.
///
/// # Panics
/// When there is none in time.
#[track_caller]
pub fn until<T>(what: &str, patience: Duration, ask: impl FnMut() -> Option<T>) -> T {
    poll(what, patience, MAX_PAUSE, ask)
}

/// Like [`until`], but never slows down, so that it also sees short-lived states.
///
/// # Panics
/// When there is no answer in time.
#[track_caller]
pub fn watch<T>(what: &str, patience: Duration, ask: impl FnMut() -> Option<T>) -> T {
    poll(what, patience, MIN_PAUSE, ask)
}

#[track_caller]
fn poll<T>(
    what: &str,
    patience: Duration,
    max_pause: Duration,
    mut ask: impl FnMut() -> Option<T>,
) -> T {
    let start = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(start.elapsed() < patience, "gave up after {patience:?} waiting until {what}");
        std::thread::sleep((start.elapsed() / 6).clamp(MIN_PAUSE, max_pause));
    }
}

/// Asks until the answer is yes, and says how long that took.
///
/// # Panics
/// When it is not in time.
#[track_caller]
pub fn eventually(what: &str, patience: Duration, mut ask: impl FnMut() -> bool) -> Duration {
    let start = Instant::now();
    until(what, patience, || ask().then_some(()));
    start.elapsed()
}
