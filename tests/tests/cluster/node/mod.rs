//! One node: its actors, threads, ports, clock and disk.

mod actor_tree;
mod actors;
mod clocks;
mod core_threads;
mod full_disk;
mod idle_actors;
mod node_limits;
mod start_errors;
mod taken_ports;
