//! PostgreSQL's wire protocol, version 3.0.

mod connection;
mod copy;
mod encode;
mod engine_switch;
mod extended;
mod frontend;
mod startup;
mod stream;

pub(crate) use connection::serve;
pub use encode::{Severity, Status};
pub(crate) use encode::{failed_request, fatal};
pub(crate) use frontend::MAX_MESSAGE;
use rung_proto::trace::TraceId;
pub use rung_scram::{ParseVerifierError, ScramVerifier};
use rung_sql::{SqlError, Statement};
pub(crate) use stream::WireStream;

/// Parses what a client says. A comment that names a trace is taken off first, and noted: with
/// it no two texts are the same, and each would be parsed anew.
fn parse(text: &str) -> Result<Vec<Statement>, SqlError> {
    match TraceId::of_statement(text) {
        None => rung_sql::parse(text),
        Some((trace, text)) => {
            let statements = rung_sql::parse(text)?;
            Ok(statements.into_iter().map(|statement| statement.noted(trace.number())).collect())
        }
    }
}

/// What reads bytes of clients, for the fuzzer: none of them may make it panic.
pub fn parse_any(bytes: &[u8]) {
    let _ = (TraceId::of_header(bytes), TraceId::of_job(bytes));
    let _ = std::str::from_utf8(bytes).map(TraceId::of_statement);
    let _ = frontend::First::length(bytes);
    let _ = frontend::First::parse(bytes);
    startup::parse_any(bytes);
    rung_scram::parse_any(bytes);
    rung_postgres::parse_any(bytes);
    if let Ok(Some(header)) = frontend::Header::parse(bytes) {
        let _ = frontend::Message::parse(header.kind, &bytes[frontend::HEADER..]);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(
            start in prop::sample::select(vec!["", "n,,n=,r=a", "p=tls-server-end-point,,n=,r=a"]),
            kind in prop::sample::select(b"QPBDECHSXdcfpF\0".to_vec()),
            bytes in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            parse_any(&[start.as_bytes(), &bytes].concat());
            let length = (bytes.len() as u32 + 4).to_be_bytes();
            parse_any(&[&[kind][..], &length, &bytes].concat());
        }
    }
}
