//! The constructor of the findings that `ctl doctor` lists.

use rung_api::{Finding, Severity};

/// One line of the report: what was looked at, what is wrong, and what to do.
pub fn finding(severity: Severity, check: &str, message: String, next: &str) -> Finding {
    Finding::new(severity, check, message, next)
}
