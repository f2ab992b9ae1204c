//! Keeps excess requests in the load balancer, where they can be dropped, reordered and given to
//! another instance, instead of in the listen backlog of one instance.
//!
//! Each instance has a number of [`slots`], which the [`limiter`] derives from a [`probe`].
//! Requests without a slot [`wait`] in the app's [`fair_queue`]. So do those beyond its
//! [`window`], which follows each [`open_request`]. [`admission`] combines the queue's decisions:
//! whether [`departures`] prove an overload, and which [`visits`] go first.

mod admission;
mod departures;
mod fair_queue;
mod limiter;
mod open_request;
mod probe;
#[cfg(test)]
mod simulation;
mod slots;
mod visits;
mod wait;
mod window;

pub(crate) use open_request::OpenRequest;
pub(crate) use slots::{RequestQueue, Slot, Slots};
pub(crate) use wait::Admitted;
pub(crate) use window::SLOW_MS;
