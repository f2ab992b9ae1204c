//! Counters for `/metrics`.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Totals since the server started.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct Counters {
            $($(#[$doc])* pub $name: u64,)*
        }

        #[derive(Default)]
        pub(crate) struct Atomics {
            $(pub $name: AtomicU64,)*
        }

        impl Atomics {
            pub fn read(&self) -> Counters {
                Counters { $($name: self.$name.load(Ordering::Relaxed),)* }
            }
        }
    };
}

counters! {
    connections,
    /// Connections that were closed because of the connection limit.
    connections_refused,
    requests,
    /// Responses with status 403, which are also client errors.
    denied,
    /// Responses with status 4xx.
    client_errors,
    /// Responses with status 5xx.
    server_errors,
    /// Bytes of request bodies.
    received_bytes,
    /// Bytes of response bodies, counted when a response begins.
    sent_bytes,
}

pub(crate) fn add(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Ordering::Relaxed);
}
