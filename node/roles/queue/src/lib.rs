//! The broker of one app's queues. It runs on the node whose copy of the store is the
//! primary, and keeps exchanges, queues, bindings and jobs there.
//!
//! Clients do not speak with it: their sessions do, each over a [`link`].
//!
//! This crate speaks no AMQP on a wire, though it means what AMQP means, and knows no
//! cluster.

pub mod arguments;
mod broker;
mod dead_letter;
mod demand;
mod exchange;
mod job;
mod leader;
pub mod link;
mod marks;
mod outbox;
pub mod properties;
mod publish_options;
mod queue;
mod room;
mod serve;
mod session;
mod status;
mod store;
mod topic;
mod window;

pub use broker::{Broker, BrokerConfig};
pub use dead_letter::{Death, last_death};
pub use publish_options::validate_properties;
pub use status::{BrokerStatus, QueueFigures};

pub(crate) fn refusal(code: u16, text: impl Into<String>) -> link::Refusal {
    link::Refusal { code, text: text.into() }
}
