//! Keeps excess requests in the load balancer, where they can be dropped, reordered and given to
//! another instance, instead of in the listen backlog of one instance.
//!
//! Each instance has a number of [`slots`], which the [`limiter`] derives from a [`probe`].
//! Requests without a slot [`wait`] in the app's [`fair_queue`].

mod fair_queue;
mod limiter;
mod probe;
mod slots;
mod wait;

pub(crate) use slots::{RequestQueue, Slot, Slots};
pub(crate) use wait::Admitted;
