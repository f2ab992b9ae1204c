//! PostgreSQL's wire protocol, version 3.0, from the first byte to an authenticated client, and the
//! resources that the clients of both engines share ([`Port`]).
//!
//! This crate knows neither engine.

// An error is told to a client: its size does not matter beside that.
#![allow(clippy::result_large_err)]

mod cache;
pub mod encode;
mod frontend;
mod limits;
mod port;
mod spool;
mod startup;
pub mod statistics;
mod stream;
mod tls;

use rung_proto::trace::TraceId;

pub use cache::{Answers, Key};
pub use encode::{Severity, Status, failed_request, fatal};
pub use frontend::{Bind, First, HEADER, Header, MAX_MESSAGE, Message, Target};
pub use limits::Limits;
pub use port::{Cancellation, FurtherLogin, FurtherLogins, Place, Port, ServerConfig, UserRecord};
pub use rung_sql_common::{SqlError, SqlState};
pub use spool::{Spool, SpoolBuffer};
pub use startup::{Admitted, Login, Refused, Request, start};
pub use stream::{WireError, WireStream};
pub use tls::{ServerTls, TlsError};

/// What reads bytes of clients, for the fuzzer: none of them may make it panic.
pub fn parse_any(bytes: &[u8]) {
    let _ = (TraceId::of_header(bytes), TraceId::of_job(bytes));
    let _ = std::str::from_utf8(bytes).map(TraceId::of_statement);
    let _ = frontend::First::length(bytes);
    let _ = frontend::First::parse(bytes);
    startup::parse_any(bytes);
    rung_scram::parse_any(bytes);
    if let Ok(Some(header)) = frontend::Header::parse(bytes) {
        let _ = frontend::Message::parse(header.kind, &bytes[frontend::HEADER..]);
    }
}
