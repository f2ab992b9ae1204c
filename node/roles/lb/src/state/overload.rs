//! Keeps excess requests in the load balancer, where they can be dropped, reordered and given to
//! another instance, instead of in the listen backlog of one instance.
//!
//! Each instance has a number of [`slots`], which the [`limiter`] derives from a probe.
//! Requests without a slot wait in the app's [`fair_queue`]. So do those beyond its
//! [`window`], which follows each open request. [`admission`] combines the queue's decisions:
//! whether [`departures`] prove an overload, and which [`visits`] go first.

pub(crate) mod admission;
mod departures;
mod fair_queue;
pub(crate) mod limiter;
mod reserve;
#[cfg(test)]
mod simulation;
pub(crate) mod slots;
mod visits;
pub(crate) mod window;

pub(crate) use slots::{RequestQueue, Slot, Slots};
pub(crate) use window::SLOW_MS;
