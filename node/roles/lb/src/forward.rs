//! Sends a request to an instance.

pub(crate) mod attempt;
pub(crate) mod exchange;
mod open_request;
mod slow_clients;
