//! Queues and autoscaling.

mod autoscaling;
mod queues;
