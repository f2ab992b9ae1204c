//! The log as its callers see it: on real files, and on simulated disks that
//! crash, tear, lie and fill up.

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

mod faults;
mod model;
mod real;
mod support;
