//! The first stage: accepts connections, reads their requests, and passes each to `route`.

mod batching;
mod http1_front;
pub(crate) mod http2_front;
pub(crate) mod proxy;
mod tcp_front;
mod tunnel;
pub(crate) mod worker;
