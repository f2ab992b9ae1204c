//! Skips, sizes, seeds and fixtures, shared by the tests of all crates.

pub mod mmdb;
pub mod otlp;

use std::fmt::Display;
use std::io::Write;

/// Reports that the current test cannot run on this machine. The caller then returns.
///
/// `scripts/test.sh` lists these reports in its summary.
///
/// # Panics
/// Under `CI=true`, where every test must run.
#[track_caller]
pub fn skip(reason: impl Display) {
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    assert!(!is_ci, "this test cannot run, and CI=true allows no skips: {reason}");
    report_skip(reason);
}

/// Like [`skip`], for a file of an earlier release. This is the only skip that CI allows.
pub fn skip_missing_release(commit: &str, file: &str) {
    report_skip(match file {
        "rungd.xz" => format!("a release is missing; run scripts/ci/build-release.sh {commit}"),
        _ => format!("RUNG_RELEASED has no {commit}/{file}; released_data:: covers that release"),
    });
}

fn report_skip(reason: impl Display) {
    let thread = std::thread::current();
    let line = format!("\nSKIPPED {}: {reason}\n", thread.name().unwrap_or("a test"));
    // Unlike `eprintln!`, this is not captured, so it also shows when the test passes.
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is writable");
}

/// Calls [`skip`] if a requirement is missing, and returns whether it did.
#[must_use]
#[track_caller]
pub fn skipped(missing: Option<impl Display>) -> bool {
    let Some(reason) = missing else { return false };
    skip(reason);
    true
}

/// Selects a size or a number of repetitions: `long` under `RUNG_TEST_LONG=1`, else `quick`.
pub fn size<T>(quick: T, long: T) -> T {
    if std::env::var("RUNG_TEST_LONG").is_ok_and(|value| value == "1") { long } else { quick }
}

/// The seed for randomized tests: `RUNG_TEST_SEED`, by default 0.
///
/// # Panics
/// When the variable is not a number.
pub fn seed() -> u64 {
    std::env::var("RUNG_TEST_SEED").map_or(0, |seed| seed.parse().expect("a numeric seed"))
}
