//! The SQL port's listener. It authenticates each client with [`rung_db_wire`], and passes it to the
//! engine of its database: [`rung_db_embedded`] or [`rung_postgres_proxy`].

#![allow(clippy::disallowed_methods, reason = "a data plane, whose tasks move bytes")]
// An error is told to a client: its size does not matter beside that.
#![allow(clippy::result_large_err)]

mod engines;
mod server;
mod unfinished;

pub use engines::Engines;
pub use rung_db_embedded::{HotKey, Kept, Operator, ShardKeeper, parse_link};
pub use rung_db_wire::statistics::Unsupported;
pub use rung_db_wire::{FurtherLogin, FurtherLogins, Limits, ServerConfig, ServerTls, UserRecord};
pub use rung_scram::ScramVerifier;
pub use server::{Server, ServerError};

/// Runs every parser of clients' and servers' bytes, for the fuzzer.
pub fn parse_any(bytes: &[u8]) {
    rung_db_wire::parse_any(bytes);
    rung_postgres_proxy::parse_any(bytes);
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
