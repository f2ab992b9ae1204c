//! The server over real sockets, with a fake cluster behind it.

#![allow(clippy::disallowed_methods, reason = "tests and benchmarks await their own tasks")]

mod attach;
mod decisions;
mod fake;
mod fake_remote;
mod local;
mod public;
mod redaction;
mod remote;
mod rights;
mod wire;
