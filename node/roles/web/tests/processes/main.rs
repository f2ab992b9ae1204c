//! The web role with real processes.

mod actors;
mod bench;
mod examples;
mod lives;
mod streams;
mod surroundings;
mod workers;
