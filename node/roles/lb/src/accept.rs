//! The first stage: accepts connections, reads their requests, and passes each to `route`.

mod http1_front;
mod http2_front;
mod proxy;
mod rewound;
mod tcp_front;
mod tunnel;
pub(crate) mod worker;
