//! Evaluates alert rules, and sends notifications by webhook and mail.
//!
//! - [`Evaluator`] compares observations with the alerts in the control state, and returns the
//!   commands that fire and resolve them. The control leader runs it.
//! - [`QuorumWatch`] raises the one alert that cannot be committed: the loss of the quorum.
//! - [`Outbox`] chooses the next notification for each receiver, with backoff.
//! - [`send`] delivers one [`Notification`]. It is the only part that performs I/O.
//!
//! `docs/reference/alerts.md` states the guarantees.

mod evaluator;
mod notification;
mod outbox;
mod quorum;
mod report;
mod rules;
mod send;
#[cfg(test)]
mod tests;
mod text;

pub use evaluator::Evaluator;
pub use notification::Notification;
pub use outbox::{Due, Outbox, due};
pub use quorum::{QuorumWatch, has_quorum};
pub use report::{findings, list, outages};
pub use rules::Inputs;
pub use rules::error_rate::{apps_to_examine, errors_query, traffic_query};
pub use send::{SEND_TIMEOUT, SendError, accepts_groups, send};
