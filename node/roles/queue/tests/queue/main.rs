//! The broker on a store with one copy: real code below it, and disks that lose what was
//! not synced when the power fails.

mod client;
mod crashes;
mod demand;
mod jobs;
mod node;
mod topology;
